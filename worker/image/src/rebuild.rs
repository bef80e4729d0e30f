//! Rebuilds the archives of layers. Early releases only kept the unpacked files, but other nodes
//! and registries need archives.
//!
//! The original archive of such a layer is lost, and a new one has another digest. The image keeps
//! its configuration and thus its ID on this node. It also gets a second configuration with the new
//! digests, and a manifest for it, which other nodes receive like any other image.

use std::fs::File;
use std::io;

use oci::manifest::{self, Descriptor};
use oci::{Digest, ImageId};
use serde_json::json;

use crate::database::Database;
use crate::packing::pack;
use crate::record::{ArchiveRecord, Compression, ImageRecord, LayerRecord};
use crate::staging::{ARCHIVE_FILE, FILES_DIR};
use crate::store_dir::{Pins, manifest_of};
use crate::{Error, ImageStore};

impl LayerRecord {
    /// If the archive was rebuilt, its new digest. A rebuilt archive is uncompressed, yet its
    /// digest differs from `layer`, the digest of the original uncompressed archive.
    fn rebuilt_digest(&self, layer: Digest) -> Option<Digest> {
        let archive = self.archive?;
        let is_rebuilt = archive.compression == Compression::None && archive.digest != layer;
        is_rebuilt.then_some(archive.digest)
    }
}

impl Database {
    /// The digest under which a layer is stored. This is `diff_id` itself, unless only a rebuilt
    /// archive has that digest.
    pub(crate) fn layer_of_archive(&self, diff_id: Digest) -> Digest {
        let mut layers = self.layers.iter();
        let rebuilt =
            layers.find(|(layer, record)| record.rebuilt_digest(**layer) == Some(diff_id));
        match rebuilt {
            Some((layer, _)) if !self.layers.contains_key(&diff_id) => *layer,
            Some(_) | None => diff_id,
        }
    }

    /// Whether other nodes could not receive the image, because a layer has no archive, or no
    /// manifest lists its rebuilt archive.
    fn needs_rebuild(&self, image: &ImageRecord) -> bool {
        let mut layers = image.layers.iter();
        layers.any(|layer| match self.layers.get(layer) {
            Some(record) if record.archive.is_some() => {
                record.rebuilt_digest(*layer).is_some() && image.rebuilt_config.is_none()
            }
            Some(_) => true,
            // Rebuilding cannot restore a layer that the store does not have.
            None => false,
        })
    }
}

impl ImageStore {
    /// Creates missing archives. This takes as long as reading the files of the images.
    ///
    /// # Errors
    /// If the file system returns an error. The images remain available on this node.
    pub fn rebuild_archives(&self) -> Result<(), Error> {
        let ids: Vec<ImageId> = {
            let database = &self.dir.state().database;
            let images = database.images.iter();
            images.filter(|(_, image)| database.needs_rebuild(image)).map(|(id, _)| *id).collect()
        };
        for id in ids {
            self.rebuild(id)?;
        }
        Ok(())
    }

    fn rebuild(&self, id: ImageId) -> Result<(), Error> {
        // The pins protect the layers from removal while their files are read.
        let mut pins = Pins::new(self.dir.clone());
        let Some(image) = self.dir.state().database.images.get(&id).cloned() else { return Ok(()) };
        for &layer in &image.layers {
            if !pins.pin(layer) {
                tracing::warn!(image = %id, %layer, "image is incomplete: load it again");
                return Ok(());
            }
            let record = self.dir.state().database.layers.get(&layer).copied();
            if let Some(record) = record.filter(|record| record.archive.is_none()) {
                let archive = self.create_archive(layer, record.is_opaque)?;
                let mut state = self.dir.state();
                let mut database = state.database.clone();
                if let Some(record) = database.layers.get_mut(&layer) {
                    record.archive = Some(archive);
                }
                self.dir.write(&mut state, database)?;
            }
        }
        self.add_rebuilt_manifest(id)
    }

    /// Creates the archive of a layer from its files.
    fn create_archive(&self, layer: Digest, is_opaque: bool) -> Result<ArchiveRecord, Error> {
        let dir = self.dir.layer(layer);
        let path = dir.join(ARCHIVE_FILE);
        let unfinished = dir.join("archive.tmp");
        let create = || -> io::Result<ArchiveRecord> {
            let file = File::create(&unfinished)?;
            let (digest, bytes, _) = pack(&dir.join(FILES_DIR), is_opaque, &file)?;
            file.sync_all()?;
            std::fs::rename(&unfinished, &path)?;
            Ok(ArchiveRecord { digest, bytes, compression: Compression::None, is_on_demand: false })
        };
        create().map_err(|e| Error::store("create", &path, e))
    }

    /// Adds the configuration and the manifest that list the new archives.
    fn add_rebuilt_manifest(&self, id: ImageId) -> Result<(), Error> {
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        let Some(image) = database.images.get(&id) else { return Ok(()) };
        let records = image.layers.iter().map(|layer| {
            let record = database.layers.get(layer)?;
            let diff_id = record.rebuilt_digest(*layer).unwrap_or(*layer);
            Some((diff_id, record.archive?.descriptor()))
        });
        // No manifest is possible while a layer or its archive is missing.
        let Some((diff_ids, archives)) = records.collect::<Option<(Vec<_>, Vec<_>)>>() else {
            return Ok(());
        };
        let what = format!("the configuration {id}");
        let mut config: serde_json::Value = crate::spool::parse(&self.dir.read_blob(id.0)?, &what)?;
        config["rootfs"]["diff_ids"] = json!(diff_ids);
        let config_bytes = config.to_string().into_bytes();
        let config_id = Digest::of(&config_bytes);
        let size = config_bytes.len() as u64;
        let descriptor = Descriptor::new(manifest::OCI_CONFIG, config_id, size);
        let manifest = manifest_of(descriptor, archives);
        let digest = Digest::of(&manifest);
        for (digest, document) in [(config_id, &config_bytes), (digest, &manifest)] {
            let path = self.dir.blob(digest);
            files::replace(&path, document).map_err(|e| Error::store("write", &path, e))?;
        }
        if let Some(image) = database.images.get_mut(&id) {
            image.rebuilt_config = Some(config_id);
            // The new manifest comes first, because the original ones list lost archives.
            image.digests.retain(|known| *known != digest);
            image.digests.insert(0, digest);
        }
        tracing::info!(image = %id, "created the archives of an image from its files");
        self.dir.publish(&mut state, database)
    }
}
