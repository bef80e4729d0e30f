//! The earlier deployments of services and stacks.

use types::image::{ImageName, Reference};
use types::{Service, Stack, Text};

use crate::State;

impl State {
    /// Those of [`Self::kept_images`] of which nodes keep copies, see
    /// [`types::TaskSpec::image_without_registry`]. The current ones come first.
    pub fn images_without_registry(&self) -> impl Iterator<Item = &Reference> {
        let current = self.services().map(|service| &service.spec);
        let previous = self.services().flat_map(|service| &service.previous_spec);
        let of_stacks = self.stacks().flat_map(|stack| &stack.previous);
        let specs = current
            .chain(previous)
            .chain(of_stacks.flat_map(|objects| &objects.services));
        specs.filter_map(|spec| spec.task.image_without_registry())
    }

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
