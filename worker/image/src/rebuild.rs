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
use crate::packing::{PackedLayer, pack};
use crate::record::{ArchiveRecord, Compression, ImageRecord, LayerRecord};
use crate::spool::parse_json;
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
    /// The digest under which a layer is stored. This is `diff_id`, the digest of its uncompressed
    /// archive, unless only a rebuilt archive has that digest.
    pub(crate) fn layer_of_archive(&self, diff_id: Digest) -> Digest {
        if self.layers.contains_key(&diff_id) {
            return diff_id;
        }
        self.layers
            .iter()
            .find(|(layer, record)| record.rebuilt_digest(**layer) == Some(diff_id))
            .map_or(diff_id, |(layer, _)| *layer)
    }

    /// Whether other nodes could not receive the image, because a layer has no archive, or no
    /// manifest lists its rebuilt archive.
    fn needs_rebuild(&self, image: &ImageRecord) -> bool {
        image.layers.iter().any(|layer| match self.layers.get(layer) {
            Some(LayerRecord { archive: None, .. }) => true,
            Some(record) => {
                record.rebuilt_digest(*layer).is_some() && image.rebuilt_config.is_none()
            }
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

    /// Does nothing if the image was removed in the meantime.
    fn rebuild(&self, id: ImageId) -> Result<(), Error> {
        // The pins protect the layers from removal while their files are read.
        let mut pins = Pins::new(self.dir.clone());
        let Some(image) = self.dir.state().database.images.get(&id).cloned() else { return Ok(()) };
        for &layer in &image.layers {
            if !pins.pin(layer) {
                tracing::warn!(image = %id, %layer, "image is incomplete: load it again");
                return Ok(());
            }
            self.add_missing_archive(layer)?;
        }
        self.add_rebuilt_manifest(id)
    }

    fn add_missing_archive(&self, layer: Digest) -> Result<(), Error> {
        let stored = self.dir.state().database.layers.get(&layer).copied();
        let Some(LayerRecord { archive: None, is_opaque, .. }) = stored else { return Ok(()) };
        let archive = self.create_archive(layer, is_opaque)?;
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        if let Some(record) = database.layers.get_mut(&layer) {
            record.archive = Some(archive);
        }
        self.dir.write_silently(&mut state, database)
    }

    fn create_archive(&self, layer: Digest, is_opaque: bool) -> Result<ArchiveRecord, Error> {
        let dir = self.dir.layer(layer);
        let path = dir.join(ARCHIVE_FILE);
        let unfinished = path.with_extension("tmp");
        let create = || -> io::Result<ArchiveRecord> {
            let file = File::create(&unfinished)?;
            let PackedLayer { digest, archive_bytes: bytes, .. } =
                pack(&dir.join(FILES_DIR), is_opaque, &file)?;
            file.sync_all()?;
            std::fs::rename(&unfinished, &path)?;
            Ok(ArchiveRecord { digest, bytes, compression: Compression::None, is_on_demand: false })
        };
        create().map_err(Error::failed_to("create", &path))
    }

    /// Adds the configuration and the manifest that list the new archives, if the image exists.
    fn add_rebuilt_manifest(&self, id: ImageId) -> Result<(), Error> {
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        let Some(image) = database.images.get(&id) else { return Ok(()) };
        let diff_ids_and_archives = image.layers.iter().map(|layer| {
            let record = database.layers.get(layer)?;
            let diff_id = record.rebuilt_digest(*layer).unwrap_or(*layer);
            Some((diff_id, record.archive?.descriptor()))
        });
        // No manifest is possible while a layer or its archive is missing.
        let complete: Option<(Vec<_>, Vec<_>)> = diff_ids_and_archives.collect();
        let Some((diff_ids, archives)) = complete else { return Ok(()) };
        let what = format!("the configuration {id}");
        let mut config: serde_json::Value = parse_json(&self.dir.read_blob(id.0)?, &what)?;
        config["rootfs"]["diff_ids"] = json!(diff_ids);
        let config_bytes = config.to_string().into_bytes();
        let config_digest = Digest::of(&config_bytes);
        let size = config_bytes.len() as u64;
        let descriptor = Descriptor::new(manifest::OCI_CONFIG, config_digest, size);
        let manifest_bytes = manifest_of(descriptor, archives);
        let manifest_digest = Digest::of(&manifest_bytes);
        let documents = [(config_digest, &config_bytes), (manifest_digest, &manifest_bytes)];
        for (digest, document) in documents {
            let path = self.dir.blob(digest);
            files::replace(&path, document).map_err(Error::failed_to("write", &path))?;
        }
        if let Some(image) = database.images.get_mut(&id) {
            image.rebuilt_config = Some(config_digest);
            // The new manifest comes first, because the original ones list lost archives.
            image.digests.retain(|known| *known != manifest_digest);
            image.digests.insert(0, manifest_digest);
        }
        tracing::info!(image = %id, "created the archives of an image from its files");
        self.dir.publish(&mut state, database)
    }
}
