//! The documents that describe an image, as nodes and registries exchange them.

use oci::Digest;
use oci::manifest::{Document, Manifest};

use crate::Error;
use crate::config::ConfigDocument;

/// The media type for which [`Document::parse`] detects the kind of a document from its fields.
pub(crate) const NO_MEDIA_TYPE: &str = "";

/// The JSON documents of an image, unparsed, because their digests depend on each byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Documents {
    /// The indexes, outermost first, and then the manifest. Each document refers to the next.
    pub manifests: Vec<Vec<u8>>,
    pub config: Vec<u8>,
}

impl Documents {
    /// Whether the image has a layer whose uncompressed archive has this digest.
    pub fn has_layer(&self, diff_id: Digest) -> bool {
        serde_json::from_slice::<ConfigDocument>(&self.config)
            .is_ok_and(|config| config.rootfs.diff_ids.contains(&diff_id))
    }

    /// Digests of the manifest and indexes.
    pub(crate) fn digests(&self) -> impl Iterator<Item = Digest> + '_ {
        self.manifests.iter().map(|document| Digest::of(document))
    }
}

/// Checks that each document refers to the next one, and returns the manifest.
pub(crate) fn verified_manifest(documents: &Documents) -> Result<Manifest, Error> {
    let unrelated = |what: &str| Error::Inconsistent {
        what: what.to_owned(),
        reason: "the document above does not refer to it".to_owned(),
    };
    // The digests that the previous index lists. `None` for the first document.
    let mut expected: Option<Vec<Digest>> = None;
    for (position, bytes) in documents.manifests.iter().enumerate() {
        let digest = Digest::of(bytes);
        if expected.is_some_and(|expected| !expected.contains(&digest)) {
            return Err(unrelated("the manifest"));
        }
        match Document::parse(bytes, NO_MEDIA_TYPE, &format!("the manifest {digest}"))? {
            Document::Index(index) => {
                expected = Some(index.manifests.iter().map(|entry| entry.digest).collect());
            }
            Document::Manifest(manifest) => {
                // The manifest must be last. Otherwise the image would be stored under the digests
                // of unrelated documents, and their signatures would count for it.
                if position + 1 < documents.manifests.len() {
                    return Err(unrelated("the last document"));
                }
                if manifest.config.digest != Digest::of(&documents.config) {
                    return Err(unrelated("the configuration"));
                }
                return Ok(manifest);
            }
        }
    }
    Err(Error::NoImages)
}
