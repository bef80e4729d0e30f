//! Downloads the documents of an image (indexes, manifest and configuration) from its registry.

use image::Documents;
use oci::manifest::{Descriptor, Document, Manifest};
use registry::{Client, Credentials};
use types::Platform;
use types::image::Reference;

use crate::pull_error::PullError;

/// Maximum number of nested indexes and manifests. Real images have two.
const MANIFESTS_MAX: usize = 4;

/// Downloads the manifest and configuration of an image for this platform.
pub(super) async fn download_documents(
    client: &Client,
    name: &Reference,
    descriptor: Descriptor,
    credentials: Option<&Credentials>,
) -> Result<Documents, PullError> {
    let (manifest, manifests) = download_manifests(client, name, descriptor, credentials).await?;
    // Artifacts that are not images are rejected first, because their configuration may not exist.
    manifest.check(&name.to_string()).map_err(|error| invalid(name, error))?;
    let config = client.document(name, &manifest.config, credentials).await?;
    Ok(Documents { manifests, config })
}

/// Downloads the manifest for this platform. Also returns the raw bytes of each index that leads to
/// it, outermost first, followed by those of the manifest.
pub(super) async fn download_manifests(
    client: &Client,
    name: &Reference,
    mut descriptor: Descriptor,
    credentials: Option<&Credentials>,
) -> Result<(Manifest, Vec<Vec<u8>>), PullError> {
    let to_pull_error = |error| invalid(name, error);
    let mut raw_manifests = Vec::new();
    while raw_manifests.len() < MANIFESTS_MAX {
        let bytes = client.manifest(name, &descriptor, credentials).await?;
        let document = Document::parse(&bytes, &descriptor.media_type, &name.to_string())
            .map_err(to_pull_error)?;
        raw_manifests.push(bytes);
        match document {
            Document::Index(index) => {
                descriptor = index.best(&Platform::current()).map_err(to_pull_error)?.clone();
            }
            Document::Manifest(manifest) => return Ok((manifest, raw_manifests)),
        }
    }
    Err(PullError::Image {
        name: name.clone(),
        source: image::Error::Inconsistent {
            what: name.to_string(),
            reason: "it nests too many indexes".to_owned(),
        },
    })
}

fn invalid(name: &Reference, error: oci::manifest::Error) -> PullError {
    PullError::Image { name: name.clone(), source: error.into() }
}
