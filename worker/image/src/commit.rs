//! Images from the files that containers have changed.

use std::io::Read;

use oci::ImageId;
use types::Timestamp;
use types::image::Reference;

use crate::config::{History, ImageConfig};
use crate::layout::NewImage;
use crate::progress::ignore_progress;
use crate::store::checked_tag;
use crate::store_dir::Pins;
use crate::{Error, ImageStore};

/// The properties, other than its files, of an image that is created from a container.
#[derive(Clone, Debug)]
pub struct CommitChanges {
    /// The image of the container.
    pub parent: ImageId,
    /// Defaults of the new image's containers. They replace those of the parent.
    pub config: ImageConfig,
    pub created: Timestamp,
    pub author: String,
    /// Comment in the image history.
    pub message: String,
    /// Command of the container, for the image history.
    pub created_by: String,
}

impl ImageStore {
    /// Adds a layer with the changed files of a container to its image. `archive` is a tar
    /// archive of those files. Without changed files, the new image has the same layers.
    ///
    /// # Errors
    /// If `name` contains a digest, the image of the container is incomplete, the archive is
    /// damaged, or the file system returns an error. The store is unchanged then.
    pub fn commit(
        &self,
        archive: impl Read,
        name: Option<Reference>,
        properties: CommitChanges,
    ) -> Result<ImageId, Error> {
        let name = name.map(checked_tag).transpose()?;
        let parent = properties.parent;
        if !self.dir.state().database.images.contains_key(&parent) {
            return Err(Error::UnknownImage { name: parent.to_string() });
        }
        let mut document = self.dir.read_config(parent)?; // It becomes that of the new image.
        // The pins keep the layers even if the parent image is removed during this call.
        let mut pins = Pins::new(self.dir.clone());
        for &layer in &document.rootfs.diff_ids {
            let is_stored = pins.pin_once(layer);
            if !is_stored {
                return Err(Error::LayerMissing { image: parent, layer });
            }
        }
        let staging = self.dir.staging()?;
        let description = "the archive of the changed files";
        let limits = &self.options.limits;
        let staged = staging.unpack_new(archive, description, limits, &mut ignore_progress)?;
        let new_layer = if staged.record.entries > 0 { Some(staged) } else { None };
        // History entries are matched to layers by position. If the parent's history is incomplete,
        // blank entries fill it, so that the new entry describes the new layer.
        let described_count = document.history.iter().filter(|step| !step.empty_layer).count();
        let blank_count = document.rootfs.diff_ids.len().saturating_sub(described_count);
        document.history.extend(vec![History::default(); blank_count]);
        let created = Some(properties.created.to_string());
        document.created.clone_from(&created);
        document.author = properties.author;
        document.config = properties.config;
        document.rootfs.diff_ids.extend(new_layer.as_ref().map(|layer| layer.digest));
        document.history.push(History {
            created,
            created_by: properties.created_by,
            comment: properties.message,
            empty_layer: new_layer.is_none(),
        });
        let names = name.iter().cloned().collect();
        let image = NewImage { names, parent: Some(parent), ..NewImage::from_document(document) };
        let id = image.id;
        self.dir.add_staged(new_layer.into_iter().collect(), vec![image])?;
        self.report_by_id("create", id);
        if let Some(name) = name {
            self.report("tag", id, name);
        }
        Ok(id)
    }
}
