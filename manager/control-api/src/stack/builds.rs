//! Keeps the inputs of a stack's builds, and tells a client which builds it need not repeat.
//!
//! Only the client can compare the files. The managers know the rest: whether a node still has the
//! image, and whether the name of a base image has moved.

use futures::future::join_all;
use store::State;
use types::image::Reference;
use types::image_tag::TagOrigin;
use types::stack::builds::{BaseImage, BuildRecord};
use types::{Service, ServiceSpec};

use crate::ControlApi;
use crate::image::is_on_a_live_node;

/// Maximum size of the records of a stack. Without a record, a deployment just builds.
const RECORDS_BYTES_MAX: usize = 128 << 10;

impl ControlApi {
    /// The builds whose images a deployment can keep if their files are unchanged, latest first.
    pub async fn reusable_builds(&self, stack: &str) -> Result<Vec<BuildRecord>, crate::Error> {
        self.check_own_stack(stack)?;
        let earlier = self.store.state();
        let mut records = stored_records(&earlier, stack).to_vec();
        records.retain(|record| user_of(&earlier, stack, record).is_some());
        // The user may have replaced a base image, or removed the result, just before.
        let names = records
            .iter()
            .flat_map(|record| record.bases.iter().map(|base| &base.name).chain([&record.image]));
        let tags: Vec<Reference> = names.filter_map(|name| tag_of(name)).collect();
        join_all(tags.iter().map(|tag| self.await_own_report(tag))).await;
        let state = self.store.state();
        records.retain(|record| {
            let digest = record.image.split_once('@').map(|(_, digest)| digest);
            digest.is_some_and(|digest| is_on_a_live_node(&state, digest))
                && !record.bases.iter().any(|base| self.has_moved(&state, base))
        });
        Ok(records)
    }

    /// The tag of a base image, if its meaning in the swarm can affect the builds of the caller. A
    /// name with a digest cannot move, and a deployer gets other images from their registries.
    fn movable_tag(&self, base: &BaseImage) -> Option<Reference> {
        let tag = tag_of(&base.name).filter(|_| !base.name.contains('@'))?;
        let is_usable = self.deployer.as_ref().is_none_or(|deployer| {
            deployer.stack_of_image(&tag).is_some() || deployer.allows_image(&tag)
        });
        is_usable.then_some(tag)
    }

    /// Whether a node has got another image under the name of a base since the last deployment. A
    /// service that resolves the same name in a registry does not count.
    fn has_moved(&self, state: &State, base: &BaseImage) -> bool {
        let Some(latest) = self.movable_tag(base).and_then(|tag| state.image_tag(&tag)) else {
            return false;
        };
        let used_id = base.id.trim_start_matches("sha256:");
        let mut images = state.nodes().flat_map(|node| node.images());
        latest.origin != TagOrigin::Resolved
            && base.swarm_digest.as_ref() != Some(&latest.digest)
            && !images.any(|image| {
                image.id.trim_start_matches("sha256:") == used_id
                    && image.digests.contains(&latest.digest)
            })
    }

    /// The records for the store: the `requested` ones, and then the earlier ones, as long as a
    /// service has their image or can return to it. `state` has the services after the change.
    pub(super) fn builds_to_store(
        &self,
        state: &State,
        stack: &str,
        requested: &[BuildRecord],
    ) -> Vec<BuildRecord> {
        let mut records = requested.to_vec();
        for base in records.iter_mut().flat_map(|record| &mut record.bases) {
            let latest = self.movable_tag(base).and_then(|tag| state.image_tag(&tag));
            base.swarm_digest = latest.map(|latest| latest.digest.clone());
        }
        let is_replaced = |old: &BuildRecord| {
            requested.iter().any(|new| new.service == old.service && new.image == old.image)
        };
        let earlier = stored_records(state, stack).iter();
        records.extend(earlier.filter(|old| !is_replaced(old)).cloned());
        let services = state.services_of_stack(stack);
        let images: Vec<&Reference> = services
            .flat_map(|service| state.images_of_service(service))
            .filter_map(|image| image.reference())
            .collect();
        let mut free_bytes = RECORDS_BYTES_MAX;
        records.retain(|record| {
            let bytes = text_bytes(record);
            let stays = bytes <= free_bytes && images.iter().any(|image| record.has_built(image));
            if stays {
                free_bytes -= bytes;
            }
            stays
        });
        records
    }
}

/// A service of the stack that already has the recorded build that `spec` requests.
pub(super) fn service_with_build<'a>(
    state: &'a State,
    stack: &str,
    spec: &ServiceSpec,
) -> Option<&'a Service> {
    let image = spec.task.container.image.reference()?;
    let record = stored_records(state, stack).iter().find(|record| record.has_built(image))?;
    user_of(state, stack, record)
}

pub(super) fn stored_records<'a>(state: &'a State, stack: &str) -> &'a [BuildRecord] {
    state.stack_by_name(stack).map_or(&[], |stored| &stored.builds)
}

fn user_of<'a>(state: &'a State, stack: &str, record: &BuildRecord) -> Option<&'a Service> {
    let user = state.services_of_stack(stack).find(|service| {
        service.spec.task.container.image.reference().is_some_and(|image| record.has_built(image))
    })?;
    Some(user)
}

fn tag_of(name: &str) -> Option<Reference> {
    Some(name.parse::<Reference>().ok()?.without_digest().with_default_tag())
}

fn text_bytes(record: &BuildRecord) -> usize {
    /// The digest that the managers add to a base, and the framing of its fields.
    const BASE_BYTES: usize = 80;
    let BuildRecord { service, image, inputs, paths, bases } = record;
    let of_bases = bases.iter().map(|base| base.name.len() + base.id.len() + BASE_BYTES);
    service.len() + image.len() + inputs.len() + paths.len() + of_bases.sum::<usize>()
}
