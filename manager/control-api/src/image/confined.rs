//! Resolves the images of deployers. They must not run a private image of another stack, which the
//! nodes, the cluster's logins and registries in the cluster's network would all provide.

use store::State;
use types::deployer::{Confinement, registry_host};
use types::image::{ImageName, Reference};
use types::image_tag::TagOrigin;
use types::login::Login;
use types::node::is_public;
use types::{Service, ServiceSpec};

use super::fallback::is_on_a_node;
use super::{
    ImageOptions, OWN_REPORT_TIMEOUT, REGISTRY_TIMEOUT, REPORT_TIMEOUT, Resolved, known_image,
    node_images, pin, resolve_in_registry,
};
use crate::validate::valid;
use crate::{ControlApi, Error};

impl ControlApi {
    /// Like [`Self::resolve_image`], for an image that was built for one of the deployer's stacks,
    /// that a grant covers, or that a public registry provides to the deployer itself.
    pub(crate) async fn resolve_confined_image(
        &self,
        deployer: &Confinement,
        spec: &mut ServiceSpec,
        stored: Option<&Service>,
        mut options: ImageOptions,
    ) -> Result<Option<String>, Error> {
        let name = match valid("ContainerSpec.Image", spec.task.container.image.value())? {
            ImageName::Reference(name) => name.clone().with_default_tag(),
            ImageName::Id(_) => {
                let problem = "a deployer cannot use the ID of an image: use its name";
                return Err(Error::Precondition(problem.to_owned()));
            }
        };
        if deployer.stack_of_image(&name).is_some() {
            let digest = self.await_built(&name).await?;
            pin(spec, name, Resolved { digest, platforms: vec![], answer: None });
            return Ok(None);
        }
        if !deployer.allows_image(&name) {
            let logins = Vec::from_iter(self.login_of_user(&name, &options)?);
            let resolved =
                self.resolve_in_public_registry(&name, stored, &options, &logins).await?;
            self.note_volumes_of(&name, &resolved).await;
            let shown = self.name_for_spec(name, &resolved.digest, stored, &logins).await?;
            pin(spec, shown, resolved);
            return Ok(None);
        }
        if let Some(digest) = name.digest() {
            let logins = self.logins(&name, stored, &options)?;
            let shown = self.name_for_spec(name.clone(), digest, stored, &logins).await?;
            std::sync::Arc::make_mut(&mut spec.task).container.image = shown.to_string().into();
        }
        options.no_resolve &= name.digest().is_none();
        let warning = self.resolve_image(spec, stored, &options).await?;
        match spec.task.image_without_registry() {
            Some(pinned) if self.digest_under_name(&self.store.state(), pinned).is_none() => {
                Err(no_image(&name, "its registry does not provide it"))
            }
            Some(_) | None => Ok(warning),
        }
    }

    /// The name under which a service gets an image. Lists should show its tag, but a download gives
    /// the image this tag on the node, where others may use it. So the tag is dropped if it may
    /// belong to an image that was built in the swarm, or if the registry does not confirm it.
    async fn name_for_spec(
        &self,
        name: Reference,
        digest: &str,
        stored: Option<&Service>,
        logins: &[Login],
    ) -> Result<Reference, Error> {
        let untagged = valid("ContainerSpec.Image", name.clone().with_digest(digest))?;
        // Only adding or dropping the tag would replace the tasks for nothing.
        if let Some(present) =
            stored.and_then(|service| service.spec.task.container.image.reference())
            && present.digest() == Some(digest)
            && (*present == untagged || present.is_same_tag(&name))
        {
            return Ok(present.clone());
        }
        let tag = name.clone().without_digest();
        if name.tag().is_none() || may_be_local(&self.store.state(), &tag) {
            return Ok(untagged);
        }
        if name.digest().is_none() {
            return Ok(name);
        }
        let Some(client) = &self.registry else { return Ok(untagged) };
        let current = self.query_registry(client, &tag, logins).await.and_then(Result::ok);
        Ok(if current.is_some_and(|current| current.digest == digest) { name } else { untagged })
    }

    async fn await_built(&self, name: &Reference) -> Result<String, Error> {
        // With a digest, the client has probably just built it.
        let limit = if name.digest().is_some() { OWN_REPORT_TIMEOUT } else { REPORT_TIMEOUT };
        let reported = self.wait_until_found(|state| self.digest_under_name(state, name));
        let found = tokio::time::timeout(limit, reported).await;
        found.map_err(|_| no_image(name, "it was not built under this name"))
    }

    /// The digest of an image that a node has in the repository of `name`, or that one of the
    /// deployer's services already uses.
    fn digest_under_name(&self, state: &State, name: &Reference) -> Option<String> {
        let Some(digest) = name.digest() else {
            return known_image(state, name, None)
                .map(|found| found.digest)
                .filter(|digest| is_on_a_node(state, digest));
        };
        let has_name = |text: &String| {
            text.parse::<Reference>().is_ok_and(|other| other.is_same_repository(name))
        };
        let is_on_node = node_images(state).any(|image| {
            image.digests.iter().any(|known| known == digest) && image.names.iter().any(has_name)
        });
        let is_used = || {
            self.state().services().any(|service| {
                let image = service.spec.task.container.image.value();
                matches!(image, Ok(ImageName::Reference(used)) if used.digest() == Some(digest))
            })
        };
        let is_tagged = state
            .image_tag(name)
            .is_some_and(|tag| tag.origin == TagOrigin::Local && tag.digest == digest);
        (is_on_node || is_tagged || is_used()).then(|| digest.to_owned())
    }

    /// Asks the registry with only the login of the request.
    async fn resolve_in_public_registry(
        &self,
        name: &Reference,
        stored: Option<&Service>,
        options: &ImageOptions,
        logins: &[Login],
    ) -> Result<Resolved, Error> {
        let refused = |reason: &str| {
            Error::Precondition(format!(
                "a deployer cannot use image {name}, because {reason}: the grant image={} would \
                 allow it",
                name.familiar_name()
            ))
        };
        if options.no_resolve {
            return Err(refused("it is not resolved"));
        }
        let host = registry_host(name);
        let addresses = self.internet.resolve(host.to_owned()).await;
        if !addresses.into_iter().chain(host.parse().ok()).all(is_public) {
            return Err(refused("its registry has an internal address"));
        }
        let client =
            &self.registry_for(name, stored).ok_or_else(|| refused("no registry can be asked"))?;
        let query = Box::pin(resolve_in_registry(client, name, logins));
        match tokio::time::timeout(REGISTRY_TIMEOUT, query).await {
            Ok(Ok(resolved)) => Ok(resolved),
            Ok(Err(error @ registry::Error::LoginsRefused { .. })) => {
                Err(Error::Registry(format!("cannot look up image {name}: {error}")))
            }
            Ok(Err(error)) => {
                let problem = refused(&format!("its registry does not provide it ({error})"));
                Err(if error.is_denied() { Error::Registry(problem.to_string()) } else { problem })
            }
            Err(_timeout) => Err(refused("its registry does not respond")),
        }
    }
}

/// Whether a tag names an image that was built or loaded, or whose origin is unknown.
fn may_be_local(state: &State, tag: &Reference) -> bool {
    let origin = state.image_tag(tag).map(|known| known.origin);
    matches!(origin, Some(TagOrigin::Local | TagOrigin::Unknown))
}

fn no_image(name: &Reference, reason: &str) -> Error {
    Error::NoImage { image: name.to_string(), reason: reason.to_owned() }
}
