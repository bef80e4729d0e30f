//! Finds the images that stages start with, and downloads missing ones.

use std::sync::Arc;

use background::blocking;
use image::{ImageId, ImageParts, LayerPin};
use image_transfer::ImagePuller;
use oci::manifest::Document;
use registry::Credentials;
use types::Platform;
use types::deployer::registry_host;
use types::image::Reference;
use types::node::is_public;

use crate::error::Error;
use crate::job::Job;
use crate::platform::parse_platform;
use crate::request::{PinnedImage, Scope};
use crate::step::ImageRequest;

/// A downloaded image. If it was stored without a name, also the digest to which its name resolved.
type Pulled = (ImageId, Option<oci::Digest>);

pub(crate) struct Base {
    /// `None` for the image of another build, which need not be in the store.
    pub(crate) id: Option<ImageId>,
    pub(crate) parts: ImageParts,
    pub(crate) layers: Vec<LayerPin>,
}

/// Returns an image from another build, the store, another node or a registry.
pub(crate) async fn find(job: &Job<'_>, image: &ImageRequest) -> Result<Base, Error> {
    let invalid_name = |error| Error::Refused(format!("{}: {error}", image.name));
    let name = image.name.parse::<Reference>().map_err(invalid_name)?;
    let platform = parse_platform(&image.platform).map_err(Error::Refused)?;
    if let Some(built) = job.request.images.get(&image.name) {
        let best = built.iter().max_by_key(|built| platform.fit(&built.parts.platform));
        // As in BuildKit, a build with a single image provides the base for every platform.
        let best = best.filter(|best| built.len() == 1 || platform.can_run(&best.parts.platform));
        let missing =
            || Error::Refused(format!("the target for this context is not built for {platform}"));
        let PinnedImage { parts, layers } = best.ok_or_else(missing)?.clone();
        return Ok(Base { id: None, parts, layers });
    }
    let images = job.resources.images();
    // `--pull` is ignored for a name with a digest, whose content cannot change.
    let forces_pull = job.request.pulls && name.digest().is_none();
    let read_parts = |id| {
        let images = images.clone();
        blocking(move || {
            images.touch(&id);
            images.parts(id)
        })
    };
    let mut found = None;
    let puller = &job.resources.puller;
    let scope = job.request.scope.as_ref();
    // A digest alone would select any image, so for a deployer the tag must lead to the same one.
    let by_tag = images.find(&name.clone().without_digest().with_default_tag());
    let is_allowed = scope.is_none_or(|scope| is_in_scope(scope, &name));
    let mut stored =
        images.find(&name).filter(|id| is_allowed && (scope.is_none() || by_tag == Some(*id)));
    // Nodes only have the layers for their own platform.
    if stored.is_none() && is_allowed && !forces_pull && platform.can_run(&Platform::current()) {
        let copy = puller.copy_tagged(&name).await.map_err(refused)?;
        stored = copy.and_then(|pinned| images.find(&pinned));
    }
    if let Some(id) = stored
        && !forces_pull
        && let Ok(parts) = read_parts(id).await
        && platform.can_run(&parts.platform)
    {
        found = Some((id, None, parts));
    }
    let (id, index_digest, parts) = match found {
        Some(found) => found,
        None => {
            let title = format!("[internal] pull {name}");
            let pulling = Box::pin(pull(job, &name, &platform));
            let (id, index_digest) =
                job.run_step(job.next_internal_number(), title, pulling).await?;
            (id, index_digest, read_parts(id).await?)
        }
    };
    // The node may require a signature, even for an image that is already in its store.
    if puller.verifies_local(&image.name) {
        let credentials = credentials_for(job, &name).await?;
        let verified = puller.verify_local(&image.name, id, index_digest, credentials.as_ref());
        verified.await.map_err(refused)?;
    }
    let pinned = parts.layers.iter().map(|layer| {
        let removed = || Error::Refused(format!("layer {layer} of {name} was removed"));
        images.pin_layer(*layer).ok_or_else(removed)
    });
    let layers = pinned.collect::<Result<_, _>>()?;
    Ok(Base { id: Some(id), parts, layers })
}

/// Whether a deployer has built the images with this name, or a grant covers them.
fn is_in_scope(Scope { deployer, .. }: &Scope, name: &Reference) -> bool {
    deployer.stack_of_image(name).is_some() || deployer.allows_image(name)
}

/// Fails if a deployer names a registry in the network of the node.
async fn check_registry(scope: &Scope, name: &Reference) -> Result<(), Error> {
    let addresses = background::lookup_host(registry_host(name), 0).await;
    // If the name has no address, the download reports that, or uses a proxy.
    let is_public = addresses.into_iter().flatten().all(|address| is_public(address.ip()));
    if is_public || scope.deployer.allows_image(name) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "a deployer cannot use image {name}, because it is not built for its stacks, and its \
         registry has an internal address: the grant image={} would allow it",
        name.familiar_name()
    )))
}

/// Downloads an image. An image of another platform or for a deployer gets no name, so that no
/// container of this node uses it.
async fn pull(job: &Job<'_>, name: &Reference, platform: &Platform) -> Result<Pulled, Error> {
    let puller = &job.resources.puller;
    let native = Platform::current();
    if let Some(scope) = &job.request.scope {
        check_registry(scope, name).await?;
    }
    if !native.can_run(platform) || !platform.can_run(&native) || job.request.scope.is_some() {
        return Box::pin(pull_unnamed(job, puller.registry(), name, platform)).await;
    }
    let credentials = credentials_for(job, name).await?;
    let pulled = puller.pull(name, credentials.as_ref(), Arc::new(|_| {})).await;
    Ok((pulled.map_err(refused)?, None))
}

/// Downloads an image without changing the names on this node.
pub(crate) async fn pull_unnamed(
    job: &Job<'_>,
    registry: &registry::Client,
    name: &Reference,
    platform: &Platform,
) -> Result<Pulled, Error> {
    let credentials = credentials_for(job, name).await?;
    let credentials = credentials.as_ref();
    let name = name.clone().with_default_tag();
    let descriptor = registry.resolve(&name, credentials).await.map_err(refused)?;
    let bytes = registry.manifest(&name, &descriptor, credentials).await.map_err(refused)?;
    let any_media_type = "";
    let digest = match Document::parse(&bytes, any_media_type, "the manifest").map_err(refused)? {
        Document::Index(index) => index.best(platform).map_err(refused)?.digest,
        Document::Manifest(_) => descriptor.digest,
    };
    let name = name.with_digest(&digest.to_string()).map_err(refused)?;
    let images = job.resources.images().for_platform(platform.clone());
    let puller = ImagePuller::new(images, registry.clone(), None);
    let pulled = puller.pull(&name, credentials, Arc::new(|_| {})).await;
    Ok((pulled.map_err(refused)?, Some(descriptor.digest)))
}

fn refused(error: impl std::error::Error + 'static) -> Error {
    Error::Refused(failure::chain(&error))
}

/// The user's credentials for the registry of an image.
async fn credentials_for(job: &Job<'_>, name: &Reference) -> Result<Option<Credentials>, Error> {
    match job.request.credentials.get(name.domain()) {
        Some(credentials) => Ok(Some(credentials.clone())),
        None => job.client.credentials(name.domain()).await.map_err(Error::Client),
    }
}
