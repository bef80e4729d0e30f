//! Receives an image from a registry or another node. The caller does all network I/O.
//!
//! Each layer is verified, stored and unpacked while it arrives. Complete layers wait in `partial/`
//! until the image is complete. They survive an interrupted pull, so that the next pull continues.
//! For an image with the layers A, B and C, of which the store has A:
//!
//! ```text
//! ImageStore::pull   checks the manifests and the configuration
//! Pull::missing      returns B and C, and pins A (protects it from removal)
//! Pull::receive      for B and for C: unpacks the layer in tmp/, then moves it to partial/
//! Pull::finish       moves B and C to layers/, and adds the image to the database
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use oci::manifest::{Descriptor, Document, Manifest};
use oci::{Digest, ImageId};
use parking_lot::Mutex;
use types::image::Reference;
use types::image_tag::Visibility;

use crate::documents::{Documents, NO_MEDIA_TYPE, verified_manifest};
use crate::layout::{self, NewImage};
use crate::progress::Progress;
use crate::receiving::{LayerReader, Outcome};
use crate::staging::{ARCHIVE_FILE, FILES_DIR, Staging};
use crate::store_dir::Pins;
use crate::{Error, ImageStore, partial};

/// A layer that the node does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingLayer {
    /// Digest of the uncompressed archive.
    pub diff_id: Digest,
    /// The manifest's entry for the archive in the registry.
    pub descriptor: Descriptor,
}

/// The sender of a layer, which determines how the layer is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerSource {
    /// A registry must send the archive that the manifest lists.
    Registry,
    /// Another node can have the same layer in another archive. Only the digest of the
    /// uncompressed archive must match.
    Node,
}

/// An image that is being received.
pub struct Pull {
    store: ImageStore,
    /// The temporary directory in which layers are unpacked.
    staging: Staging,
    documents: Arc<Documents>,
    image: NewImage,
    manifest: Manifest,
    /// Protects the layers that the store already has from removal.
    pins: Mutex<Pins>,
    received: Mutex<Vec<Digest>>,
}

impl ImageStore {
    /// Starts to receive an image. With a name, the image gets this name when it is complete.
    ///
    /// # Errors
    /// If the documents are invalid or do not belong together, or the image is for another
    /// platform.
    pub fn pull(&self, documents: Documents, name: Option<&Reference>) -> Result<Pull, Error> {
        let manifest = verified_manifest(&documents)?;
        let mut image = layout::image_of_manifest(
            &manifest,
            "the manifest",
            documents.config.clone(),
            &self.options,
        )?;
        image.manifests.clone_from(&documents.manifests);
        image.pulled_as = name.cloned();
        // `REPOSITORY@DIGEST` without a tag gives the image no name, not even the default tag.
        if let Some(name) = name.filter(|name| name.tag().is_some() || name.digest().is_none()) {
            image.names = vec![name.clone().without_digest().with_default_tag()];
        }
        let documents = Arc::new(documents);
        let staging = self.dir.staging()?;
        // Only dropping a `Pull` calls `end_image`, so nothing that can fail may follow this call.
        self.dir.receiving.start_image(&documents);
        Ok(Pull {
            store: self.clone(),
            staging,
            documents,
            image,
            manifest,
            pins: Mutex::new(Pins::new(self.dir.clone())),
            received: Mutex::default(),
        })
    }

    /// Verifies a layer that is not for the store, such as a plugin's, and unpacks it to the new
    /// directory `name` in `dir`. Returns whether it hides the layers below it.
    pub fn unpack_to(
        &self,
        layer: &Descriptor,
        reader: impl Read,
        dir: &Path,
        name: &str,
    ) -> Result<bool, Error> {
        let staging = Staging::new(dir, self.room().clone())?;
        let staged = staging.receive_without_diff_id(layer, reader, &self.options.limits)?;
        let target = dir.join(name);
        std::fs::rename(staged.path.join(FILES_DIR), &target)
            .map_err(Error::failed_to("create", &target))?;
        Ok(staged.record.is_opaque)
    }

    /// The documents of the image with this manifest or index, for another node. Waits up to
    /// `timeout` if the image is neither stored nor being received.
    pub fn documents(
        &self,
        image: Digest,
        timeout: Duration,
    ) -> Result<Option<Arc<Documents>>, Error> {
        let read_stored = || {
            if !self.dir.state().database.has_manifest(image) {
                return Ok(None);
            }
            Ok(Some(Arc::new(self.stored_documents(image)?)))
        };
        self.dir.receiving.documents(image, timeout, read_stored)
    }

    /// Whether an image is being received. Until that ends, a missing layer may still arrive.
    pub fn is_receiving(&self, image: Digest) -> bool {
        self.dir.receiving.has_image(image)
    }

    /// Opens the archive of a layer for another node or a registry. Waits up to `timeout` if the
    /// layer is not there yet.
    pub fn open_layer(
        &self,
        diff_id: Digest,
        timeout: Duration,
    ) -> Result<Option<LayerReader>, Error> {
        let record = self.dir.state().database.layers.get(&diff_id).copied();
        if let Some(archive) = record.and_then(|record| record.archive) {
            // The archive of a built layer is only written when it is first needed.
            self.dir.ensure_archive(diff_id, &archive)?;
        }
        let open_stored = || {
            // If `crate::rebuild` has replaced a lost archive, other nodes request the digest
            // of the new one, but the layer is still stored under the old digest.
            let stored_id = self.dir.state().database.layer_of_archive(diff_id);
            for dir in [self.dir.layer(stored_id), self.dir.partial().join(diff_id.hex())] {
                let path = dir.join(ARCHIVE_FILE);
                match File::open(&path) {
                    Ok(file) => return Ok(Some(file)),
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    Err(error) => return Err(Error::of_file_operation("open", &path, error)),
                }
            }
            Ok(None)
        };
        self.dir.receiving.open(diff_id, timeout, open_stored)
    }

    /// Reads a manifest or index, and the documents it leads to on this platform.
    pub(crate) fn stored_documents(&self, image: Digest) -> Result<Documents, Error> {
        let mut manifests = Vec::new();
        let mut next = image;
        loop {
            let bytes = self.dir.read_blob(next)?;
            let document = Document::parse(&bytes, NO_MEDIA_TYPE, &format!("the manifest {next}"))?;
            manifests.push(bytes);
            match document {
                Document::Index(index) => next = index.best(&self.options.platform)?.digest,
                Document::Manifest(manifest) => {
                    let config = self.dir.read_blob(manifest.config.digest)?;
                    return Ok(Documents { manifests, config });
                }
            }
        }
    }
}

impl Pull {
    /// Records with the image whether its registry demands a login.
    #[must_use]
    pub fn with_visibility(mut self, visibility: Visibility) -> Self {
        self.image.visibility = visibility;
        self
    }

    /// The layers to receive. Pins the image's other layers that are in the store.
    pub fn missing(&self) -> Vec<MissingLayer> {
        let mut pins = self.pins.lock();
        let mut missing: Vec<MissingLayer> = Vec::new();
        for (&diff_id, descriptor) in self.image.diff_ids().iter().zip(&self.manifest.layers) {
            let is_stored = pins.pin_once(diff_id);
            let is_here = is_stored || partial::find(&self.store.dir.partial(), diff_id).is_some();
            if !is_here && missing.iter().all(|other| other.diff_id != diff_id) {
                missing.push(MissingLayer { diff_id, descriptor: descriptor.clone() });
            }
        }
        missing
    }

    /// Receives a layer. Several threads can receive different layers at the same time.
    pub fn receive(
        &self,
        layer: &MissingLayer,
        source: LayerSource,
        reader: impl Read,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), Error> {
        let diff_id = layer.diff_id;
        let receiving = &self.store.dir.receiving;
        let share_with_nodes = |path: &Path| Some(receiving.start_layer(diff_id, path));
        let expected_archive = (source == LayerSource::Registry).then_some(&layer.descriptor);
        let received = self.staging.receive(
            diff_id,
            expected_archive,
            reader,
            &self.store.options.limits,
            &share_with_nodes,
            progress,
        );
        let stored = received.and_then(|layer| partial::keep(&self.store.dir.partial(), &layer));
        let outcome = if stored.is_ok() { Outcome::Complete } else { Outcome::Failed };
        receiving.end_layer(diff_id, outcome);
        let layer_dir = self.staging.layer_dir(diff_id);
        if stored.is_ok() {
            self.received.lock().push(diff_id);
        } else if layer_dir.exists() {
            // A new attempt creates this directory, which would fail if it still existed.
            partial::remove(&layer_dir);
        }
        stored
    }

    pub fn finish(&self) -> Result<ImageId, Error> {
        let id = self.image.id;
        let mut staged = BTreeMap::new();
        let mut pins = self.pins.lock();
        for &layer in self.image.diff_ids() {
            let is_stored = pins.pin_once(layer);
            if !is_stored {
                let found = partial::find(&self.store.dir.partial(), layer);
                staged.insert(layer, found.ok_or(Error::LayerMissing { image: id, layer })?);
            }
        }
        drop(pins);
        self.store.dir.add_staged(staged.into_values().collect(), vec![self.image.clone()])?;
        Ok(id)
    }

    /// Removes the layers that this pull received, because the image cannot be used.
    pub fn discard(&self) {
        for layer in std::mem::take(&mut *self.received.lock()) {
            partial::remove(&self.store.dir.partial().join(layer.hex()));
        }
    }
}

impl Drop for Pull {
    fn drop(&mut self) {
        self.store.dir.receiving.end_image(&self.documents);
    }
}
