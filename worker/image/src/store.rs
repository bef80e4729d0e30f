//! The image store of a node. Each operation succeeds or changes nothing.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use events::Journal;
use oci::{Digest, ImageId};
use parking_lot::MutexGuard;
use tokio::sync::watch;
use types::docker_names::TASK_LABEL_PREFIX;
use types::image::Reference;
use types::image_tag::TagOrigin;
use types::{Event, EventKind, Timestamp};

use crate::Error;
use crate::config::{ConfigDocument, History, ImageConfig, RootFs};
use crate::database::{Database, Removed};
use crate::details::{ImageDetails, ImageSummary, LayerDigests, Origin};
use crate::exact_archive::{self, ArchivedImages};
use crate::layout::NewImage;
use crate::load::Sender;
use crate::options::Options;
use crate::progress::Progress;
use crate::spool::Spool;
use crate::staging::{FILES_DIR, StagedLayer};
use crate::store_dir::{StoreDir, StoreState};

/// Name of an imported archive in error messages.
const IMPORTED: &str = "the root file system archive";

/// A handle to the image store. Clones share it.
#[derive(Clone)]
pub struct ImageStore {
    pub(crate) dir: Arc<StoreDir>,
    pub(crate) options: Arc<Options>,
    events: Journal,
}

/// An image in a loaded archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    pub id: ImageId,
    /// New names of the image. Empty if the archive has no names.
    pub names: Vec<Reference>,
}

/// Properties of an imported image.
#[derive(Clone, Debug, Default)]
pub struct ImportChanges {
    /// Defaults of its containers; see also [`ImageConfig::apply`].
    pub config: ImageConfig,
    /// Time of the import. It is part of the image ID, as in Docker.
    pub created: Timestamp,
    /// Comment in the image history.
    pub message: String,
}

impl ImageStore {
    /// Opens the store in `dir` and removes files of interrupted operations. Creates the store if
    /// necessary.
    ///
    /// # Errors
    /// If another process uses the store, `dir` contains other files, a newer release has written
    /// it, or the file system returns an error.
    pub fn open(dir: &Path, options: Options) -> Result<Self, Error> {
        Ok(Self {
            dir: Arc::new(StoreDir::open(dir)?),
            options: Arc::new(options),
            events: Journal::default(),
        })
    }

    #[must_use]
    pub fn with_events(mut self, events: Journal) -> Self {
        self.events = events;
        self
    }

    /// Reports an event of an image, with its labels if they can still be read. Locks the store, so
    /// the caller must not hold that lock.
    pub fn report(&self, action: &str, id: impl ToString, name: impl ToString) {
        let id = id.to_string();
        let name = name.to_string();
        let config = self.resolve(&id).and_then(|image| self.config(&image));
        let mut attributes = config.map(|config| config.labels).unwrap_or_default();
        // An event with task labels counts as an event of a task, which more users may read than
        // one of an image. The author of an image must not be able to cause that.
        attributes.retain(|label, _| !label.starts_with(TASK_LABEL_PREFIX));
        let event = Event::local(Timestamp::now(), EventKind::Image, action, id);
        self.events.report(Event { attributes, ..event }.with("name", name));
    }

    /// Reports an event in which the ID also serves as the name of the image.
    pub(crate) fn report_by_id(&self, action: &str, id: ImageId) {
        self.report(action, id, id);
    }

    /// Writes the `database` after a removal, and reports it. Returns the number of freed bytes.
    fn apply_removal(
        &self,
        state: MutexGuard<'_, StoreState>,
        database: Database,
        removed: &Removed,
    ) -> Result<u64, Error> {
        // Only the old database still has the removed names, and thus their IDs.
        let old_database = state.database.clone();
        let freed_bytes = self.dir.write_and_prune(state, database)?;
        for name in &removed.untagged {
            let found = old_database.find(&name.canonical());
            let id = found.map_or_else(|_| String::new(), |found| found.id().to_string());
            self.report("untag", id, name);
        }
        for id in &removed.deleted {
            self.report_by_id("delete", *id);
        }
        Ok(freed_bytes)
    }

    /// Loads all images of an archive: an OCI image layout, or the output of `docker save` or
    /// [`ImageStore::save_exact`], uncompressed or compressed with gzip, zstd, xz or bzip2.
    ///
    /// # Errors
    /// If the archive is damaged or malicious, contains no image for this platform, or the file
    /// system returns an error. The store is unchanged then.
    pub fn load(
        &self,
        reader: impl Read,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Vec<Loaded>, Error> {
        let limits = &self.options.limits;
        let staging = self.dir.staging()?;
        let spool = Spool::receive(reader, &staging, limits, progress)?;
        let ArchivedImages { images, signatures } =
            exact_archive::read_images(&spool, &self.options, progress)?;
        let (staged, _pins) = self.stage_layers(&staging, &images, Sender::Operator, progress)?;
        let new_images: Vec<NewImage> = images.into_iter().map(|entry| entry.image).collect();
        let as_loaded = |image: &NewImage| Loaded { id: image.id, names: image.names.clone() };
        let archive_entries: Vec<Loaded> = new_images.iter().map(as_loaded).collect();
        self.dir.add_staged(staged, new_images)?;
        for (id, of_image) in signatures {
            self.merge_signatures(&id, of_image)?;
        }
        let loaded = merge_loaded(&self.dir.state().database, archive_entries);
        for image in &loaded {
            let name =
                image.names.first().map_or_else(|| image.id.to_string(), ToString::to_string);
            self.report("load", image.id, name);
        }
        Ok(loaded)
    }

    /// Creates an image with one layer from a root file system archive, uncompressed or compressed
    /// with gzip, zstd, xz or bzip2.
    ///
    /// # Errors
    /// If `name` contains a digest, the archive is damaged or malicious, or the file system
    /// returns an error. The store is unchanged then.
    pub fn import(
        &self,
        reader: impl Read,
        name: Option<Reference>,
        changes: ImportChanges,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<ImageId, Error> {
        let name = name.map(checked_tag).transpose()?;
        let staging = self.dir.staging()?;
        let limits = &self.options.limits;
        let layer = staging.unpack_new(reader, IMPORTED, limits, progress)?;
        let document = imported_config(&layer, changes, &self.options);
        let names = name.iter().cloned().collect();
        let image = NewImage { names, ..NewImage::from_document(document) };
        let id = image.id;
        self.dir.add_staged(vec![layer], vec![image])?;
        if let Some(name) = name {
            self.report("tag", id, name);
        }
        self.report_by_id("import", id);
        Ok(id)
    }

    /// Returns a receiver that is notified when images, their names or their signatures change.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.dir.changed.subscribe()
    }

    pub fn count(&self) -> usize {
        self.dir.state().database.images.len()
    }

    /// All images, starting with the newest.
    pub fn list(&self) -> Vec<ImageSummary> {
        let state = self.dir.state();
        let database = &state.database;
        let mut images: Vec<ImageSummary> = database
            .images
            .iter()
            .map(|(&id, image)| (id, image, database.names_of(id)))
            .map(|(id, image, names)| ImageSummary {
                id,
                tags: Database::origins(image, &names),
                names,
                visibility: image.visibility,
                digests: image.digests.clone(),
                repo_digests: image.repo_digests().cloned().collect(),
                signatures: image.signatures.len(),
                volumes: image.volumes.clone(),
                data_variables: image.data_variables.clone(),
                created: image.created,
                size_bytes: database.bytes_of(image),
            })
            .collect();
        images.sort_by_key(|image| std::cmp::Reverse(image.created));
        images
    }

    pub fn inspect(&self, name_or_id: &str) -> Result<ImageDetails, Error> {
        let state = self.dir.state();
        let database = &state.database;
        let id = database.find(name_or_id)?.id();
        let names = database.names_of(id);
        let image = &database.images[&id];
        let digests = image.repo_digests().cloned().collect();
        let size_bytes = database.bytes_of(image);
        let layers = image.layers.clone();
        drop(state);
        let document = self.dir.read_config(id)?;
        Ok(ImageDetails {
            id,
            names,
            digests,
            created: document.created_at(),
            author: document.author,
            config: document.config,
            architecture: document.architecture,
            variant: document.variant,
            os: document.os,
            size_bytes,
            layers: LayerDigests { kind: "layers".to_owned(), layers },
        })
    }

    /// The parent of an image, and when it was last tagged. An unknown image has the default.
    pub fn origin(&self, id: ImageId) -> Origin {
        let state = self.dir.state();
        let image = state.database.images.get(&id);
        image.map_or_else(Origin::default, |image| Origin {
            parent: image.parent,
            tagged_at: image.tagged_at.unwrap_or_default(),
        })
    }

    /// The IDs and names of an image's parent, of the parent's parent, and so on.
    pub fn ancestors(&self, id: ImageId) -> Vec<String> {
        let state = self.dir.state();
        let database = &state.database;
        let parent = |id: &ImageId| database.images.get(id)?.parent;
        let mut ids_and_names = vec![];
        // `take` ends a cycle of parents in a damaged database.
        for id in std::iter::successors(parent(&id), parent).take(database.images.len()) {
            ids_and_names.push(id.to_string());
            ids_and_names.extend(database.names_of(id).iter().map(Reference::to_string));
        }
        ids_and_names
    }

    /// Finds an image by name (`web`, `web:1`, `web@sha256:…`), ID or prefix of an ID.
    pub fn resolve(&self, name_or_id: &str) -> Result<ImageId, Error> {
        self.dir.state().database.find(name_or_id).map(|found| found.id())
    }

    /// Finds an image by reference. With a digest, the name under which the image was loaded does
    /// not matter.
    pub fn find(&self, reference: &Reference) -> Option<ImageId> {
        self.dir.state().database.find_reference(reference).map(|found| found.id())
    }

    /// The directories for overlayfs, starting with the top layer. There is at least one.
    ///
    /// Duplicate layers are listed once, as overlayfs requires. Before Linux 6.5, all paths of a
    /// mount must fit in one page, or in 255 bytes with `fsconfig`, so callers should open the
    /// directories and mount short paths such as `/proc/self/fd/7`.
    ///
    /// # Errors
    /// If the image does not exist or one of its layers is missing on disk.
    pub fn layers(&self, id: &ImageId) -> Result<Vec<PathBuf>, Error> {
        let state = self.dir.state();
        let unknown = || Error::UnknownImage { name: id.to_string() };
        let image = state.database.images.get(id).ok_or_else(unknown)?;
        let mut directories = Vec::new();
        for &layer in image.layers.iter().rev() {
            let path = self.dir.layer(layer).join(FILES_DIR);
            if directories.contains(&path) {
                continue;
            }
            let record = match state.database.layers.get(&layer) {
                Some(record) if path.is_dir() => record,
                _ => return Err(Error::LayerMissing { image: *id, layer }),
            };
            directories.push(path);
            // An opaque layer hides all layers below it.
            if record.is_opaque {
                break;
            }
        }
        if directories.is_empty() {
            directories.push(self.dir.empty_layer());
        }
        Ok(directories)
    }

    pub fn config(&self, id: &ImageId) -> Result<ImageConfig, Error> {
        if !self.dir.state().database.images.contains_key(id) {
            return Err(Error::UnknownImage { name: id.to_string() });
        }
        Ok(self.dir.read_config(*id)?.config)
    }

    /// Adds a name to an image. An image that had this name before loses it.
    ///
    /// # Errors
    /// See [`ImageStore::resolve`]. Also if `name` contains a digest, or the file system returns an
    /// error.
    pub fn tag(&self, name_or_id: &str, name: Reference) -> Result<(), Error> {
        self.tag_as(name_or_id, name, TagOrigin::Local)
    }

    pub(crate) fn tag_as(
        &self,
        name_or_id: &str,
        name: Reference,
        origin: TagOrigin,
    ) -> Result<(), Error> {
        let name = checked_tag(name)?;
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        let id = database.find(name_or_id)?.id();
        database.tag(id, name.clone(), origin);
        self.touch(&id);
        self.dir.publish(&mut state, database)?;
        drop(state);
        self.report("tag", id, name);
        Ok(())
    }

    /// Records that an image was uploaded to the repository of `name`, where it has this digest.
    pub fn record_push(&self, id: ImageId, name: &Reference, digest: Digest) -> Result<(), Error> {
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        database.add_repo_digest(id, name, digest);
        self.dir.write_silently(&mut state, database)
    }

    /// Removes a name, or with `REPOSITORY@DIGEST` the names in this repository. Removes the image
    /// with its last reference or if it was given by ID, and layers that no other image uses.
    ///
    /// `in_use` returns whether a container uses an image. It is called while the store is locked
    /// and must not use the store. `force` removes an image with all its names, and the last name
    /// of an image in use, whose layers remain.
    ///
    /// # Errors
    /// See [`ImageStore::resolve`]. Also if the image is in use or, when given by ID, has several
    /// names, or the file system returns an error.
    pub fn remove(
        &self,
        name_or_id: &str,
        force: bool,
        in_use: &dyn Fn(&ImageId) -> bool,
    ) -> Result<Removed, Error> {
        let state = self.dir.state();
        let mut database = state.database.clone();
        let removed = database.remove(name_or_id, force, in_use)?;
        self.apply_removal(state, database, &removed)?;
        Ok(removed)
    }

    /// Removes unused images without a name or, with `all`, every unused image. Returns them and
    /// the number of bytes that became free.
    ///
    /// `in_use` is called as in [`ImageStore::remove`].
    pub fn prune(
        &self,
        all: bool,
        in_use: &dyn Fn(&ImageId) -> bool,
    ) -> Result<(Removed, u64), Error> {
        let state = self.dir.state();
        let mut database = state.database.clone();
        let mut removed = Removed::default();
        let ids: Vec<ImageId> = database.images.keys().copied().collect();
        for id in ids {
            if (all || database.names_of(id).is_empty()) && !in_use(&id) {
                let force = true;
                let mut removed_now = database.remove(&id.to_string(), force, in_use)?;
                removed.untagged.append(&mut removed_now.untagged);
                removed.deleted.append(&mut removed_now.deleted);
            }
        }
        let reclaimed_bytes = self.apply_removal(state, database, &removed)?;
        Ok((removed, reclaimed_bytes))
    }

    /// Names of the images with a layer whose archive, as registries store it, has this digest.
    pub fn names_with_layer(&self, archive: Digest) -> Vec<Reference> {
        let state = self.dir.state();
        let database = &state.database;
        let is_archive = |layer: &Digest| {
            let stored = database.layers.get(layer).and_then(|record| record.archive);
            stored.is_some_and(|stored| stored.digest == archive)
        };
        let has_layer = |id: &ImageId| {
            database.images.get(id).is_some_and(|image| image.layers.iter().any(is_archive))
        };
        let names = database.names.iter().filter(|(_, id)| has_layer(id));
        names.map(|(name, _)| name.clone()).collect()
    }

    /// Disk space in bytes: of the layers of all images, and of the layers that only unused images
    /// have. Layers without an image are counted by [`Self::pinned_bytes`].
    pub fn disk_usage(&self, in_use: &dyn Fn(&ImageId) -> bool) -> (u64, u64) {
        let state = self.dir.state();
        let used_images = state.database.images.iter().filter(|(id, _)| in_use(id));
        let used: BTreeSet<&Digest> = used_images.flat_map(|(_, image)| &image.layers).collect();
        let mut total = 0;
        let mut reclaimable = 0;
        let of_images: BTreeSet<&Digest> =
            state.database.images.values().flat_map(|image| &image.layers).collect();
        let layers = state.database.layers.iter();
        for (layer, record) in layers.filter(|(layer, _)| of_images.contains(layer)) {
            total += record.disk_bytes();
            if !used.contains(layer) {
                reclaimable += record.disk_bytes();
            }
        }
        (total, reclaimable)
    }
}

/// Checks that `name` can be given to an image, and adds the default tag if it has none.
pub(crate) fn checked_tag(name: Reference) -> Result<Reference, Error> {
    if name.digest().is_some() {
        return Err(Error::DigestInName { name });
    }
    // `sha256:TAG` could be mistaken for an image ID.
    if name.familiar_name() == "sha256" {
        return Err(Error::AmbiguousName { name });
    }
    Ok(name.with_default_tag())
}

/// Returns each loaded image once, without the names that a later image of the archive took over.
fn merge_loaded(database: &Database, images: Vec<Loaded>) -> Vec<Loaded> {
    let mut loaded: Vec<Loaded> = Vec::new();
    for Loaded { id, mut names } in images {
        names.retain(|name| database.names.get(name) == Some(&id));
        match loaded.iter_mut().find(|other| other.id == id) {
            Some(same) => {
                names.retain(|name| !same.names.contains(name));
                same.names.append(&mut names);
            }
            None => loaded.push(Loaded { id, names }),
        }
    }
    loaded
}

fn imported_config(
    layer: &StagedLayer,
    changes: ImportChanges,
    options: &Options,
) -> ConfigDocument {
    let created = Some(changes.created.to_string());
    ConfigDocument {
        created: created.clone(),
        author: String::new(),
        architecture: options.platform.architecture.clone(),
        variant: options.platform.variant.clone(),
        os: options.platform.os.clone(),
        config: changes.config,
        rootfs: RootFs { kind: "layers".to_owned(), diff_ids: vec![layer.digest] },
        history: vec![History { created, comment: changes.message, ..History::default() }],
    }
}
