//! Lists of the manifests that refer to an image, such as signatures and attestations.

use serde::Deserialize;
use serde_json::Value;

use crate::manifest::Descriptor;

/// The answer of OCI's referrers API: an index whose entries have an `artifactType`.
#[derive(Debug, Deserialize)]
pub struct Referrers {
    /// The entries are parsed later, so that an invalid one does not fail the whole list.
    manifests: Vec<Value>,
}

/// A manifest that refers to an image.
#[derive(Clone, Debug)]
pub struct Referrer {
    pub descriptor: Descriptor,
    /// The kind of artifact. It can be empty, and some registries put the media type of the
    /// artifact's configuration here.
    pub artifact_type: String,
}

impl Referrers {
    /// The entries that are a valid [`Descriptor`], which requires a SHA-256 digest.
    pub fn entries(self) -> impl Iterator<Item = Referrer> {
        self.manifests.into_iter().filter_map(|entry| {
            let artifact_type = entry["artifactType"].as_str().unwrap_or_default();
            Some(Referrer {
                artifact_type: artifact_type.to_owned(),
                descriptor: Descriptor::deserialize(&entry).ok()?,
            })
        })
    }
}
