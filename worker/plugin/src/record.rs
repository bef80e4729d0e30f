//! The stored description of a plugin, and the places of its files. All functions block.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use docker_wire::plugin::Plugin;
use files::{FileError, failed_to};
use serde::{Deserialize, Serialize};
use types::FormatVersion;
use types::id::short_id;

use crate::mounts;

const FORMAT_VERSION: u32 = 1;
const RECORD_FILE: &str = "plugin.json";

/// A plugin, as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) version: FormatVersion<FORMAT_VERSION>,
    pub(crate) plugin: Plugin,
    /// Names of the directories with its files, the topmost first.
    pub(crate) layers: Vec<String>,
    /// Time limit for its start; 0 for the default.
    pub(crate) timeout_seconds: u32,
}

impl Record {
    fn read(dir: &Path) -> Result<Self, FileError> {
        let path = dir.join(RECORD_FILE);
        let read = || -> io::Result<Self> {
            let record: Self = serde_json::from_slice(&fs::read(&path)?)?;
            let is_in_own_dir = dir.file_name().is_some_and(|name| *name == *record.plugin.id);
            if is_in_own_dir {
                Ok(record)
            } else {
                Err(io::Error::other("it has the ID of another plugin"))
            }
        };
        read().map_err(failed_to("read", &path))
    }

    fn write(&self, dir: &Path) -> Result<(), FileError> {
        let path = dir.join(RECORD_FILE);
        let json = serde_json::to_vec_pretty(self).expect("all maps have the string keys of JSON");
        files::replace(&path, &json).map_err(failed_to("write", &path))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Directories {
    /// Has no symbolic links, so that it can be compared with the paths in `/proc/self/mounts`.
    root: PathBuf,
    /// Directory on a tmpfs, for sockets.
    run_dir: PathBuf,
}

impl Directories {
    /// Opens the directories, and removes the files of interrupted operations. Creates nothing in
    /// `root`, so that a daemon also starts on a full disk.
    pub(crate) fn open(root: &Path, run_dir: PathBuf) -> Result<Self, FileError> {
        // `root` itself may not exist yet, so only its parent can be resolved.
        let parent = root.parent().unwrap_or(root);
        let name = root.file_name();
        let parent = parent.canonicalize().map_err(failed_to("open", parent))?;
        let root = parent.join(name.unwrap_or_default());
        remove_or_warn(&root.join("tmp"));
        Ok(Self { root, run_dir })
    }

    /// The installed plugins. A damaged one does not affect the others, and keeps its files.
    pub(crate) fn read(&self) -> Result<Vec<Record>, FileError> {
        let dir = self.installed();
        let entries = files::optional(fs::read_dir(&dir)).map_err(failed_to("read", &dir))?;
        let Some(entries) = entries else { return Ok(vec![]) };
        let mut records = vec![];
        for entry in entries {
            match Record::read(&entry.map_err(failed_to("read", &dir))?.path()) {
                Ok(record) => records.push(record),
                Err(error) => tracing::error!(
                    error = failure::chain(&error),
                    "failed to open a plugin: repair its file, or install the plugin again"
                ),
            }
        }
        Ok(records)
    }

    fn installed(&self) -> PathBuf {
        self.root.join("installed")
    }

    pub(crate) fn containers(&self) -> PathBuf {
        self.root.join("containers")
    }

    pub(crate) fn plugin_dir(&self, id: &str) -> PathBuf {
        self.installed().join(id)
    }

    /// The directory on the node in which the volumes that a plugin mounts appear.
    pub(crate) fn mounts(&self, id: &str) -> PathBuf {
        self.plugin_dir(id).join("mounts")
    }

    /// The directory with the socket of a plugin. Socket paths are limited, so the ID is short.
    pub(crate) fn sockets(&self, id: &str) -> PathBuf {
        self.run_dir.join(short_id(id))
    }

    /// The directory of a plugin that is being installed or removed.
    pub(crate) fn temporary(&self, id: &str) -> PathBuf {
        self.root.join("tmp").join(id)
    }

    pub(crate) fn create_temporary(&self, id: &str) -> Result<PathBuf, FileError> {
        let dir = self.temporary(id);
        for path in [&dir, &self.installed()] {
            files::create_private_dir(path).map_err(failed_to("create", path))?;
        }
        Ok(dir)
    }

    /// Writes the record to the temporary directory of its plugin, and syncs all files to disk.
    pub(crate) fn write_temporary(&self, record: &Record) -> Result<(), FileError> {
        let dir = self.temporary(&record.plugin.id);
        record.write(&dir)?;
        let sync = || -> io::Result<()> { Ok(rustix::fs::syncfs(File::open(&dir)?)?) };
        sync().map_err(failed_to("write", &dir))
    }

    /// Installs a plugin atomically, by renaming its temporary directory.
    pub(crate) fn commit(&self, id: &str) -> Result<(), FileError> {
        self.rename(&self.temporary(id), &self.plugin_dir(id))
    }

    pub(crate) fn save(&self, record: &Record) -> Result<(), FileError> {
        record.write(&self.plugin_dir(&record.plugin.id))
    }

    /// Atomically removes the files of a stopped plugin. Its volumes are detached first, and stay.
    pub(crate) fn remove(&self, id: &str) -> Result<(), FileError> {
        mounts::detach_all(&self.plugin_dir(id))?;
        let trash = self.create_temporary(id)?;
        self.rename(&self.plugin_dir(id), &trash)?;
        remove_or_warn(&trash);
        remove_or_warn(&self.sockets(id));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), FileError> {
        fs::rename(from, to).map_err(failed_to("move", from))?;
        // The rename has already taken effect, so a failed sync must not fail the operation.
        if let Err(error) = files::sync_dir(&self.installed()) {
            tracing::warn!(%error, "failed to write the list of plugins to disk");
        }
        Ok(())
    }
}

fn remove_or_warn(dir: &Path) {
    if let Err(error) = files::remove_tree(dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove files of a plugin");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record in the first format, which newer daemons must still read.
    const FIRST_FORMAT: &str = r#"{"version": 1, "layers": ["layer-0"], "timeout_seconds": 5,
        "plugin": {"Id": "a", "Name": "nas:1", "Enabled": true, "Settings": {"Env": ["A=1"]},
            "Config": {"Interface": {"Socket": "nas.sock"}, "PropagatedMount": "/mnt"}}}"#;

    #[test]
    fn only_complete_plugins_of_known_formats_are_opened() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Directories::open(&dir.path().join("plugins"), dir.path().join("run"));
        let dirs = open().unwrap();
        let with_id_d = FIRST_FORMAT.replace(r#""Id": "a""#, r#""Id": "d""#);
        let newer = with_id_d.replace(r#""version": 1"#, r#""version": 2"#);
        // `a` is valid, `b` is damaged, `c` contains the ID of `a`, and `d` has a newer format.
        for (id, text) in [("a", FIRST_FORMAT), ("b", "{"), ("c", FIRST_FORMAT), ("d", &newer)] {
            fs::write(dirs.create_temporary(id).unwrap().join(RECORD_FILE), text).unwrap();
            dirs.commit(id).unwrap();
        }
        // The installation of `e` is never committed, so the next `open` removes its files.
        let interrupted = dirs.create_temporary("e").unwrap();
        let [record] = &open().unwrap().read().unwrap()[..] else {
            panic!("only the first one is valid");
        };
        let plugin = &record.plugin;
        assert!(plugin.enabled && plugin.name == "nas:1" && plugin.settings.env == ["A=1"]);
        assert_eq!(plugin.config.interface.socket, "nas.sock");
        assert!(!interrupted.exists() && dirs.plugin_dir("d").exists());
        dirs.remove("a").unwrap();
        assert_eq!(dirs.read().unwrap(), []);
    }
}
