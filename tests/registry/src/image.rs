//! Creates images for tests.

use bytes::Bytes;
use oci::{Digest, manifest};
use serde_json::{Value, json};
use types::Platform;

use crate::content::Repository;

/// Added to sizes in the manifest by [`TestImage::wrong_sizes`].
const EXCESS_BYTES: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Gzip,
    Zstd,
    None,
}

/// An image for [`Registry::push`](crate::Registry::push). By default, an OCI image for this
/// machine with layers in gzip format.
#[derive(Clone, Debug)]
pub struct TestImage {
    layers: Vec<Vec<u8>>,
    config: Value,
    platform: Platform,
    compression: Compression,
    is_docker: bool,
    has_wrong_sizes: bool,
}

impl Default for TestImage {
    fn default() -> Self {
        Self::new()
    }
}

impl TestImage {
    /// An image without layers.
    #[must_use]
    pub fn new() -> Self {
        Self {
            layers: Vec::new(),
            config: json!({ "Env": ["PATH=/bin"] }),
            platform: Platform::current(),
            compression: Compression::Gzip,
            is_docker: false,
            has_wrong_sizes: false,
        }
    }

    /// Adds a layer with these files: path, content and mode. A path that ends with `/` is a
    /// directory.
    ///
    /// # Panics
    /// If a path is too long for an archive.
    #[must_use]
    pub fn layer<C: AsRef<[u8]>>(mut self, files: &[(&str, C, u32)]) -> Self {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, content, mode) in files {
            let content = content.as_ref();
            let mut header = tar::Header::new_gnu();
            if path.ends_with('/') {
                header.set_entry_type(tar::EntryType::Directory);
            }
            header.set_mode(*mode);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, path, content).expect("the path fits into an archive");
        }
        let layer = archive.into_inner().expect("a Vec takes all bytes");
        self.layers.push(layer);
        self
    }

    /// Sets a field of the configuration for containers, such as `Entrypoint`, `Cmd` or `Env`.
    #[must_use]
    pub fn config(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.config[field] = value.into();
        self
    }

    /// Sets the platform. `variant` may be empty.
    #[must_use]
    pub fn platform(mut self, os: &str, architecture: &str, variant: &str) -> Self {
        self.platform = Platform {
            os: os.to_owned(),
            architecture: architecture.to_owned(),
            variant: variant.to_owned(),
        };
        self
    }

    #[must_use]
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Uses Docker's format (schema 2) instead of OCI's. It has no media type for layers in
    /// Zstandard format, so these are declared as gzip.
    #[must_use]
    pub fn docker(mut self) -> Self {
        self.is_docker = true;
        self
    }

    /// Writes wrong sizes of the layers into the manifest.
    #[must_use]
    pub fn wrong_sizes(mut self) -> Self {
        self.has_wrong_sizes = true;
        self
    }

    /// Stores the blobs and returns the manifest with its media type.
    pub(crate) fn store(&self, repository: &mut Repository) -> (Bytes, &'static str) {
        // A diff ID is the digest of an uncompressed layer.
        let diff_ids: Vec<Digest> = self.layers.iter().map(|layer| Digest::of(layer)).collect();
        let config = document(&json!({
            "os": self.platform.os,
            "architecture": self.platform.architecture,
            "variant": self.platform.variant,
            "created": "2026-01-01T00:00:00Z",
            "config": self.config,
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        }));
        let (media_type, config_type, layer_type) = if self.is_docker {
            (
                manifest::DOCKER_MANIFEST,
                "application/vnd.docker.container.image.v1+json",
                "application/vnd.docker.image.rootfs.diff.tar.gzip",
            )
        } else {
            let layer_type = match self.compression {
                Compression::Gzip => "application/vnd.oci.image.layer.v1.tar+gzip",
                Compression::Zstd => "application/vnd.oci.image.layer.v1.tar+zstd",
                Compression::None => "application/vnd.oci.image.layer.v1.tar",
            };
            (manifest::OCI_MANIFEST, manifest::OCI_CONFIG, layer_type)
        };
        let mut layers = Vec::new();
        for layer in &self.layers {
            let blob = self.compression.compress(layer);
            let mut entry = descriptor(layer_type, &blob);
            if self.has_wrong_sizes {
                entry["size"] = (blob.len() + EXCESS_BYTES).into();
            }
            repository.add_blob(blob);
            layers.push(entry);
        }
        let fields = json!({
            "schemaVersion": 2,
            "mediaType": media_type,
            "config": descriptor(config_type, &config),
            "layers": layers,
        });
        repository.add_blob(config);
        (document(&fields), media_type)
    }
}

impl Compression {
    fn compress(self, bytes: &[u8]) -> Bytes {
        const ZSTD_FAST_LEVEL: i32 = 1;
        Bytes::from(match self {
            Self::Gzip => {
                let mut encoder = flate2::read::GzEncoder::new(bytes, flate2::Compression::fast());
                let mut compressed = Vec::new();
                std::io::copy(&mut encoder, &mut compressed).expect("a Vec takes all bytes");
                compressed
            }
            Self::Zstd => zstd::encode_all(bytes, ZSTD_FAST_LEVEL).expect("a Vec takes all bytes"),
            Self::None => bytes.to_owned(),
        })
    }
}

/// Stores the images and returns an index of them with its media type. The first image determines
/// the format. An OCI index starts with an attestation, as `docker buildx` writes it.
pub(crate) fn store_index(
    images: &[TestImage],
    repository: &mut Repository,
) -> (Bytes, &'static str) {
    let is_docker = images.first().is_some_and(|image| image.is_docker);
    let mut entries = Vec::new();
    for image in images {
        let (bytes, media_type) = image.store(repository);
        let mut entry = descriptor(media_type, &bytes);
        entry["platform"] = json!({
            "os": image.platform.os,
            "architecture": image.platform.architecture,
        });
        if !image.platform.variant.is_empty() {
            entry["platform"]["variant"] = image.platform.variant.clone().into();
        }
        repository.add_untagged_manifest(media_type, bytes);
        entries.push(entry);
    }
    if !is_docker && let Some(first_entry) = entries.first() {
        let attestation = store_attestation(&first_entry["digest"], repository);
        entries.insert(0, attestation);
    }
    let media_type = if is_docker { manifest::DOCKER_LIST } else { manifest::OCI_INDEX };
    let index = json!({ "schemaVersion": 2, "mediaType": media_type, "manifests": entries });
    (document(&index), media_type)
}

/// Stores an attestation for the image with this digest, and returns its descriptor.
fn store_attestation(image_digest: &Value, repository: &mut Repository) -> Value {
    let statement = document(&json!({ "_type": "https://in-toto.io/Statement/v1" }));
    let config = document(&json!({ "os": "unknown", "architecture": "unknown" }));
    let manifest = document(&json!({
        "schemaVersion": 2,
        "mediaType": manifest::OCI_MANIFEST,
        "config": descriptor(manifest::OCI_CONFIG, &config),
        "layers": [descriptor("application/vnd.in-toto+json", &statement)],
    }));
    let mut entry = descriptor(manifest::OCI_MANIFEST, &manifest);
    entry["platform"] = json!({ "os": "unknown", "architecture": "unknown" });
    entry["annotations"] = json!({
        "vnd.docker.reference.type": "attestation-manifest",
        "vnd.docker.reference.digest": image_digest,
    });
    repository.add_blob(statement);
    repository.add_blob(config);
    repository.add_untagged_manifest(manifest::OCI_MANIFEST, manifest);
    entry
}

/// The text of a document. It ends with a line feed, so that a test can make the registry change
/// the last byte (the fault `flip`), and with it the digest, without making the JSON invalid.
fn document(value: &Value) -> Bytes {
    format!("{value}\n").into()
}

fn descriptor(media_type: &str, content: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": Digest::of(content), "size": content.len() })
}
