//! The directory of all volumes, whose layout the crate's documentation shows. All functions block.
//!
//! While the files of an image are copied to a volume, from `begin_copy` to `finish_copy`, it has a
//! marker. The next copy discards an interrupted one, unless `mark_used` was called meanwhile.

mod imports;
mod moves;
mod owners;
mod project;
pub(crate) mod removed;
pub(crate) mod trash;

use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use files::{FileError, failed_to};
use types::{TaskId, Timestamp};

use crate::volume::{VERSION, Volume};
use crate::{Error, NewVolume};

const METADATA: &str = "volume.json";
const DATA: &str = "data";
/// In a volume's directory: receives directories that a later part of an import or move replaces.
const REPLACED: &str = "replaced";
/// Marker file that exists while the files of an image are copied to a volume.
const COPYING: &str = "copying";
/// Content of the marker file [`COPYING`] if a program may have written to the volume, so that an
/// interrupted copy must not be discarded. Otherwise the marker is empty.
const USED: &[u8] = b"used";
/// File with the fence, which forbids containers to use a volume while it moves between nodes.
const FENCE: &str = "moving";
/// A volume is created here, and renamed when it is complete.
const NEW: &str = ".new";
const IMPORTS: &str = ".imports";
/// Contains `TASK/NAME` for each anonymous volume, which is removed with its task.
const TASKS: &str = ".tasks";
const SHADOWS: &str = ".shadows";
const WAITING: &str = ".waiting";
/// Contains the entries of the trash. Unlike [`DISCARDED`], it is kept at a start.
const KEPT: &str = ".kept";
/// Contains what is being deleted. Despite its name, it is not the trash that users see.
const DISCARDED: &str = ".trash";

/// Makes the names in [`DISCARDED`] unique.
static DISCARD_COUNT: AtomicU64 = AtomicU64::new(0);

#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) root: PathBuf,
}

impl Directory {
    /// Opens the directory and removes the remains of interrupted operations in the background.
    pub(crate) fn open(path: &Path) -> Result<Self, FileError> {
        let directory = Self { root: path.to_owned() };
        for dir in [path, &path.join(TASKS), &path.join(DISCARDED)] {
            files::create_private_dir(dir).map_err(failed_to("create", dir))?;
        }
        directory.discard(&directory.root.join(NEW))?;
        directory.discard(&directory.root.join(IMPORTS))?;
        directory.discard_expired_files()?;
        directory.delete_discarded();
        Ok(directory)
    }

    pub(crate) fn scratch_dir(&self, name: &str) -> Result<files::RemoveOnDrop, FileError> {
        let dir = self.root.join(IMPORTS).join(format!(".scratch-{name}"));
        files::create_private_dir(&dir).map_err(failed_to("create", &dir))?;
        Ok(files::RemoveOnDrop::new(dir))
    }

    /// Directory with the files of a volume.
    pub(crate) fn data(&self, volume: &Volume) -> PathBuf {
        match volume.task {
            Some(task) => self.task_dir(task).join(&volume.name),
            None => self.root.join(&volume.name).join(DATA),
        }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    fn task_dir(&self, task: TaskId) -> PathBuf {
        self.root.join(TASKS).join(task.as_str())
    }

    pub(crate) fn read_all(&self) -> Result<Vec<Volume>, Error> {
        let mut volumes = vec![];
        for name in entry_names(&self.root)? {
            // Names with a dot are the directories of this module, such as the trash.
            if !name.starts_with('.') {
                let fence = self.read_fence(&name);
                let owners = self.read_owners(&name);
                let volume = self.read_volume(name)?;
                volumes.extend(volume.map(|volume| Volume { fence, owners, ..volume }));
            }
        }
        let tasks = self.root.join(TASKS);
        for task in entry_names(&tasks)? {
            let Ok(id) = task.parse::<TaskId>() else { continue };
            for name in entry_names(&tasks.join(&task))? {
                volumes.push(Volume { task: Some(id), ..default_volume(name) });
            }
        }
        // Volumes without readable metadata take their time of creation from their directory.
        for volume in volumes.iter_mut().filter(|volume| volume.created_at == 0) {
            // That of a task's files changes with them, and would make old data look new.
            let dir = volume.task.map_or_else(|| self.data(volume), |task| self.task_dir(task));
            let ctime = std::fs::metadata(dir).map_or(0, |data| data.ctime());
            volume.created_at = Timestamp::from_secs(u64::try_from(ctime).unwrap_or(0)).0;
        }
        Ok(volumes)
    }

    /// A volume with damaged metadata is still available if its files are here. Otherwise it is
    /// left out, but its directory still occupies the name.
    fn read_volume(&self, name: String) -> Result<Option<Volume>, Error> {
        let path = self.root.join(&name).join(METADATA);
        let content = std::fs::read(&path);
        if content.as_ref().is_ok_and(|bytes| is_newer(bytes)) {
            return Err(Error::Newer(name));
        }
        Ok(match content.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(volume) => Some(Volume { name, ..volume }),
            Err(error) => {
                tracing::error!(volume = name, %error, "failed to read the properties of a volume");
                let has_data = self.root.join(&name).join(DATA).is_dir();
                has_data.then(|| default_volume(name))
            }
        })
    }

    pub(crate) fn create(&self, volume: &Volume) -> Result<(), FileError> {
        let new = self.root.join(NEW);
        let volume_dir = self.root.join(&volume.name);
        let create = || -> io::Result<()> {
            files::create_private_dir(&new)?;
            if volume.has_directory() {
                create_data_dir(&new.join(DATA))?;
            }
            files::replace(&new.join(METADATA), &serde_json::to_vec(volume)?)?;
            owners::write(&new, &volume.owners)?;
            if let Some(fence) = &volume.fence {
                files::replace(&new.join(FENCE), &serde_json::to_vec(fence)?)?;
            }
            std::fs::rename(&new, &volume_dir)?;
            files::sync_dir(&self.root)
        };
        create().map_err(|error| {
            // An error of the cleanup is ignored, because it would hide the original one.
            drop(self.discard(&new));
            failed_to("create", &volume_dir)(error)
        })
    }

    pub(crate) fn save(&self, volume: &Volume) -> Result<(), FileError> {
        save_json(&self.root.join(&volume.name).join(METADATA), volume)
    }

    /// Deletes a volume durably. Its files are removed in the background.
    pub(crate) fn remove(&self, volume: &Volume) -> Result<(), FileError> {
        self.discard(&self.root.join(&volume.name))?;
        self.sync_root()?;
        self.delete_discarded();
        Ok(())
    }

    /// Creates an empty volume that is removed with its task. Not synced, because a task never
    /// survives a crash of the machine.
    pub(crate) fn create_for_task(&self, volume: &Volume, task: TaskId) -> Result<(), FileError> {
        let path = self.data(volume);
        let create = || -> io::Result<()> {
            files::create_private_dir(&self.task_dir(task))?;
            create_data_dir(&path)
        };
        create().map_err(failed_to("create", &path))
    }

    pub(crate) fn remove_of_task(&self, task: TaskId) -> Result<(), FileError> {
        self.discard(&self.task_dir(task))?;
        self.delete_discarded();
        Ok(())
    }

    /// Prepares a volume for the files of an image. Returns whether they must be copied.
    /// If no container uses the volume (`is_unused`), an interrupted copy is discarded first.
    pub(crate) fn begin_copy(&self, volume: &Volume, is_unused: bool) -> Result<bool, FileError> {
        let data = self.data(volume);
        let marker = self.copy_marker(volume);
        if is_unused {
            self.discard_partial_copy(volume)?;
        }
        let mut entries = std::fs::read_dir(&data).map_err(failed_to("read", &data))?;
        if entries.next().is_some() {
            return Ok(false);
        }
        let content = if is_unused { b"" } else { USED };
        files::replace(&marker, content).map_err(failed_to("write", &marker))?;
        Ok(true)
    }

    /// Empties a volume whose copy was interrupted, unless a program may have written to it.
    pub(crate) fn discard_partial_copy(&self, volume: &Volume) -> Result<(), FileError> {
        if std::fs::read(self.copy_marker(volume)).is_ok_and(|text| text != USED) {
            let data = self.data(volume);
            self.discard(&data)?;
            create_data_dir(&data).map_err(failed_to("create", &data))?;
            self.delete_discarded();
        }
        Ok(())
    }

    /// Makes copied files durable, and only then declares them complete.
    pub(crate) fn finish_copy(&self, volume: &Volume) -> Result<(), FileError> {
        let data = self.data(volume);
        let marker = self.copy_marker(volume);
        if !marker.exists() {
            return Ok(());
        }
        let sync = || -> io::Result<()> {
            sync_file_system(&data)?;
            files::remove(&marker)?;
            // After a crash, a remaining marker would discard everything that was written later.
            files::sync_dir(&self.root.join(&volume.name))
        };
        sync().map_err(failed_to("sync", &data))
    }

    /// Notes that a program may write to a volume while files are copied to it. If the copy is
    /// interrupted, its files are incomplete, but those of the program remain.
    pub(crate) fn mark_used(&self, volume: &Volume) -> Result<(), FileError> {
        let marker = self.copy_marker(volume);
        if !marker.exists() {
            return Ok(());
        }
        files::replace(&marker, USED).map_err(failed_to("write", &marker))
    }

    fn copy_marker(&self, volume: &Volume) -> PathBuf {
        self.root.join(&volume.name).join(COPYING)
    }

    /// Moves a directory to [`DISCARDED`], if it exists.
    fn discard(&self, path: &Path) -> Result<(), FileError> {
        let number = DISCARD_COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{}-{number}", Timestamp::now().0, std::process::id());
        let renamed = std::fs::rename(path, self.root.join(DISCARDED).join(name));
        files::optional(renamed).map(drop).map_err(failed_to("remove", path))
    }

    /// Deletes the discarded files in the background: there can be millions. If their directory
    /// cannot be read, the next removal tries again.
    pub(crate) fn delete_discarded(&self) {
        let directory = Self { root: self.root.clone() };
        let thread = std::thread::Builder::new().name("removal".to_owned());
        if let Err(error) = thread.spawn(move || directory.delete_discarded_now()) {
            tracing::error!(%error, "failed to start removing the files of removed volumes");
        }
    }

    /// Like [`Self::delete_discarded`], for a caller that needs the space.
    pub(crate) fn delete_discarded_now(&self) {
        let discarded = self.root.join(DISCARDED);
        for name in entry_names(&discarded).unwrap_or_default() {
            let path = discarded.join(name);
            if let Err(error) = files::remove_tree(&path) {
                let path = path.display();
                tracing::error!(%path, %error, "failed to remove the files of a removed volume");
            }
        }
    }
}

/// Size of all files in a directory, in bytes. Files that are removed in the meantime do not count.
#[must_use]
pub fn size(dir: &Path) -> u64 {
    let mut bytes = 0;
    visit(dir, |metadata| bytes += occupied_bytes(metadata));
    bytes
}

pub(crate) fn occupied_bytes(metadata: &Metadata) -> u64 {
    // The kernel counts in blocks of 512 bytes, whatever the file system uses.
    metadata.blocks() * 512
}

/// Calls `on_entry` for everything below a directory, without following links.
pub(crate) fn visit(dir: &Path, mut on_entry: impl FnMut(&Metadata)) {
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        let Ok(entries) = std::fs::read_dir(dir) else { continue };
        for entry in entries.flatten() {
            if let Ok(metadata) = entry.metadata() {
                on_entry(&metadata);
                if metadata.is_dir() {
                    dirs.push(entry.path());
                }
            }
        }
    }
}

/// Whether a newer daemon has written this metadata, in a format that this one does not know.
fn is_newer(bytes: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    struct Versioned {
        version: Option<u32>,
    }
    let stored = serde_json::from_slice::<Versioned>(bytes);
    stored.is_ok_and(|stored| stored.version.is_some_and(|version| version > VERSION))
}

pub(crate) fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(path)?)?)
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

pub(crate) fn save_json(path: &Path, value: &impl serde::Serialize) -> Result<(), FileError> {
    let save = || -> io::Result<()> { files::replace(path, &serde_json::to_vec(value)?) };
    save().map_err(failed_to("write", path))
}

/// A local volume without options and labels, whose time of creation is 0 for "not known yet".
fn default_volume(name: String) -> Volume {
    let new = NewVolume { name, ..NewVolume::default() };
    Volume { created_at: 0, ..Volume::new(new) }
}

/// Creates a directory that all users of a container can read, as Docker does.
fn create_data_dir(path: &Path) -> io::Result<()> {
    const MODE: u32 = 0o755;
    match std::fs::DirBuilder::new().mode(MODE).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    // Independent of the umask.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(MODE))
}

/// The names in a directory, except those that are not valid UTF-8.
fn entry_names(dir: &Path) -> Result<Vec<String>, FileError> {
    let mut names = vec![];
    for entry in std::fs::read_dir(dir).map_err(failed_to("read", dir))? {
        names.extend(entry.map_err(failed_to("read", dir))?.file_name().into_string().ok());
    }
    Ok(names)
}
