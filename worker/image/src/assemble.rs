//! The store's interface for builds: adds layers, pins them (protects them from removal), and
//! assembles images from them.
//!
//! The files of a build's layer are moved into the store unchanged. Only the digest of its archive
//! is computed; the archive is written when another node or a registry first needs it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oci::{Digest, ImageId};
use types::image::Reference;
use types::{Platform, Timestamp};

use crate::config::{ConfigDocument, History, ImageConfig, RootFs};
use crate::layout::NewImage;
use crate::packing::{PackedLayer, pack};
use crate::progress::ignore_progress;
use crate::record::{ArchiveRecord, Compression, LayerRecord};
use crate::staging::{ARCHIVE_FILE, FILES_DIR, StagedLayer};
use crate::store::checked_tag;
use crate::store_dir::{Pins, StoreDir};
use crate::{Error, ImageStore, Options};

/// Everything in the configuration of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageParts {
    pub platform: Platform,
    pub author: String,
    pub created: Timestamp,
    pub config: ImageConfig,
    /// Digests of the uncompressed layers, starting with the lowest one.
    pub layers: Vec<Digest>,
    pub history: Vec<History>,
}

/// Protects a layer from removal, even if no image uses it, until the last clone is dropped.
#[derive(Clone, derive_more::Debug)]
#[debug("{digest:?}")]
pub struct LayerPin {
    digest: Digest,
    _pins: Arc<Pins>,
}

impl LayerPin {
    pub fn digest(&self) -> Digest {
        self.digest
    }
}

impl ImageStore {
    /// Protects a layer from removal. Returns `None` if the store does not have the layer.
    pub fn pin_layer(&self, digest: Digest) -> Option<LayerPin> {
        let mut pins = Pins::new(Arc::clone(&self.dir));
        let is_stored = pins.pin(digest);
        is_stored.then(|| LayerPin { digest, _pins: Arc::new(pins) })
    }

    /// Moves the directory `files` into the store as a layer. It must be in the format of overlayfs
    /// and on the store's file system. The same files always have the same digest.
    ///
    /// # Errors
    /// If the file system returns an error. The directory may be incomplete then.
    pub fn add_layer(&self, files: &Path) -> Result<LayerPin, Error> {
        let (record, digest) = compute_record(files).map_err(Error::failed_to("read", files))?;
        let staging = self.dir.staging()?;
        // No image archive is received here, so the directory for its files can hold the layer.
        let path = staging.spool();
        std::fs::rename(files, path.join(FILES_DIR)).map_err(Error::failed_to("move", files))?;
        self.add_pinned(StagedLayer { digest, path, record })
    }

    /// Adds a layer from its archive.
    ///
    /// # Errors
    /// If the archive is damaged or malicious, or the file system returns an error.
    pub fn add_layer_archive(&self, archive: impl io::Read) -> Result<LayerPin, Error> {
        let staging = self.dir.staging()?;
        let limits = &self.options.limits;
        self.add_pinned(staging.unpack_new(archive, "the layer", limits, &mut ignore_progress)?)
    }

    fn add_pinned(&self, layer: StagedLayer) -> Result<LayerPin, Error> {
        let digest = layer.digest;
        let mut pins = Pins::new(Arc::clone(&self.dir));
        pins.pin_in_advance(digest);
        let no_images = Vec::new();
        self.dir.add_staged(vec![layer], no_images)?;
        Ok(LayerPin { digest, _pins: Arc::new(pins) })
    }

    /// Disk space in bytes of the layers that belong to no image, and that only pins keep.
    pub fn pinned_bytes(&self) -> u64 {
        let state = self.dir.state();
        let of_images: BTreeSet<&Digest> =
            state.database.images.values().flat_map(|image| &image.layers).collect();
        let layers = state.database.layers.iter();
        let without_image = layers.filter(|(layer, _)| !of_images.contains(layer));
        without_image.map(|(_, record)| record.disk_bytes()).sum()
    }

    /// The same store, which accepts the images of another platform instead.
    #[must_use]
    pub fn for_platform(&self, platform: Platform) -> Self {
        let mut store = self.clone();
        store.options = Arc::new(Options { platform, ..Options::clone(&self.options) });
        store
    }

    pub fn layers_max(&self) -> usize {
        self.options.limits.layers_max
    }

    /// The directories of layers for overlayfs, topmost first. `layers` start with the lowest one.
    ///
    /// # Errors
    /// If a layer is missing.
    pub fn layer_directories(&self, layers: &[Digest]) -> Result<Vec<PathBuf>, Error> {
        let mut directories: Vec<PathBuf> = Vec::new();
        for &layer in layers.iter().rev() {
            let path = self.dir.layer(layer).join(FILES_DIR);
            if !path.is_dir() {
                return Err(Error::LostLayer { layer });
            }
            // overlayfs accepts a directory only once.
            if !directories.contains(&path) {
                directories.push(path);
            }
            let state = self.dir.state();
            let record = state.database.layers.get(&layer);
            // An opaque layer hides all layers below it.
            if record.is_some_and(|record| record.is_opaque) {
                break;
            }
        }
        // overlayfs needs at least one lower directory.
        if directories.is_empty() {
            directories.push(self.dir.empty_layer());
        }
        Ok(directories)
    }

    /// The configuration of an image, as the base of an image that is built on it.
    pub fn parts(&self, id: ImageId) -> Result<ImageParts, Error> {
        let document = self.dir.read_config(id)?;
        Ok(ImageParts {
            platform: document.platform(),
            created: document.created_at(),
            author: document.author,
            config: document.config,
            layers: document.rootfs.diff_ids,
            history: document.history,
        })
    }

    /// Creates an image from existing layers.
    ///
    /// # Errors
    /// If a name contains a digest, a layer is missing, there are too many, or the file system
    /// returns an error. The store is unchanged then.
    pub fn assemble(&self, parts: ImageParts, names: Vec<Reference>) -> Result<ImageId, Error> {
        let names = names.into_iter().map(checked_tag).collect::<Result<Vec<_>, _>>()?;
        let layers_max = self.options.limits.layers_max;
        if parts.layers.len() > layers_max {
            return Err(Error::TooLarge {
                what: "the image".to_owned(),
                limit: format!("{layers_max} layers: join RUN and COPY instructions"),
            });
        }
        // The pins keep the layers even if their other images are removed before this one is added.
        let mut pins = Pins::new(Arc::clone(&self.dir));
        for &layer in &parts.layers {
            if !pins.pin(layer) {
                return Err(Error::LostLayer { layer });
            }
        }
        let document = ConfigDocument {
            created: Some(parts.created.to_string()),
            author: parts.author,
            architecture: parts.platform.architecture,
            variant: parts.platform.variant,
            os: parts.platform.os,
            config: parts.config,
            rootfs: RootFs { kind: "layers".to_owned(), diff_ids: parts.layers },
            history: parts.history,
        };
        let image = NewImage { names: names.clone(), ..NewImage::from_document(document) };
        let id = image.id;
        let no_new_layers = Vec::new();
        self.dir.add_staged(no_new_layers, vec![image])?;
        for name in names {
            self.report("tag", id, name);
        }
        Ok(id)
    }
}

impl StoreDir {
    /// The path of a layer's archive, which is written first if only its digest is known. Blocks as
    /// long as reading the files takes.
    pub(crate) fn ensure_archive(
        &self,
        layer: Digest,
        record: &ArchiveRecord,
    ) -> Result<PathBuf, Error> {
        let path = self.layer(layer).join(ARCHIVE_FILE);
        if path.is_file() || !record.is_on_demand {
            return Ok(path);
        }
        self.room.make(record.bytes);
        let files = self.layer(layer).join(FILES_DIR);
        let create = || -> io::Result<Digest> {
            let file = tempfile::NamedTempFile::new_in(self.tmp())?;
            let digest = pack_built(&files, file.as_file())?.digest;
            file.persist(&path)?;
            Ok(digest)
        };
        let actual_digest = create().map_err(Error::failed_to("create", &path))?;
        if actual_digest != record.digest {
            // Another program has changed the layer's files since its digest was computed. If the
            // archive cannot be removed, its receivers reject it by its digest.
            drop(std::fs::remove_file(&path));
            return Err(Error::DigestMismatch {
                what: "the layer".to_owned(),
                expected: record.digest,
                got: actual_digest,
            });
        }
        Ok(path)
    }
}

/// Computes the record and the digest of a layer without writing its archive.
fn compute_record(dir: &Path) -> io::Result<(LayerRecord, Digest)> {
    let PackedLayer { digest, archive_bytes, files } = pack_built(dir, io::sink())?;
    let archive = Some(ArchiveRecord {
        digest,
        bytes: archive_bytes,
        compression: Compression::None,
        is_on_demand: true,
    });
    let archive::Packed { bytes, entries } = files;
    Ok((LayerRecord { archive, bytes, entries, is_opaque: false }, digest))
}

/// Packs the layer of a build. It is never opaque: overlayfs ignores that attribute on a root.
fn pack_built(dir: &Path, out: impl io::Write) -> io::Result<PackedLayer> {
    let is_opaque = false;
    pack(dir, is_opaque, out)
}
