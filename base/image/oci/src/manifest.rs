//! Manifests and indexes in the formats of OCI and Docker.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use types::Platform;

use crate::{Digest, printable};

// Media types of documents.
pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
/// A manifest list, which is Docker's form of an index.
pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
pub const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// A manifest or index cannot be used. `what` is the name of the document in messages.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The document is not valid JSON, or a field has the wrong type.
    #[error("{what} is not a valid JSON document")]
    Json {
        what: String,
        #[source]
        source: serde_json::Error,
    },
    #[error("{what} has the unsupported media type `{media_type}`")]
    UnsupportedMediaType { what: String, media_type: String },
    /// The document has the fields of a manifest and of an index.
    #[error("{what} is both a manifest and an index")]
    Ambiguous { what: String },
    /// `wanted` is the platform of the node, and `found` lists those of the index.
    #[error("there is no image for {wanted}, only for {found}")]
    NoMatchingPlatform { wanted: Platform, found: String },
}

/// Refers to content by digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default, deserialize_with = "null_as_default")]
    pub media_type: String,
    pub digest: Digest,
    /// Size of the content in bytes.
    pub size: u64,
    /// Platform of an image in an index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<PlatformFields>,
    /// Additional data, such as image names.
    #[serde(
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub annotations: BTreeMap<String, String>,
}

/// The platform in a descriptor or a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlatformFields {
    pub os: String,
    /// Architecture in Go's notation, such as `amd64`.
    pub architecture: String,
    /// Variant of the architecture, such as `v7` for `arm`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl From<PlatformFields> for Platform {
    fn from(fields: PlatformFields) -> Self {
        Self { os: fields.os, architecture: fields.architecture, variant: fields.variant }
    }
}

/// Lists the images of several platforms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Index {
    /// Always 2.
    #[serde(default)]
    pub schema_version: u32,
    #[serde(default, deserialize_with = "null_as_default")]
    pub media_type: String,
    /// The images, without those whose digests use an algorithm other than SHA-256.
    #[serde(deserialize_with = "skip_unknown_digests")]
    pub manifests: Vec<Descriptor>,
}

/// Lists the configuration and layers of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Always 2.
    #[serde(default)]
    pub schema_version: u32,
    #[serde(default, deserialize_with = "null_as_default")]
    pub media_type: String,
    pub config: Descriptor,
    /// The layers, starting with the lowest one.
    #[serde(deserialize_with = "null_as_default")]
    pub layers: Vec<Descriptor>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Document {
    Manifest(Manifest),
    Index(Index),
}

/// The kind of document that a media type denotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Manifest,
    Index,
    /// The media type is missing. The fields of the document decide.
    Missing,
    /// Any other media type, which is not supported.
    Other,
}

impl Kind {
    #[must_use]
    pub fn of(media_type: &str) -> Self {
        match media_type {
            OCI_INDEX | DOCKER_LIST => Self::Index,
            OCI_MANIFEST | DOCKER_MANIFEST => Self::Manifest,
            "" => Self::Missing,
            _ => Self::Other,
        }
    }
}

impl Document {
    /// Parses the document that errors call `name`. If `media_type` is empty, the fields decide.
    /// Fails if the document is invalid, has fields of both kinds, or does not match `media_type`.
    pub fn parse(bytes: &[u8], media_type: &str, name: &str) -> Result<Self, Error> {
        let kind = Kind::of(media_type);
        if kind == Kind::Other {
            return Err(unsupported(name, media_type));
        }
        let invalid = |source| Error::Json { what: name.to_owned(), source };
        let fields: KindFields = serde_json::from_slice(bytes).map_err(invalid)?;
        let is_index = fields.manifests.is_some();
        let is_manifest = fields.config.is_some() || fields.layers.is_some();
        if is_index && is_manifest {
            return Err(Error::Ambiguous { what: name.to_owned() });
        }
        let matches_media_type = match kind {
            Kind::Index => is_index,
            Kind::Manifest => is_manifest,
            Kind::Missing | Kind::Other => is_index || is_manifest,
        };
        if !matches_media_type {
            return Err(unsupported(name, media_type));
        }
        if is_index {
            serde_json::from_slice(bytes).map(Self::Index).map_err(invalid)
        } else {
            serde_json::from_slice(bytes).map(Self::Manifest).map_err(invalid)
        }
    }
}

/// The fields that distinguish the kinds of documents.
#[derive(Deserialize)]
struct KindFields {
    manifests: Option<serde::de::IgnoredAny>,
    config: Option<serde::de::IgnoredAny>,
    layers: Option<serde::de::IgnoredAny>,
}

impl Index {
    /// The entry that fits `platform` best. Of equal entries, the first wins, as in containerd.
    pub fn best(&self, platform: &Platform) -> Result<&Descriptor, Error> {
        let mut best: Option<(u32, &Descriptor)> = None;
        for entry in self.images() {
            if let Some(score) = platform.fit(&entry.platform())
                && best.is_none_or(|(best_score, _)| score > best_score)
            {
                best = Some((score, entry));
            }
        }
        best.map(|(_, entry)| entry).ok_or_else(|| Error::NoMatchingPlatform {
            wanted: platform.clone(),
            found: platform_list(self.images().map(Descriptor::platform)),
        })
    }

    /// All entries that can be images: neither attestations nor documents of an unknown media type.
    pub fn images(&self) -> impl Iterator<Item = &Descriptor> {
        self.manifests
            .iter()
            .filter(|entry| !entry.is_attestation() && Kind::of(&entry.media_type) != Kind::Other)
    }
}

/// The platforms for an error message: separated by commas, and escaped, as they are untrusted.
fn platform_list(platforms: impl Iterator<Item = Platform>) -> String {
    let names: Vec<String> = platforms.map(|platform| platform.to_string()).collect();
    if names.is_empty() { "no platform".to_owned() } else { printable(names.join(", ").as_bytes()) }
}

impl Manifest {
    /// Checks that this is an image with layers in tar format. Errors call it `name`.
    /// Artifacts and plugins use manifests too, but with other media types.
    pub fn check(&self, name: &str) -> Result<(), Error> {
        if !is_config(&self.config.media_type) {
            let what = format!("the configuration of {name}");
            return Err(unsupported(&what, &self.config.media_type));
        }
        let Some(layer) = self.layers.iter().find(|layer| !layer.is_layer()) else { return Ok(()) };
        Err(unsupported(&format!("the layer {} of {name}", layer.digest), &layer.media_type))
    }
}

impl Descriptor {
    #[must_use]
    pub fn new(media_type: &str, digest: Digest, size: u64) -> Self {
        Self {
            media_type: media_type.to_owned(),
            digest,
            size,
            platform: None,
            annotations: BTreeMap::new(),
        }
    }

    /// The described platform, or an empty one.
    pub fn platform(&self) -> Platform {
        self.platform.clone().unwrap_or_default().into()
    }

    /// Whether this is an attestation, such as provenance. `docker buildx` adds one per image, with
    /// the platform `unknown/unknown`, so that no runtime selects it.
    pub fn is_attestation(&self) -> bool {
        let platform = self.platform();
        let reference_type = self.annotations.get("vnd.docker.reference.type");
        reference_type.is_some_and(|reference_type| reference_type == "attestation-manifest")
            || (platform.os == "unknown" && platform.architecture == "unknown")
    }

    /// Whether the media type denotes a tar archive. Readers detect the compression from the data.
    fn is_layer(&self) -> bool {
        let (base_type, compression) =
            self.media_type.split_once('+').unwrap_or((&self.media_type, ""));
        match base_type {
            "application/vnd.oci.image.layer.v1.tar"
            | "application/vnd.oci.image.layer.nondistributable.v1.tar"
            | "application/vnd.docker.image.rootfs.diff.tar" => {
                ["", "gzip", "zstd"].contains(&compression)
            }
            "application/vnd.docker.image.rootfs.diff.tar.gzip"
            | "application/vnd.docker.image.rootfs.diff.tar.zstd"
            | "application/vnd.docker.image.rootfs.foreign.diff.tar"
            | "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip" => compression.is_empty(),
            _ => false,
        }
    }
}

/// Whether the media type means an image configuration. Old images use generic types.
fn is_config(media_type: &str) -> bool {
    matches!(
        media_type,
        OCI_CONFIG
            | "application/vnd.docker.container.image.v1+json"
            | "application/octet-stream"
            | "application/json"
            | "text/html"
            | ""
    )
}

fn unsupported(what: &str, media_type: &str) -> Error {
    Error::UnsupportedMediaType {
        what: what.to_owned(),
        media_type: printable(media_type.as_bytes()),
    }
}

/// Reads `null`, which Go writes for empty lists and maps.
pub fn null_as_default<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Reads the entries of an index. Those without a SHA-256 digest are skipped, and are no error.
fn skip_unknown_digests<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Descriptor>, D::Error> {
    let entries: Vec<serde_json::Value> = null_as_default(deserializer)?;
    let has_other_algorithm = |entry: &serde_json::Value| {
        let parts = entry["digest"].as_str().and_then(|text| text.split_once(':'));
        parts.is_some_and(|(algorithm, _hex)| algorithm != "sha256")
    };
    entries
        .into_iter()
        .filter(|entry| !has_other_algorithm(entry))
        .map(|entry| Descriptor::deserialize(entry).map_err(D::Error::custom))
        .collect()
}

#[cfg(test)]
mod tests;
