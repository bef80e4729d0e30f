//! Images of the services of a stack.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use store::Kind;
use types::stack::STACK_IMAGE_LABEL;
use types::{ServiceSpec, TaskSpec};

use super::builds::service_with_build;
use super::inputs::problem_of;
use super::{DeployStack, ResolveImages};
use crate::{ControlApi, Error, ImageOptions, ImageSource, ObjectProblem};

/// Maximum number of concurrent requests to registries.
pub(super) const REQUESTS_MAX: usize = 16;

/// The images that need no lookup, by the names of their services. Each is that of another service.
pub(super) type GivenImages = BTreeMap<String, Arc<TaskSpec>>;

/// The resolved images of a stack. `choices` has the order of the services.
pub(super) struct ResolvedImages {
    pub(super) choices: Vec<ImageChoice>,
    pub(super) warnings: Vec<String>,
    pub(super) problems: Vec<ObjectProblem>,
}

/// The image that the tasks of a service use.
#[derive(Clone, Debug)]
pub(super) enum ImageChoice {
    /// The result of the lookup, in a spec of which only the image and its platforms are set.
    Resolved(Arc<TaskSpec>),
    /// The image that the service has already.
    Stored,
}

impl ImageChoice {
    /// Sets the image and platforms of `task`. `stored` is the present spec of its service, if any.
    pub(super) fn apply(&self, task: &mut TaskSpec, stored: Option<&ServiceSpec>) {
        let chosen = match (self, stored) {
            (Self::Resolved(resolved), _) => resolved,
            (Self::Stored, Some(stored)) => &stored.task,
            // The service was removed in the meantime.
            (Self::Stored, None) => return,
        };
        // If the registry is unreachable, the image comes from a node and has no platforms. For the
        // stored image, the stored platforms are kept, so that this does not cause an update.
        let stored_with_same_image =
            stored.filter(|stored| stored.task.container.image == chosen.container.image);
        let source = stored_with_same_image.map_or(chosen, |stored| &stored.task);
        task.container.image.clone_from(&source.container.image);
        task.placement.platforms.clone_from(&source.placement.platforms);
    }
}

impl DeployStack {
    pub(super) fn image_options(&self, spec: &ServiceSpec) -> ImageOptions {
        let image = spec.task.container.image.reference();
        let is_built =
            image.is_some_and(|image| self.builds.iter().any(|record| record.has_built(image)));
        let source = match (is_built, self.pulled_images.contains(&spec.name)) {
            (true, _) => ImageSource::Build,
            (false, true) => ImageSource::Registry,
            (false, false) => ImageSource::Any,
        };
        ImageOptions {
            no_resolve: self.images == ResolveImages::Never,
            credentials: self.sealed_credentials_for(spec).map(<[u8]>::to_vec),
            store_credentials: self.store_credentials,
            source,
        }
    }
}

impl ControlApi {
    /// Determines the images of all services. Services share a lookup if they request the same
    /// image and have the same one now, which a failed lookup keeps.
    pub(super) async fn resolve_images(
        &self,
        request: &DeployStack,
        given: &GivenImages,
    ) -> ResolvedImages {
        let state = self.state();
        let services = &request.spec.services;
        let image_of = |spec: &ServiceSpec| {
            let stored = state.service_by_name(&spec.name);
            let present = stored.map(|stored| stored.spec.task.container.image.clone());
            (spec.task.container.image.clone(), present, request.pulled_images.contains(&spec.name))
        };
        // The label holds the image as the compose files name it, before it is pinned to a digest.
        let is_unchanged = |spec: &ServiceSpec| {
            let stored = state.service_by_name(&spec.name);
            let stored_label = stored.and_then(|stored| stored.spec.labels.get(STACK_IMAGE_LABEL));
            stored_label.is_some() && stored_label == spec.labels.get(STACK_IMAGE_LABEL)
        };
        // An unchanged image is only looked up again if the request demands that.
        // A build that the stack already runs needs no lookup, even if another user has made it.
        let with_build = |spec: &ServiceSpec| service_with_build(&state, &request.spec.name, spec);
        let is_kept = |spec: &ServiceSpec| {
            let needs_lookup = request.images == ResolveImages::Always
                && !request.kept_images.contains(&spec.name);
            (!needs_lookup && is_unchanged(spec))
                || with_build(spec).is_some()
                || given.contains_key(&spec.name)
        };
        let unresolved: BTreeMap<_, _> = services
            .iter()
            .filter(|spec| !is_kept(spec))
            .map(|spec| (image_of(spec), spec))
            .collect();
        let mut lookups = vec![];
        for (image, spec) in unresolved {
            let options = request.image_options(spec);
            lookups.push(async move {
                (image, self.resolve_service_image(request, spec, options).await)
            });
        }
        let answers: BTreeMap<_, _> =
            futures::stream::iter(lookups).buffer_unordered(REQUESTS_MAX).collect().await;

        let mut problems = vec![];
        let mut warnings = vec![];
        let mut choices = vec![];
        for spec in services {
            let answer = answers.get(&image_of(spec)).filter(|_| !is_kept(spec));
            // If the service were removed now, `Stored` would leave a deployer's image unchecked.
            let stored = state.service_by_name(&spec.name).filter(|_| self.deployer.is_some());
            let source = with_build(spec).or(stored.map(AsRef::as_ref));
            let task = given.get(&spec.name).or(source.map(|source| &source.spec.task));
            let mut choice = task.cloned().map_or(ImageChoice::Stored, ImageChoice::Resolved);
            match answer {
                None => {}
                Some(Ok((task, warning))) => {
                    warnings.extend(warning.clone());
                    choice = ImageChoice::Resolved(task.clone());
                }
                // A refused login would hide every later version, so it is no mere warning.
                Some(Err(error)) if is_unchanged(spec) && !matches!(error, Error::Registry(_)) => {
                    warnings.push(format!("service {} keeps its image: {error}", spec.name));
                }
                // The deployment fails, but the service is still planned to find other problems.
                Some(Err(error)) => {
                    let field = "ContainerSpec.Image";
                    problems.push(problem_of(Kind::Service, &spec.name, field, &error.to_string()));
                }
            }
            choices.push(choice);
        }
        warnings.sort_unstable();
        warnings.dedup();
        ResolvedImages { choices, warnings, problems }
    }

    /// Returns a spec with only the pinned image and its platforms, and a warning if there is one.
    pub(super) async fn resolve_service_image(
        &self,
        request: &DeployStack,
        spec: &ServiceSpec,
        options: ImageOptions,
    ) -> Result<(Arc<TaskSpec>, Option<String>), Error> {
        let mut task = TaskSpec::default();
        task.container.image = spec.task.container.image.clone();
        let mut only_image = ServiceSpec { task: Arc::new(task), ..ServiceSpec::default() };
        let state = self.state();
        let stored = state.service_by_name(&spec.name).map(AsRef::as_ref);
        let warning = match &self.deployer {
            // A plan starts nothing, and its images may not be built yet.
            Some(deployer) if !(request.dry_run && options.no_resolve) => {
                Box::pin(self.resolve_confined_image(deployer, &mut only_image, stored, options))
                    .await?
            }
            Some(_) | None => self.resolve_image(&mut only_image, stored, &options).await?,
        };
        Ok((only_image.task, warning))
    }
}
