//! Descriptions of images for listings and for `image inspect`.

use serde::Serialize;
use types::Timestamp;

use crate::config::ImageConfig;
use oci::{Digest, ImageId};
use types::image::Reference;

/// An image in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageSummary {
    pub id: ImageId,
    /// Its names. Can be empty.
    pub names: Vec<Reference>,
    /// Digests of the indexes and manifests that refer to it, outermost first.
    pub digests: Vec<Digest>,
    /// `REPOSITORY@DIGEST` of its pulls and pushes.
    pub repo_digests: Vec<Reference>,
    /// Number of its signatures.
    pub signatures: usize,
    /// Creation time; zero if unknown.
    pub created: Timestamp,
    /// Total size of its files in bytes. Includes layers shared with other images.
    pub size_bytes: u64,
}

/// All information about an image. The JSON keys are those of Docker's `image inspect`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageDetails {
    pub id: ImageId,
    #[serde(rename = "RepoTags", serialize_with = "as_texts")]
    pub names: Vec<Reference>,
    /// `REPOSITORY@DIGEST` of its pulls and pushes, as in [`ImageSummary::repo_digests`].
    #[serde(rename = "RepoDigests", serialize_with = "as_texts")]
    pub digests: Vec<Reference>,
    /// Creation time; zero if unknown.
    pub created: Timestamp,
    /// Author, or empty.
    pub author: String,
    /// Defaults of its containers.
    pub config: ImageConfig,
    /// Architecture in Go's notation (`amd64`), or empty.
    pub architecture: String,
    /// Variant of the architecture (`v7`), or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
    /// Operating system (`linux`), or empty.
    pub os: String,
    /// Total size of its files in bytes.
    #[serde(rename = "Size")]
    pub size_bytes: u64,
    #[serde(rename = "RootFS")]
    pub layers: LayerDigests,
}

/// The parent of an image, and when it was last tagged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// For an image that was committed from a container, the image of that container.
    pub parent: Option<ImageId>,
    /// Time at which it last received a name; zero if unknown.
    pub tagged_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct LayerDigests {
    /// Always `layers`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Digests of the uncompressed layers, starting with the lowest one.
    pub layers: Vec<Digest>,
}

fn as_texts<S: serde::Serializer>(references: &[Reference], s: S) -> Result<S::Ok, S::Error> {
    s.collect_seq(references.iter().map(Reference::to_string))
}
