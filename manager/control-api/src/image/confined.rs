//! Resolves the images of deployers. They must not run a private image of another stack, which the
//! nodes, the cluster's logins and registries in the cluster's network would all provide.

use store::State;
use types::ServiceSpec;
use types::deployer::{Confinement, registry_host};
use types::image::{ImageName, Reference};
use types::node::is_public;

use super::{
    ImageOptions, OWN_REPORT_TIMEOUT, REGISTRY_TIMEOUT, REPORT_TIMEOUT, Resolved, node_images, pin,
    resolve_in_registry,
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
            pin(spec, name, Resolved { digest, platforms: vec![] });
            return Ok(None);
        }
        if !deployer.allows_image(&name) {
            let (name, resolved) = self.resolve_in_public_registry(name, &options).await?;
            pin(spec, name, resolved);
            return Ok(None);
        }
        // Nodes find an image by its digest alone, whatever name precedes it. A tag beside the
        // digest is dropped, because a download would move it to that image.
        if let Some(digest) = name.digest() {
            let untagged = format!("{}@{digest}", name.familiar_name());
            std::sync::Arc::make_mut(&mut spec.task).container.image = untagged.into();
        }
        options.no_resolve &= name.digest().is_none();
        let warning = self.resolve_image(spec, &options).await?;
        match spec.task.image_without_registry() {
            Some(pinned) if self.digest_under_name(&self.store.state(), pinned).is_none() => {
                Err(no_image(&name, "its registry does not provide it"))
            }
            Some(_) | None => Ok(warning),
        }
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
            return self.find_on_nodes(state, name).map(|found| found.digest);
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
        (is_on_node || is_used()).then(|| digest.to_owned())
    }

    /// Asks the registry with only the credentials of the request. The returned name has no tag,
    /// because a download would move that tag on the node, where others may use it.
    async fn resolve_in_public_registry(
        &self,
        name: Reference,
        options: &ImageOptions,
    ) -> Result<(Reference, Resolved), Error> {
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
        let host = registry_host(&name);
        let addresses = self.internet.resolve(host.to_owned()).await;
        if !addresses.into_iter().chain(host.parse().ok()).all(is_public) {
            return Err(refused("its registry has an internal address"));
        }
        let client = self.registry.as_ref().ok_or_else(|| refused("no registry can be asked"))?;
        let sealed = options.credentials.as_ref();
        let credentials = sealed.map(|sealed| self.open_credentials(sealed)).transpose()?;
        let query = Box::pin(resolve_in_registry(client, &name, credentials.as_ref()));
        let resolved = tokio::time::timeout(REGISTRY_TIMEOUT, query)
            .await
            .map_err(|_| refused("its registry does not respond"))?
            .map_err(|error| refused(&format!("its registry does not provide it ({error})")))?;
        let untagged = name.clone().with_digest(&resolved.digest);
        Ok((valid("ContainerSpec.Image", untagged)?, resolved))
    }
}

fn no_image(name: &Reference, reason: &str) -> Error {
    Error::NoImage { image: name.to_string(), reason: reason.to_owned() }
}
