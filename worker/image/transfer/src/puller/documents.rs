//! Downloads the documents of an image (indexes, manifest and configuration) from its registry.

use image::Documents;
use oci::manifest::{Descriptor, Document, Manifest};
use registry::{Client, Credentials};
use types::Platform;
use types::image::Reference;

use crate::pull_error::PullError;

/// Maximum number of nested indexes and manifests. Real images have two.
const DOCUMENTS_MAX: usize = 4;

/// Downloads the manifest and configuration of an image for this platform.
pub(super) async fn documents(
    client: &Client,
    name: &Reference,
    descriptor: Descriptor,
    credentials: Option<&Credentials>,
) -> Result<Documents, PullError> {
    let (manifest, manifests) = download_manifests(client, name, descriptor, credentials).await?;
    // Artifacts that are not images are rejected first, because their configuration may not exist.
    let checked = manifest.check(&name.to_string());
    checked.map_err(|error| invalid(name, error))?;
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
    let mut manifests = Vec::new();
    while manifests.len() < DOCUMENTS_MAX {
        let bytes = client.manifest(name, &descriptor, credentials).await?;
        let document = Document::parse(&bytes, &descriptor.media_type, &name.to_string());
        let invalid = |error| invalid(name, error);
        manifests.push(bytes);
        match document.map_err(invalid)? {
            Document::Index(index) => {
                let best = index.best(&Platform::current()).map_err(invalid)?;
                descriptor = best.clone();
            }
            Document::Manifest(manifest) => return Ok((manifest, manifests)),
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
