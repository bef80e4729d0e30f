//! Descriptions of images for listings and for `image inspect`.

use oci::{Digest, ImageId};
use serde::{Serialize, Serializer};
use types::Timestamp;
use types::image::Reference;
use types::image_tag::{NodeTag, Visibility};

use crate::config::ImageConfig;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    pub id: ImageId,
    pub names: Vec<Reference>,
    /// The origins of the names, as far as they are known.
    pub tags: Vec<NodeTag>,
    pub visibility: Visibility,
    /// Digests of the indexes and manifests that refer to it, outermost first.
    pub digests: Vec<Digest>,
    /// `REPOSITORY@DIGEST` of its pulls and pushes.
    pub repo_digests: Vec<Reference>,
    /// Number of its signatures.
    pub signatures: usize,
    /// The paths that it declares with `VOLUME`.
    pub volumes: Vec<String>,
    /// The entries of its `ENV` that select directories of data.
    pub data_variables: Vec<String>,
    /// Creation time; zero if unknown.
    pub created: Timestamp,
    /// Total size of its files in bytes. Includes layers shared with other images.
    pub size_bytes: u64,
}

/// All information about an image, in the JSON format of Docker's `image inspect`, which has empty
/// texts for unknown values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageDetails {
    pub id: ImageId,
    #[serde(rename = "RepoTags", serialize_with = "as_texts")]
    pub names: Vec<Reference>,
    /// `REPOSITORY@DIGEST` of its pulls and pushes.
    #[serde(rename = "RepoDigests", serialize_with = "as_texts")]
    pub digests: Vec<Reference>,
    /// Creation time; zero if unknown.
    pub created: Timestamp,
    pub author: String,
    /// Defaults of its containers.
    pub config: ImageConfig,
    /// Architecture in Go's notation (`amd64`).
    pub architecture: String,
    /// Variant of the architecture (`v7`).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
    pub os: String,
    /// Total size of its files in bytes.
    #[serde(rename = "Size")]
    pub size_bytes: u64,
    #[serde(rename = "RootFS")]
    pub layers: LayerDigests,
}

/// The layers of an image, which Docker calls `RootFS`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct LayerDigests {
    /// Always `layers`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Digests of the uncompressed layers, starting with the lowest one.
    pub layers: Vec<Digest>,
}

/// The parent of an image, and when it was last tagged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// For an image that was committed from a container, the image of that container.
    pub parent: Option<ImageId>,
    /// Time at which it last received a name; zero if unknown.
    pub tagged_at: Timestamp,
}

fn as_texts<S: Serializer>(references: &[Reference], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(references.iter().map(Reference::to_string))
}
