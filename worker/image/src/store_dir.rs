//! The directory of the store. Adds and removes layers and configurations consistently with the
//! database.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use files::{RemoveOnDrop, remove_tree};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::Error;
use crate::config::ConfigDocument;
use crate::database::Database;
use crate::layout::NewImage;
use crate::partial;
use crate::receiving::Receiving;
use crate::record::{ImageRecord, LayerRecord};
use crate::spool;
use crate::staging::{StagedLayer, create_directory};
use oci::manifest::{self, Descriptor, Manifest};
use oci::{Digest, ImageId};

/// The locked directory of a store, with its database and the transfers in progress.
pub(crate) struct StoreDir {
    dir: PathBuf,
    state: Mutex<StoreState>,
    pub(crate) receiving: Receiving,
    /// Notified of changes of the database.
    pub(crate) changed: watch::Sender<()>,
    /// Keeps the directory locked.
    _lock: File,
}

/// The state that the lock of a [`StoreDir`] protects.
pub(crate) struct StoreState {
    pub(crate) database: Database,
    /// Number of running operations that protect each layer from removal.
    pub(crate) pins: HashMap<Digest, usize>,
    /// Counts the calls of `add_staged`, so that a flush to disk notices layers added meanwhile.
    pub(crate) additions: u64,
}

/// An empty directory, which overlayfs mounts for an image without layers.
const EMPTY: &str = "empty";
/// Operations in progress.
const TMP: &str = "tmp";
/// Locked by the process that uses the store. Also identifies the directory as a store.
const LOCK: &str = "images.lock";

impl StoreDir {
    /// Locks the directory and removes files of interrupted operations.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        let lock = lock_directory(dir)?;
        create_subdirectories(dir)?;
        let mut database = Database::read(dir)?;
        if database.remove_lost_in_power_failure() {
            database.write(dir)?;
        }
        let store = Self {
            dir: dir.to_owned(),
            state: Mutex::new(StoreState { database, pins: HashMap::new(), additions: 0 }),
            receiving: Receiving::default(),
            changed: watch::Sender::default(),
            _lock: lock,
        };
        store.sweep()?;
        Ok(store)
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
        self.dir.join("partial")
    }

    pub(crate) fn layer(&self, digest: Digest) -> PathBuf {
        self.dir.join("layers").join(digest.hex())
    }

    /// A configuration, manifest or index.
    pub(crate) fn blob(&self, digest: Digest) -> PathBuf {
        self.dir.join("blobs").join(digest.hex())
    }

    /// Reads a configuration, manifest or index.
    pub(crate) fn read_blob(&self, digest: Digest) -> Result<Vec<u8>, Error> {
        let path = self.blob(digest);
        std::fs::read(&path).map_err(|e| Error::store("read", &path, e))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock()
    }

    pub(crate) fn read_config(&self, id: ImageId) -> Result<ConfigDocument, Error> {
        spool::parse(&self.read_blob(id.0)?, &format!("the configuration {id}"))
    }

    /// Writes a new database to disk, and notifies the watchers of the store.
    pub(crate) fn publish(&self, state: &mut StoreState, database: Database) -> Result<(), Error> {
        self.write(state, database)?;
        self.changed.send_replace(());
        Ok(())
    }

    /// Writes a new database to disk without notifying the watchers.
    pub(crate) fn write(&self, state: &mut StoreState, database: Database) -> Result<(), Error> {
        database.write(&self.dir)?;
        state.database = database;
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
            if !self.layer(layer.digest).is_dir() || !database.layers.contains_key(&layer.digest) {
                database.layers.insert(layer.digest, layer.record);
            }
        }
        // Until these layers are flushed to disk, a power failure removes their images.
        database.unsynced.add(layers.iter().map(|layer| layer.digest));
        state.additions += 1;
        for image in &mut images {
            if image.manifests.is_empty() {
                image.manifests.extend(generate_manifest(image, &database));
            }
            let digests = image.manifests.iter().map(|bytes| Digest::of(bytes));
            let record = ImageRecord {
                created: image.document.created_at(),
                layers: image.diff_ids().to_vec(),
                digests: digests.collect(),
                rebuilt_config: None,
                signatures: vec![],
                repo_digests: Some(vec![]),
                parent: image.parent,
                tagged_at: None,
            };
            // An image is pulled by the digest of its outermost index, or else of its manifest.
            let outermost = record.digests.first().copied();
            database.add(image.id, record, &image.names);
            if let (Some(name), Some(digest)) = (&image.pulled_as, outermost) {
                database.add_repo_digest(image.id, name, digest);
            }
        }
        let mut placed = Vec::new();
        let done = self
            .place(&layers, &images, &mut placed)
            .and_then(|()| self.publish(&mut state, database));
        if done.is_err() {
            let removed = self.move_to_trash(placed.into_iter());
            drop(state);
            delete(removed);
        }
        done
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
            std::fs::rename(&layer.path, &path).map_err(|e| Error::store("create", &path, e))?;
            placed.push(path);
        }
        for document in
            images.iter().flat_map(|image| image.manifests.iter().chain([&image.config]))
        {
            let path = self.blob(Digest::of(document));
            if !path.is_file() {
                placed.push(path.clone());
                files::replace(&path, document).map_err(|e| Error::store("write", &path, e))?;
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
        let layers = database.take_unreferenced(|layer| state.pins.contains_key(layer));
        let documents = &state.database.documents() - &database.documents();
        if layers.is_empty() && documents.is_empty() && database == state.database {
            return Ok(0);
        }
        let sizes = layers.iter().map(|layer| state.database.layers.get(layer));
        let bytes = sizes.flatten().map(LayerRecord::disk_bytes).sum();
        self.publish(&mut state, database)?;
        let layer_paths = layers.into_iter().map(|layer| self.layer(layer));
        let document_paths = documents.into_iter().map(|digest| self.blob(digest));
        let removed = self.move_to_trash(layer_paths.chain(document_paths));
        drop(state);
        delete(removed);
        Ok(bytes)
    }

    /// Renames `paths` into a new directory in `tmp/`, which is fast enough to do under the lock.
    /// The caller passes the result to [`delete`] after it has released the lock.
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
            let to = trash.path().join(index.to_string());
            if let Err(error) = std::fs::rename(&path, to) {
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
        let is_listed = |dir: &str, path: &Path| {
            let name = path.file_name().and_then(|name| name.to_str());
            let digest = name.and_then(Digest::from_hex);
            digest.is_some_and(|digest| match dir {
                "layers" => database.layers.contains_key(&digest),
                _blobs => documents.contains(&digest),
            })
        };
        partial::sweep(&self.partial());
        for dir in [TMP, "layers", "blobs"] {
            let dir_path = self.dir.join(dir);
            let read_error = |e| Error::store("read", &dir_path, e);
            for entry in std::fs::read_dir(&dir_path).map_err(read_error)? {
                let path = entry.map_err(read_error)?.path();
                if dir == TMP || !is_listed(dir, &path) {
                    match remove_tree(&path) {
                        Ok(()) => {
                            tracing::info!(path = %path.display(), "removed file of interrupted operation")
                        }
                        Err(error) => self.quarantine(&path, &error)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Logs a path that cannot be removed, and moves it to `tmp/`, where no layer is looked for.
    fn quarantine(&self, path: &Path, error: &std::io::Error) -> Result<(), Error> {
        let tmp = self.tmp();
        let mut to = path.to_owned();
        if !path.starts_with(&tmp) {
            let mut names = (0_u32..).map(|number| tmp.join(format!("unremovable-{number}")));
            to = names.find(|name| !name.exists()).unwrap_or(to);
            std::fs::rename(path, &to).map_err(|e| Error::store("move", path, e))?;
        }
        tracing::error!(
            path = %to.display(),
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

    pub(crate) fn contains(&self, layer: Digest) -> bool {
        self.layers.contains(&layer)
    }

    /// Protects a layer. Returns false if the layer does not exist.
    pub(crate) fn pin(&mut self, layer: Digest) -> bool {
        let mut state = self.dir.state();
        let is_here = state.database.layers.contains_key(&layer) && self.dir.layer(layer).is_dir();
        if is_here {
            *state.pins.entry(layer).or_default() += 1;
            self.layers.push(layer);
        }
        is_here
    }

    /// Protects a layer that is about to be added.
    pub(crate) fn reserve(&mut self, layer: Digest) {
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
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|e| Error::store("create the directory", dir, e))?;
    let path = dir.join(LOCK);
    let is_store = path.symlink_metadata().is_ok_and(|lock| lock.is_file());
    let mut entries = std::fs::read_dir(dir).map_err(|e| Error::store("read", dir, e))?;
    if !is_store && entries.next().is_some() {
        return Err(Error::NotAStore { dir: dir.to_owned() });
    }
    let file = files::lock(&path)
        .map_err(|e| Error::store("lock", &path, e))?
        .ok_or_else(|| Error::Locked { dir: dir.to_owned() })?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700))
        .map_err(|e| Error::store("set the mode of", dir, e))?;
    Ok(file)
}

/// Creates the manifest of an image that was loaded without one. Returns `None` if an older release
/// has stored a layer without its archive.
fn generate_manifest(image: &NewImage, database: &Database) -> Option<Vec<u8>> {
    let layers = image.diff_ids().iter().map(|layer| {
        let archive = database.layers.get(layer)?.archive?;
        Some(archive.descriptor())
    });
    let config = Descriptor::new(manifest::OCI_CONFIG, image.id.0, image.config.len() as u64);
    Some(manifest_of(config, layers.collect::<Option<_>>()?))
}

/// The manifest of an image with this configuration and these archives.
pub(crate) fn manifest_of(config: Descriptor, layers: Vec<Descriptor>) -> Vec<u8> {
    let manifest = Manifest {
        schema_version: 2,
        media_type: manifest::OCI_MANIFEST.to_owned(),
        config,
        layers,
    };
    serde_json::to_vec(&manifest).expect("texts and numbers become JSON")
}

fn create_subdirectories(dir: &Path) -> Result<(), Error> {
    use std::os::unix::fs::PermissionsExt as _;
    for part in [TMP, "layers", "blobs", "partial", EMPTY] {
        let part = dir.join(part);
        if !part.is_dir() {
            create_directory(&part)?;
        }
    }
    // Containers see this directory as their root.
    let empty = dir.join(EMPTY);
    std::fs::set_permissions(&empty, std::fs::Permissions::from_mode(0o755))
        .map_err(|e| Error::store("set the mode of", &empty, e))
}

/// Deletes files that [`StoreDir::move_to_trash`] moved. This is slow and needs no lock.
pub(crate) fn delete(removed: Option<RemoveOnDrop>) {
    if let Some(Err(error)) = removed.map(RemoveOnDrop::close) {
        tracing::warn!(%error, "failed to delete layer, retrying at next start");
    }
}
