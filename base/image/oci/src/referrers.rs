//! Lists of the manifests that refer to an image, such as signatures and reports.

use serde::Deserialize;
use serde_json::Value;

use crate::manifest::Descriptor;

/// The answer of OCI's referrers API: an index whose entries have an `artifactType`.
#[derive(Debug, Deserialize)]
pub struct Referrers {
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
    /// The entries, without invalid ones and those with another algorithm than SHA-256.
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
