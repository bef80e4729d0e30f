//! Finds the services whose tags have moved in their registries, and deploys the new images.
//!
//! Such an update needs no files. It plans the stored specs like those of any deployment, so only
//! their images change, and the same files later find nothing to change.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use store::{Kind, State};
use types::change_plan::ChangePlan;
use types::deployer::BUILT_DOMAIN;
use types::deployment::release::UpdateDefaults;
use types::image::Reference;
use types::image_tag::TagOrigin;
use types::stack::STACK_IMAGE_LABEL;
use types::{Service, ServiceSpec, TaskSpec};

use super::builds::service_with_build;
use super::draft::Draft;
use super::images::{ImageChoice, REQUESTS_MAX};
use super::inputs::{Inputs, ServiceInput, problem_of};
use super::unnamed::is_from_image;
use super::write::Recording;
use super::{DeployStack, deploy};
use crate::service::stack_services;
use crate::{ControlApi, Error, ImageOptions, ImageSource};

/// A service whose tag names another image than the one that it has, or could not be looked up.
#[derive(Clone, Debug)]
pub struct OutdatedImage {
    pub service: Arc<Service>,
    pub tag: Reference,
    /// A spec with only the pinned image and its platforms, or the reason why there is none.
    pub latest: Result<Arc<TaskSpec>, String>,
}

impl ControlApi {
    /// Asks the registries about the tags of a stack. `credentials` are as in [`DeployStack`].
    pub async fn outdated_images(
        &self,
        stack: &str,
        credentials: BTreeMap<String, Vec<u8>>,
    ) -> Result<Vec<OutdatedImage>, Error> {
        let mut request = DeployStack { credentials, ..DeployStack::default() };
        stack.clone_into(&mut request.spec.name);
        self.look_up_tags(&request).await
    }

    /// Deploys a stack with the images that its tags name now. Of the spec in `request`, only the
    /// name counts.
    ///
    /// # Errors
    /// Changes nothing if a lookup fails, because the services may need matching versions.
    pub async fn update_stack_images(&self, request: DeployStack) -> Result<ChangePlan, Error> {
        let name = &request.spec.name;
        // The files stay those of the present deployment.
        let commit = self.stack_history(name)?.pop().and_then(|present| present.commit);
        self.check_open_stack(&self.store.state(), name)?;
        let outdated = self.look_up_tags(&request).await?;
        let failures = outdated.iter().filter_map(|image| {
            let reason = image.latest.as_ref().err()?;
            Some(problem_of(Kind::Service, &image.service.spec.name, "ContainerSpec.Image", reason))
        });
        let problems = Vec::from_iter(failures);
        if !problems.is_empty() {
            return Err(Error::Objects(problems));
        }
        let fill_draft = |draft: &mut Draft<'_>| {
            draft.accepted_risks.clone_from(&request.accepted_risks);
            // The specs are read again, so that a change during the lookups stays.
            let services = stack_services(&draft.before, name);
            let inputs = services.map(|service| with_latest_image(service, &outdated)).collect();
            deploy::plan(draft, &Inputs::of_services(inputs)?)?;
            request.saving.apply(draft, request.dry_run)
        };
        let api = Self { commit, ..self.clone() };
        let (plan, _ids) =
            api.change_stack(name, request.dry_run, Recording::WithServices, fill_draft).await?;
        Ok(plan)
    }

    async fn look_up_tags(&self, request: &DeployStack) -> Result<Vec<OutdatedImage>, Error> {
        let stack = &request.spec.name;
        self.check_own_stack(stack)?;
        let state = self.state();
        let mut services = Vec::from_iter(stack_services(&state, stack));
        if services.is_empty() {
            return Err(Error::NoStack(stack.clone()));
        }
        services.retain(|service| !request.kept_images.contains(&service.spec.name));
        // Services with the same tag and image share a lookup, so they get the same image.
        let mut users: BTreeMap<_, (Reference, Vec<&Arc<Service>>)> = BTreeMap::new();
        for service in services {
            if let Some(tag) = followed_tag(&state, stack, &service.spec) {
                let key = (tag.to_string(), digest_of(&service.spec.task));
                users.entry(key).or_insert((tag, vec![])).1.push(service);
            }
        }
        let mut lookups = vec![];
        for (tag, services) in users.values() {
            let with_login = services.iter().find(|service| service.logins.get(tag).is_some());
            lookups.push(self.look_up_tag(request, with_login.unwrap_or(&services[0]), tag));
        }
        let answers: Vec<_> = futures::stream::iter(lookups).buffered(REQUESTS_MAX).collect().await;
        let mut outdated = vec![];
        for ((tag, services), latest) in users.into_values().zip(answers) {
            for service in services {
                let current = digest_of(&service.spec.task);
                if !latest.as_ref().is_ok_and(|task| digest_of(task) == current) {
                    let service = service.clone();
                    let latest = latest.clone();
                    outdated.push(OutdatedImage { service, tag: tag.clone(), latest });
                }
            }
        }
        outdated.sort_by_key(|image| image.service.spec.name.clone());
        Ok(outdated)
    }

    /// Unlike a deployment of files, this does not fall back to what the swarm knows about the tag.
    async fn look_up_tag(
        &self,
        request: &DeployStack,
        service: &Service,
        tag: &Reference,
    ) -> Result<Arc<TaskSpec>, String> {
        let mut spec = service.spec.clone();
        Arc::make_mut(&mut spec.task).container.image = tag.to_string().into();
        let credentials = request.image_options(&spec).credentials;
        let options =
            ImageOptions { credentials, source: ImageSource::Registry, ..ImageOptions::default() };
        let found = self.resolve_service_image(request, &spec, options).await;
        found.map(|(task, _warning)| task).map_err(|error| error.to_string())
    }
}

impl OutdatedImage {
    /// `None` if the service was deployed without a lookup, so that each node has its own version.
    #[must_use]
    pub fn current_digest(&self) -> Option<&str> {
        digest_of(&self.service.spec.task)
    }

    pub fn latest_digest(&self) -> Result<&str, &str> {
        let task = self.latest.as_ref().map_err(String::as_str)?;
        digest_of(task).ok_or("its registry has named no digest")
    }
}

fn digest_of(task: &TaskSpec) -> Option<&str> {
    task.container.image.reference()?.digest()
}

/// The tag that a service follows. It has none if its image was built or loaded in the swarm, or if
/// its files name a digest.
fn followed_tag(state: &State, stack: &str, spec: &ServiceSpec) -> Option<Reference> {
    let image = spec.task.container.image.reference()?;
    let in_files = spec.labels.get(STACK_IMAGE_LABEL).and_then(|name| name.parse().ok());
    let is_pinned = image.digest().is_some()
        && (image.tag().is_none()
            || in_files.is_some_and(|named: Reference| named.digest() == image.digest()));
    let tag = image.clone().without_digest().with_default_tag();
    let is_local = spec.task.image_of_registry().is_none()
        && (tag.domain() == BUILT_DOMAIN
            || state.image_tag(&tag).is_some_and(|known| known.origin == TagOrigin::Local));
    let is_built = service_with_build(state, stack, spec).is_some();
    (!is_pinned && !is_local && !is_built).then_some(tag)
}

fn with_latest_image(service: &Service, outdated: &[OutdatedImage]) -> ServiceInput {
    let returns = service.rollout().returns_with_release;
    let defaults = UpdateDefaults { returns, ..UpdateDefaults::default() };
    let mut spec = service.spec.clone();
    let found = outdated.iter().find(|image| {
        image.service.id == service.id
            && image.service.spec.task.container.image == spec.task.container.image
    });
    let Some(Ok(latest)) = found.map(|image| &image.latest) else {
        return ServiceInput { spec, image: ImageChoice::Stored, credentials: None, defaults };
    };
    // The plan adds the volumes of the new image, in the same order as for a spec from the files.
    Arc::make_mut(&mut spec.task).container.mounts.retain(|mount| !is_from_image(mount));
    ServiceInput { spec, image: ImageChoice::Resolved(latest.clone()), credentials: None, defaults }
}
