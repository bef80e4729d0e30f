//! The directory of the store. Adds and removes layers and documents (configurations, manifests and
//! indexes) consistently with the database. The file of a document is called a blob.

mod damage;

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use files::{RemoveOnDrop, remove_tree};
use oci::manifest::{self, Descriptor, Manifest};
use oci::{Digest, ImageId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use types::image_tag::TagOrigin;
use types::volume_layout::data_variables;

use self::damage::read_database;
use crate::Error;
use crate::config::ConfigDocument;
use crate::database::Database;
use crate::layout::NewImage;
use crate::partial;
use crate::receiving::Receiving;
use crate::record::{ImageRecord, LayerRecord};
use crate::room::Room;
use crate::spool;
use crate::staging::{StagedLayer, Staging, create_directory};

/// The locked directory of a store, with its database and the transfers in progress.
pub(crate) struct StoreDir {
    dir: PathBuf,
    state: Mutex<StoreState>,
    pub(crate) syncing: Mutex<()>,
    pub(crate) receiving: Receiving,
    pub(crate) room: Room,
    /// Notified of changes of the database.
    pub(crate) changed: watch::Sender<()>,
    /// Keeps the directory locked.
    _lock: File,
}

#[derive(Default)]
pub(crate) struct StoreState {
    pub(crate) database: Database,
    /// Number of running operations that protect each layer from removal.
    pub(crate) pins: HashMap<Digest, usize>,
    /// The layers that were added after the latest sync began, which may have missed their files.
    pub(crate) added_during_sync: Vec<Digest>,
}

/// An empty directory, which overlayfs mounts for an image without layers.
const EMPTY: &str = "empty";
const LAYERS: &str = "layers";
const BLOBS: &str = "blobs";
pub(crate) const DAMAGED: &str = "damaged";
const PARTIAL: &str = "partial";
/// Operations in progress.
const TMP: &str = "tmp";
/// Locked by the process that uses the store. Also identifies the directory as a store.
const LOCK: &str = "images.lock";

impl StoreDir {
    /// Locks the directory and removes files of interrupted operations.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        let lock = lock_directory(dir)?;
        let mut database = read_database(dir)?;
        create_subdirectories(dir)?;
        if database.remove_lost_in_power_failure() {
            database.write(dir)?;
        }
        let store = Self {
            dir: dir.to_owned(),
            state: Mutex::new(StoreState { database, ..StoreState::default() }),
            syncing: Mutex::default(),
            receiving: Receiving::default(),
            room: Room::default(),
            changed: watch::Sender::default(),
            _lock: lock,
        };
        store.read_configurations()?;
        store.sweep()?;
        Ok(store)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn lock_file(&self) -> PathBuf {
        self.dir.join(LOCK)
    }

    /// A new temporary directory for the layers of one operation.
    pub(crate) fn staging(&self) -> Result<Staging, Error> {
        Staging::new(&self.tmp(), self.room.clone())
    }

    pub(crate) fn empty_layer(&self) -> PathBuf {
        self.dir.join(EMPTY)
    }

    pub(crate) fn tmp(&self) -> PathBuf {
        self.dir.join(TMP)
    }

    /// The list of images that the managers want on this node.
    pub(crate) fn kept_file(&self) -> PathBuf {
        self.dir.join("kept")
    }

    /// The directory for complete layers of unfinished pulls.
    pub(crate) fn partial(&self) -> PathBuf {
        self.dir.join(PARTIAL)
    }

    pub(crate) fn layer(&self, digest: Digest) -> PathBuf {
        self.dir.join(LAYERS).join(digest.hex())
    }

    pub(crate) fn blob(&self, digest: Digest) -> PathBuf {
        self.dir.join(BLOBS).join(digest.hex())
    }

    pub(crate) fn read_blob(&self, digest: Digest) -> Result<Vec<u8>, Error> {
        let path = self.blob(digest);
        std::fs::read(&path).map_err(Error::failed_to("read", &path))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock()
    }

    pub(crate) fn read_config(&self, id: ImageId) -> Result<ConfigDocument, Error> {
        spool::parse_json(&self.read_blob(id.0)?, &format!("the configuration {id}"))
    }

    /// Writes a new database to disk, and notifies the watchers of the store.
    pub(crate) fn publish(&self, state: &mut StoreState, database: Database) -> Result<(), Error> {
        self.write_silently(state, database)?;
        self.changed.send_replace(());
        Ok(())
    }

    pub(crate) fn write_silently(&self, state: &mut StoreState, db: Database) -> Result<(), Error> {
        db.write(&self.dir)?;
        state.database = db;
        Ok(())
    }

    /// Moves layers from their temporary directories into the store and adds the images, or changes
    /// nothing.
    pub(crate) fn add_staged(
        &self,
        layers: Vec<StagedLayer>,
        mut images: Vec<NewImage>,
    ) -> Result<(), Error> {
        let mut state = self.state();
        let mut database = state.database.clone();
        for layer in &layers {
            // A layer that the store has already keeps its directory, so it must also keep its
            // record, which describes the archive in that directory.
            let is_stored =
                self.layer(layer.digest).is_dir() && database.layers.contains_key(&layer.digest);
            if !is_stored {
                database.layers.insert(layer.digest, layer.record);
            }
        }
        // Until these layers are flushed to disk, a power failure removes their images.
        database.unsynced.add(layers.iter().map(|layer| layer.digest));
        state.added_during_sync.extend(layers.iter().map(|layer| layer.digest));
        for image in &mut images {
            add_image(&mut database, image);
        }
        let mut placed = Vec::new();
        let result = self
            .place(&layers, &images, &mut placed)
            .and_then(|()| self.publish(&mut state, database));
        if result.is_err() {
            // The database does not list the files that were placed, so they are removed again.
            let removed = self.move_to_trash(placed.into_iter());
            drop(state);
            empty_trash(removed);
        } else {
            images.iter().for_each(|image| self.touch(image.id));
        }
        result
    }

    /// Moves layers and documents to their final paths. Adds new ones to `placed`.
    fn place(
        &self,
        layers: &[StagedLayer],
        images: &[NewImage],
        placed: &mut Vec<PathBuf>,
    ) -> Result<(), Error> {
        for layer in layers {
            let path = self.layer(layer.digest);
            // Another operation may have added the layer in the meantime.
            if path.is_dir() {
                continue;
            }
            std::fs::rename(&layer.path, &path).map_err(Error::failed_to("create", &path))?;
            placed.push(path);
        }
        let documents =
            images.iter().flat_map(|image| image.manifests.iter().chain([&image.config]));
        for document in documents {
            let path = self.blob(Digest::of(document));
            if !path.is_file() {
                // The path is added first, because the file can exist after a failed write.
                placed.push(path.clone());
            }
            // This also repairs a damaged file.
            if !std::fs::read(&path).is_ok_and(|stored| stored == *document) {
                files::replace(&path, document).map_err(Error::failed_to("write", &path))?;
            }
        }
        Ok(())
    }

    /// Replaces the database, and deletes layers and documents that it no longer needs. Returns the
    /// size of the deleted layers.
    pub(crate) fn write_and_prune(
        &self,
        mut state: MutexGuard<'_, StoreState>,
        mut database: Database,
    ) -> Result<u64, Error> {
        let unused_layers = database.take_unreferenced(|layer| state.pins.contains_key(layer));
        let unused_documents = &state.database.documents() - &database.documents();
        if unused_layers.is_empty() && unused_documents.is_empty() && database == state.database {
            return Ok(0);
        }
        let records = unused_layers.iter().filter_map(|layer| state.database.layers.get(layer));
        let bytes = records.map(LayerRecord::disk_bytes).sum();
        self.publish(&mut state, database)?;
        let layer_paths = unused_layers.into_iter().map(|layer| self.layer(layer));
        let document_paths = unused_documents.into_iter().map(|digest| self.blob(digest));
        let removed = self.move_to_trash(layer_paths.chain(document_paths));
        drop(state);
        empty_trash(removed);
        Ok(bytes)
    }

    /// Renames `paths` into a new directory in `tmp/`, which is fast enough to do under the lock.
    /// The caller passes the result to [`empty_trash`] after it has released the lock.
    pub(crate) fn move_to_trash(
        &self,
        paths: impl Iterator<Item = PathBuf>,
    ) -> Option<RemoveOnDrop> {
        let mut paths = paths.filter(|path| path.exists()).peekable();
        // Without an existing path, no directory is needed.
        paths.peek()?;
        let trash = match tempfile::Builder::new().prefix("gone-").tempdir_in(self.tmp()) {
            Ok(trash) => RemoveOnDrop::new(trash.keep()),
            Err(error) => {
                tracing::warn!(%error, "failed to delete layers, retrying at next start");
                return None;
            }
        };
        for (index, path) in paths.enumerate() {
            let target = trash.path().join(index.to_string());
            if let Err(error) = std::fs::rename(&path, target) {
                tracing::warn!(path = %path.display(), %error, "failed to delete layer");
            }
        }
        Some(trash)
    }

    /// Removes files of interrupted operations. Files that cannot be removed are reported, so
    /// that the daemon starts anyway.
    fn sweep(&self) -> Result<(), Error> {
        let state = self.state();
        let database = &state.database;
        let documents = database.documents();
        partial::sweep(&self.partial());
        self.sweep_directory(TMP, |_digest| false)?;
        self.sweep_directory(LAYERS, |digest| database.layers.contains_key(&digest))?;
        self.sweep_directory(BLOBS, |digest| documents.contains(&digest))
    }

    /// Removes all entries of a subdirectory, except those named after a digest that is needed.
    fn sweep_directory(&self, name: &str, is_needed: impl Fn(Digest) -> bool) -> Result<(), Error> {
        let dir = self.dir.join(name);
        for entry in std::fs::read_dir(&dir).map_err(Error::failed_to("read", &dir))? {
            let path = entry.map_err(Error::failed_to("read", &dir))?.path();
            let file_name = path.file_name().and_then(|file_name| file_name.to_str());
            if file_name.and_then(Digest::from_hex).is_some_and(&is_needed) {
                continue;
            }
            match remove_tree(&path) {
                Ok(()) => {
                    tracing::info!(path = %path.display(), "removed file of interrupted operation");
                }
                Err(error) => self.quarantine(&path, &error)?,
            }
        }
        Ok(())
    }

    /// Logs a path that cannot be removed, and moves it to `tmp/`, where no layer is looked for.
    fn quarantine(&self, path: &Path, error: &std::io::Error) -> Result<(), Error> {
        let tmp = self.tmp();
        let target = if path.starts_with(&tmp) {
            path.to_owned()
        } else {
            let mut names = (0_u32..).map(|number| tmp.join(format!("unremovable-{number}")));
            let unused = names.find(|name| !name.exists()).expect("the names are endless");
            std::fs::rename(path, &unused).map_err(Error::failed_to("move", path))?;
            unused
        };
        tracing::error!(
            path = %target.display(),
            %error,
            "failed to remove files of the image store: remove them manually"
        );
        Ok(())
    }
}

/// Protects layers from removal while a load, pull or build uses them.
pub(crate) struct Pins {
    dir: Arc<StoreDir>,
    layers: Vec<Digest>,
}

impl Pins {
    pub(crate) fn new(dir: Arc<StoreDir>) -> Self {
        Self { dir, layers: Vec::new() }
    }

    /// Protects a layer. Returns false if the layer does not exist.
    pub(crate) fn pin(&mut self, layer: Digest) -> bool {
        let mut state = self.dir.state();
        let exists = state.database.layers.contains_key(&layer) && self.dir.layer(layer).is_dir();
        if exists {
            *state.pins.entry(layer).or_default() += 1;
            self.layers.push(layer);
        }
        exists
    }

    /// Like [`Self::pin`], but does nothing for a layer that these pins already protect.
    pub(crate) fn pin_once(&mut self, layer: Digest) -> bool {
        self.layers.contains(&layer) || self.pin(layer)
    }

    pub(crate) fn pin_in_advance(&mut self, layer: Digest) {
        *self.dir.state().pins.entry(layer).or_default() += 1;
        self.layers.push(layer);
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        let mut state = self.dir.state();
        for layer in &self.layers {
            if let Some(pins) = state.pins.get_mut(layer) {
                *pins -= 1;
                if *pins == 0 {
                    state.pins.remove(layer);
                }
            }
        }
        // If the images of these layers were removed while they were pinned, the layers are unused
        // now, and must be deleted here.
        let database = state.database.clone();
        if let Err(error) = self.dir.write_and_prune(state, database) {
            tracing::warn!(%error, "failed to delete unused layers, retrying at next image removal");
        }
    }
}

/// Locks the directory until the file is closed.
///
/// Opening a store deletes unlisted files. A directory that is not a store is therefore rejected,
/// so that a wrong setting never deletes other files.
fn lock_directory(dir: &Path) -> Result<File, Error> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(Error::failed_to("create the directory", dir))?;
    let path = dir.join(LOCK);
    let is_store = path.symlink_metadata().is_ok_and(|lock| lock.is_file());
    let mut entries = std::fs::read_dir(dir).map_err(Error::failed_to("read", dir))?;
    if !is_store && entries.next().is_some() {
        return Err(Error::NotAStore { dir: dir.to_owned() });
    }
    let file = files::lock(&path)
        .map_err(Error::failed_to("lock", &path))?
        .ok_or_else(|| Error::Locked { dir: dir.to_owned() })?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700))
        .map_err(Error::failed_to("set the mode of", dir))?;
    Ok(file)
}

/// Adds an image to the database, which must already have its layers.
fn add_image(database: &mut Database, image: &mut NewImage) {
    if image.manifests.is_empty() {
        image.manifests.extend(generate_manifest(image, database));
    }
    let digests = image.manifests.iter().map(|bytes| Digest::of(bytes));
    let record = ImageRecord {
        created: image.document.created_at(),
        volumes: image.document.config.volumes.clone(),
        data_variables: data_variables(&image.document.config.env),
        layers: image.diff_ids().to_vec(),
        digests: digests.collect(),
        repo_digests: Some(vec![]),
        parent: image.parent,
        visibility: image.visibility,
        ..ImageRecord::default()
    };
    // An image is pulled by the digest of its outermost index, or else of its manifest.
    let outermost = record.digests.first().copied();
    database.add(image.id, record);
    let origin = match &image.pulled_as {
        None => TagOrigin::Local,
        Some(name) if name.digest().is_none() => TagOrigin::Pulled,
        Some(_) => TagOrigin::Resolved,
    };
    for name in &image.names {
        database.tag(image.id, name.clone(), origin);
    }
    if let (Some(name), Some(digest)) = (&image.pulled_as, outermost) {
        database.add_repo_digest(image.id, name, digest);
    }
}

/// Creates the manifest of an image that was loaded without one. Returns `None` if a layer was
/// stored without its archive.
fn generate_manifest(image: &NewImage, database: &Database) -> Option<Vec<u8>> {
    let layers = image.diff_ids().iter().map(|layer| {
        let archive = database.layers.get(layer)?.archive?;
        Some(archive.descriptor())
    });
    let config = Descriptor::new(manifest::OCI_CONFIG, image.id.0, image.config.len() as u64);
    Some(manifest_of(config, layers.collect::<Option<_>>()?))
}

/// The manifest of an image with this configuration and these archives.
pub(crate) fn new_manifest(config: Descriptor, layers: Vec<Descriptor>) -> Manifest {
    Manifest { schema_version: 2, media_type: manifest::OCI_MANIFEST.to_owned(), config, layers }
}

/// Like [`new_manifest`], as JSON.
pub(crate) fn manifest_of(config: Descriptor, layers: Vec<Descriptor>) -> Vec<u8> {
    serde_json::to_vec(&new_manifest(config, layers)).expect("texts and numbers become JSON")
}

fn create_subdirectories(dir: &Path) -> Result<(), Error> {
    for name in [TMP, LAYERS, BLOBS, PARTIAL, EMPTY] {
        let path = dir.join(name);
        if !path.is_dir() {
            create_directory(&path)?;
        }
    }
    // Containers see this directory as their root.
    let empty = dir.join(EMPTY);
    std::fs::set_permissions(&empty, std::fs::Permissions::from_mode(0o755))
        .map_err(Error::failed_to("set the mode of", &empty))
}

/// Deletes files that [`StoreDir::move_to_trash`] moved. This is slow and needs no lock.
pub(crate) fn empty_trash(removed: Option<RemoveOnDrop>) {
    if let Some(Err(error)) = removed.map(RemoveOnDrop::close) {
        tracing::warn!(%error, "failed to delete layer, retrying at next start");
    }
}
