//! Records of images, layers and their archives in the database.

use std::collections::BTreeMap;

use oci::manifest::Descriptor;
use oci::{Digest, ImageId};
use serde::{Deserialize, Serialize};
use types::Timestamp;
use types::image::{Reference, ReferenceError};
use types::image_tag::{TagOrigin, Visibility};
use types::trust::Signature;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ImageRecord {
    pub(crate) created: Timestamp,
    /// The paths that it declares with `VOLUME`. Opening the store reads them from its configuration.
    #[serde(skip)]
    pub(crate) volumes: Vec<String>,
    /// The entries of its `ENV` that select directories of data. They are read in the same way.
    #[serde(skip)]
    pub(crate) data_variables: Vec<String>,
    /// Digests of the uncompressed layers, starting with the lowest one.
    pub(crate) layers: Vec<Digest>,
    /// Digests of the indexes and manifests that refer to the image, outermost first. Their content
    /// is in `blobs/`.
    pub(crate) digests: Vec<Digest>,
    /// Archives that [`crate::rebuild`] creates have other digests than the lost ones, so their
    /// image needs a second configuration. This is its digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rebuilt_config: Option<Digest>,
    /// Signatures, starting with the oldest one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) signatures: Vec<Signature>,
    /// The repositories from which it was pulled or to which it was pushed. `None` only in a
    /// stored database, until [`crate::migrate`] fills it in.
    #[serde(default)]
    pub(crate) repo_digests: Option<Vec<RepoDigest>>,
    /// If it was committed from a container, the image of that container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<ImageId>,
    /// Time at which it last received a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tagged_at: Option<Timestamp>,
    /// The origins of its names, by their canonical form. A name that a task has left has
    /// [`TagOrigin::Resolved`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) origins: BTreeMap<String, TagRecord>,
    #[serde(default)]
    pub(crate) visibility: Visibility,
    /// Whether the managers have wanted a copy of it on this node since a user has last named it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_kept: bool,
}

/// How and when an image has received one of its names.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TagRecord {
    pub(crate) origin: TagOrigin,
    pub(crate) tagged_at: Timestamp,
}

impl ImageRecord {
    /// The origin of one of its names, if it is known.
    pub(crate) fn origin_of(&self, name: &Reference) -> Option<TagRecord> {
        self.origins.get(&name.canonical()).copied()
    }

    pub(crate) fn repo_digests(&self) -> impl Iterator<Item = &Reference> {
        self.repo_digests.iter().flatten().map(|RepoDigest(reference)| reference)
    }

    /// Records that the repository of `name` has the image with this manifest or index.
    pub(crate) fn add_repo_digest(&mut self, name: &Reference, digest: Digest) {
        let pinned = name.clone().with_digest(&digest.to_string());
        let repo_digest = RepoDigest(pinned.expect("a SHA-256 digest is valid in a name"));
        let known = self.repo_digests.get_or_insert_default();
        if !known.contains(&repo_digest) {
            known.push(repo_digest);
        }
    }
}

/// `REPOSITORY@DIGEST`. It is stored in canonical form, with the default registry written out.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct RepoDigest(pub(crate) Reference);

impl From<RepoDigest> for String {
    fn from(RepoDigest(reference): RepoDigest) -> Self {
        reference.canonical()
    }
}

impl TryFrom<String> for RepoDigest {
    type Error = ReferenceError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerRecord {
    /// The archive of the layer as received. Layers that were stored without it lack it.
    #[serde(default)]
    pub(crate) archive: Option<ArchiveRecord>,
    /// Total size of its files in bytes.
    pub(crate) bytes: u64,
    /// Number of entries in its tar archive.
    pub(crate) entries: u64,
    /// Whether its archive marks the root directory as opaque, which hides all layers below it.
    pub(crate) is_opaque: bool,
}

impl LayerRecord {
    /// Size of the files and the archive. An archive that is created on demand is not counted.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let archive = self.archive.filter(|archive| !archive.is_on_demand);
        self.bytes + archive.map_or(0, |archive| archive.bytes)
    }
}

/// The archive of a layer, as listed in manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ArchiveRecord {
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
    pub(crate) compression: Compression,
    /// Whether it is only created when another node or a registry needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_on_demand: bool,
}

impl ArchiveRecord {
    pub(crate) fn descriptor(&self) -> Descriptor {
        Descriptor::new(self.compression.media_type(), self.digest, self.bytes)
    }
}

/// Compressions that manifests can describe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    /// The media type of a layer in this format.
    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::None => "application/vnd.oci.image.layer.v1.tar",
            Self::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
            Self::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
        }
    }
}
