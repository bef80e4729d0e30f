//! Downloads the documents of an image from its registry.

use image::Documents;
use oci::manifest::{Descriptor, Document};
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
    mut descriptor: Descriptor,
    credentials: Option<&Credentials>,
) -> Result<Documents, PullError> {
    let mut manifests = Vec::new();
    while manifests.len() < DOCUMENTS_MAX {
        let bytes = client.manifest(name, &descriptor, credentials).await?;
        let document = Document::parse(&bytes, &descriptor.media_type, &name.to_string());
        let invalid = |error: oci::manifest::Error| PullError::Image {
            name: name.clone(),
            source: error.into(),
        };
        manifests.push(bytes);
        match document.map_err(invalid)? {
            Document::Index(index) => {
                let best = index.best(&Platform::current()).map_err(invalid)?;
                descriptor = best.clone();
            }
            Document::Manifest(manifest) => {
                // Artifacts have configurations of their own, which need not exist.
                manifest.check(&name.to_string()).map_err(invalid)?;
                let config = client.document(name, &manifest.config, credentials).await?;
                return Ok(Documents { manifests, config });
            }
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
