//! The earlier deployments of services and stacks.

use types::image::ImageName;
use types::{Service, Stack, Text};

use crate::State;

impl State {
    /// The images of all specs that a service or stack has or can return to, with repetitions.
    pub fn kept_images(&self) -> impl Iterator<Item = &Text<ImageName>> {
        let of_services = self.services().flat_map(|one| self.images_of_service(one));
        of_services.chain(self.stacks().flat_map(|one| self.images_of_stack(one)))
    }

    /// The image of a service, and those of all specs to which it can return.
    pub fn images_of_service<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Text<ImageName>> {
        let specs = std::iter::once(&service.spec).chain(&service.previous_spec);
        specs.map(|spec| &spec.task.container.image)
    }

    /// The images of all deployments to which a stack can return. Their services may no longer exist.
    pub fn images_of_stack<'a>(
        &'a self,
        stack: &'a Stack,
    ) -> impl Iterator<Item = &'a Text<ImageName>> {
        let specs = stack.previous.iter().flat_map(|objects| &objects.services);
        specs.map(|spec| &spec.task.container.image)
    }
}
