//! Gives the services of a deployment the images of their builds.

use std::collections::BTreeMap;
use std::sync::Arc;

use compose::{Project, Service};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_local::build::Consents;
use ctl_local::build::deployment::{Builds, Cache, Goal, Image, Novelty};
use types::deployer::PENDING_BUILD_LABEL;
use types::stack::STACK_IMAGE_LABEL;
use types::stack::builds::BuildRecord;
use types::{ServiceSpec, StackSpec};

use super::notes::Notes;
use super::request::DeployFlags;

/// An image that a plan has not built.
pub(super) struct Unbuilt {
    pub(super) image: String,
    pub(super) novelty: Novelty,
}

pub(super) struct StackBuilds {
    /// See [`Builds::written_images`].
    written_images: BTreeMap<String, String>,
    reusable: Vec<BuildRecord>,
    /// The services that the stack has now.
    deployed: Vec<ServiceSpec>,
}

#[derive(Default)]
pub(super) struct Images {
    /// The records for the request.
    pub(super) records: Vec<BuildRecord>,
    /// By the name of each service that gets such an image.
    pub(super) unbuilt: BTreeMap<String, Unbuilt>,
}

impl StackBuilds {
    /// The images of `project` must still have the names of its files.
    pub(super) fn new(
        project: &Project,
        deployed: &[ServiceSpec],
        mut reusable: Vec<BuildRecord>,
    ) -> Self {
        // After `--no-cache` and a partial rollback, two builds have the same inputs. A service then
        // keeps the image that it has.
        reusable.sort_by_key(|record| {
            let name = format!("{}_{}", project.name, record.service);
            !deployed.iter().any(|spec| spec.name == name && has_image(spec, record))
        });
        let services = project.services.iter();
        let written = services.map(|service| (service.name.clone(), service.image().to_owned()));
        Self { written_images: written.collect(), reusable, deployed: deployed.to_vec() }
    }

    /// Keeps or builds each image, and pins it in `spec`, which has the order of `project`.
    #[boxed::local_future]
    pub(super) async fn run(
        &self,
        connection: &Connection,
        project: &Project,
        flags: &DeployFlags,
        goal: Goal,
        spec: &mut StackSpec,
        notes: &mut Notes,
    ) -> Result<Images, Error> {
        if flags.no_build {
            return Ok(Images::default());
        }
        let builds = Builds {
            // Other nodes get the images from whichever node has built them.
            connection: &connection.on_any_manager(),
            project,
            written_images: &self.written_images,
            reusable: &self.reusable,
            cache: if flags.no_cache { Cache::Ignored } else { Cache::Used },
        };
        let mut consents = Consents(std::mem::take(&mut notes.present.consents));
        let mut is_new = |service: &Service| notes.add(&format!("no sources of {}", service.name));
        let images = builds.run(goal, &mut is_new, &mut consents).await?;
        notes.present.consents = consents.0;
        let mut unbuilt = BTreeMap::new();
        for (service, spec) in project.services.iter().zip(&mut spec.services) {
            // A job such as a migration often names a built image, and has no build of its own.
            let mut builders = project.services.iter().filter(|other| match service.build {
                Some(_) => other.name == service.name,
                None => other.image() == service.image(),
            });
            match builders.find_map(|builder| images.get(&builder.name)) {
                None => {}
                Some(Image::Kept(record)) => self.keep(spec, record),
                Some(Image::Built { digest, .. }) => flags.pin_image(spec, digest),
                Some(&Image::Pending(novelty)) => {
                    // The new digest is not known yet, so a label makes the managers plan new tasks.
                    let labels = &mut Arc::make_mut(&mut spec.task).container.labels;
                    labels.insert(PENDING_BUILD_LABEL.to_owned(), String::new());
                    let image = service.image().to_owned();
                    unbuilt.insert(spec.name.clone(), Unbuilt { image, novelty });
                }
            }
        }
        let records = images.into_values().filter_map(|image| match image {
            Image::Kept(record) => Some(record),
            Image::Built { record, .. } => record,
            Image::Pending(_) => None,
        });
        Ok(Images { records: records.collect(), unbuilt })
    }

    /// Operators and deployers name built images differently. The name of the record and the label
    /// stay, so that they can deploy in turn without a change.
    fn keep(&self, spec: &mut ServiceSpec, record: &BuildRecord) {
        Arc::make_mut(&mut spec.task).container.image = record.image.as_str().into();
        let users = self.deployed.iter().filter(|other| has_image(other, record));
        let user = users.max_by_key(|other| other.name == spec.name);
        if let Some(label) = user.and_then(|user| user.labels.get(STACK_IMAGE_LABEL)) {
            spec.labels.insert(STACK_IMAGE_LABEL.to_owned(), label.clone());
        }
    }
}

fn has_image(spec: &ServiceSpec, record: &BuildRecord) -> bool {
    spec.task.container.image.reference().is_some_and(|image| record.has_built(image))
}
