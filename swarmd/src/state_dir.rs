//! Layout of the state directory, and its lock against a second daemon.

pub mod machine_identity;
mod migrate;

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use files::failed_to;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::FormatVersion;
use types::node::ManagerAddresses;

use self::machine_identity::MachineIdentity;

const LOCK: &str = "lock";
const SETTINGS: &str = "swarm.json";
const SETTINGS_VERSION: u32 = 1;
/// Format version of the worker's directory, for those of its files that carry no version.
const WORKER_FORMAT: u32 = 1;
/// Format version of the run directory: tasks, their records and the keys of networks.
const RUN_FORMAT: u32 = 1;
const CERTIFICATES: &str = "certificates";
const RAFT: &str = "raft";
const WORKER: &str = "worker";
const TASKS: &str = "tasks";
const AGENT: &str = "agent";
/// The cached endpoint table of the node's networks, in the agent's directory.
const ENDPOINTS: &str = "networks";
const IMAGES: &str = "images";
const VOLUMES: &str = "volumes";
/// Copy of the last state that this node has replaced or deleted without a request of its user.
const REMOVED: &str = "removed";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{} is in use by another swarmd", .0.display())]
    InUse(PathBuf),
    /// A file operation has failed, or a directory has the format of a newer daemon.
    #[error(transparent)]
    File(#[from] files::FileError),
    /// The settings are corrupted.
    #[error("cannot read {}", path.display())]
    Settings {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
}

/// Settings of this node in its swarm, in addition to its identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    #[serde(default)]
    pub version: FormatVersion<SETTINGS_VERSION>,
    /// Listen address as a manager, `ip:port`.
    pub listen_addr: String,
    /// Advertise address, `ip:port`.
    pub advertise_addr: String,
    /// The addresses that follow `advertise_addr` in the list of this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_addrs: Vec<SocketAddr>,
    /// Whether that list also has the current addresses of the machine.
    #[serde(default)]
    pub lists_own_addresses: bool,
    /// The last known managers, `host:port`.
    pub managers: Vec<String>,
    /// The other addresses of those managers, including former ones that nothing has replaced yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manager_addresses: Vec<ManagerAddresses>,
    /// Data path addresses, at most one per address family, if set by the user; empty means
    /// `advertise_addr`.
    #[serde(default)]
    pub data_path: Vec<IpAddr>,
    /// The address of a one-to-one NAT, which other nodes use instead of `data_path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_addr: Option<IpAddr>,
    /// Interface of the advertise address; empty if it is not an address of this machine.
    #[serde(default)]
    pub advertise_interface: String,
    /// Interface of `data_path`.
    #[serde(default)]
    pub data_path_interface: String,
    /// The machine that joined, to detect a copy of this directory on another one.
    #[serde(default)]
    pub machine: MachineIdentity,
    /// When one manager last replaced all others with `--force-new-cluster`, in nanoseconds since
    /// 1970; 0 if never. Managers that do not know this recovery are obsolete.
    #[serde(default)]
    pub recovered_at: u64,
    /// Whether this machine is creating or restoring a swarm. An interrupted attempt is undone.
    #[serde(default)]
    pub is_incomplete: bool,
}

/// State directory of a daemon, locked until [`StateDir::unlock`] or drop.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    run_dir: PathBuf,
    lock_file: Mutex<Option<File>>,
}

impl StateDir {
    /// Opens and locks the directory, which is created with mode 0700 if missing.
    pub fn open(path: &Path, run_dir: &Path) -> Result<Self, Error> {
        files::create_private_dir(path).map_err(failed_to("create", path))?;
        create_public_dir(run_dir)?;
        if !is_in_memory(run_dir) {
            tracing::warn!(
                path = %run_dir.display(),
                "run directory is not on a tmpfs: task data is written to disk"
            );
        }
        let lock = path.join(LOCK);
        let Some(file) = files::lock(&lock).map_err(failed_to("lock", &lock))? else {
            return Err(Error::InUse(path.to_owned()));
        };
        let state_dir = Self {
            path: path.to_owned(),
            run_dir: run_dir.to_owned(),
            lock_file: Mutex::new(Some(file)),
        };
        let worker = state_dir.worker();
        files::create_private_dir(&worker).map_err(failed_to("create", &worker))?;
        files::require_format(&worker, WORKER_FORMAT)?;
        files::require_format(run_dir, RUN_FORMAT)?;
        migrate::layout(&state_dir)?;
        Ok(state_dir)
    }

    /// Unlocks the directory. Nothing may be written to it afterwards.
    pub fn unlock(&self) {
        *self.lock_file.lock() = None;
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Key, certificate and trusted root CAs.
    pub fn certificates(&self) -> PathBuf {
        self.path.join(CERTIFICATES)
    }

    /// Raft log and snapshot of a manager.
    pub fn raft(&self) -> PathBuf {
        self.path.join(RAFT)
    }

    /// The files of the last scheduled backup of the swarm that this manager has made.
    pub(crate) fn swarm_backup(&self) -> PathBuf {
        self.path().join("swarm-backup")
    }

    /// The worker's directory: writable layers, logs and networks of containers.
    pub fn worker(&self) -> PathBuf {
        self.path.join(WORKER)
    }

    /// State of the agent that survives a reboot.
    pub fn agent(&self) -> PathBuf {
        self.worker().join(AGENT)
    }

    /// Directory for runtime state.
    pub fn run_dir(&self) -> &Path {
        &self.run_dir
    }

    /// Task records of the agent, one file per task.
    pub fn task_records(&self) -> PathBuf {
        self.run_dir.join(TASKS)
    }

    /// Images and their layers.
    pub fn images(&self) -> PathBuf {
        self.path.join(IMAGES)
    }

    /// Volumes and their files.
    pub fn volumes(&self) -> PathBuf {
        self.path.join(VOLUMES)
    }

    /// Reads the settings of the node. `None` if there are none, as outside a swarm.
    pub fn settings(&self) -> Result<Option<Settings>, Error> {
        let path = self.path.join(SETTINGS);
        let text = files::optional(fs::read(&path)).map_err(failed_to("read", &path))?;
        let Some(text) = text else { return Ok(None) };
        serde_json::from_slice(&text).map(Some).map_err(|source| Error::Settings { path, source })
    }

    /// Replaces the settings atomically and durably.
    pub fn save_settings(&self, settings: &Settings) -> Result<(), Error> {
        let path = self.path.join(SETTINGS);
        let text = serde_json::to_vec_pretty(settings).expect("settings are valid JSON");
        Ok(files::replace(&path, &text).map_err(failed_to("write", &path))?)
    }

    /// Removes the Raft log and snapshot.
    pub fn remove_raft(&self) -> Result<(), Error> {
        remove_tree(&self.raft())
    }

    /// Keeps a copy of identity, Raft log and settings in `removed`, in place of the previous copy.
    /// The copy has hard links, so the caller must delete the originals. Can be repeated.
    ///
    /// # Errors
    /// On file system errors. The originals never change.
    pub fn archive(&self) -> Result<(), Error> {
        let copy = self.path.join(REMOVED);
        let unfinished = self.path.join("removed.tmp");
        remove_tree(&unfinished)?;
        files::create_private_dir(&unfinished).map_err(failed_to("create", &unfinished))?;
        for name in [CERTIFICATES, RAFT, SETTINGS] {
            link_tree(&self.path.join(name), &unfinished.join(name))?;
        }
        remove_tree(&copy)?;
        fs::rename(&unfinished, &copy).map_err(failed_to("create", &copy))?;
        Ok(files::sync_dir(&self.path).map_err(failed_to("write", &self.path))?)
    }

    /// Removes the state of the swarm except the identity, which the caller removes first.
    ///
    /// Images stay. The executor removes containers and their state.
    pub fn remove_membership(&self) -> Result<(), Error> {
        self.remove_raft()?;
        remove_tree(&self.task_records())?;
        remove_tree(&self.agent())?;
        let settings = self.path.join(SETTINGS);
        Ok(files::remove(&settings).map_err(failed_to("remove", &settings))?)
    }
}

/// Creates a directory that all users can read, because they need access to the socket in it.
fn create_public_dir(path: &Path) -> Result<(), Error> {
    fs::DirBuilder::new().recursive(true).create(path).map_err(failed_to("create", path))?;
    let failed = || failed_to("change the mode of", path);
    let mode = fs::metadata(path).map_err(failed())?.permissions().mode();
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode | 0o755)).map_err(failed())?)
}

fn is_in_memory(path: &Path) -> bool {
    const TMPFS_MAGIC: i64 = 0x0102_1994;
    const RAMFS_MAGIC: i64 = 0x8584_58f6;
    rustix::fs::statfs(path)
        .is_ok_and(|file_system| [TMPFS_MAGIC, RAMFS_MAGIC].contains(&file_system.f_type))
}

/// Copies a tree with hard links, so that this also works on a full disk.
fn link_tree(from: &Path, to: &Path) -> Result<(), Error> {
    let found = files::optional(fs::symlink_metadata(from)).map_err(failed_to("read", from))?;
    let Some(metadata) = found else { return Ok(()) };
    if !metadata.is_dir() {
        return Ok(fs::hard_link(from, to).map_err(failed_to("link", from))?);
    }
    files::create_private_dir(to).map_err(failed_to("create", to))?;
    for entry in fs::read_dir(from).map_err(failed_to("read", from))? {
        let name = entry.map_err(failed_to("read", from))?.file_name();
        link_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

fn remove_tree(path: &Path) -> Result<(), Error> {
    Ok(files::remove_tree(path).map_err(failed_to("remove", path))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_locked_by_one_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let open = || StateDir::open(&path, &dir.path().join("run"));
        let first = open().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        let second = open().unwrap_err();
        assert!(matches!(&second, Error::InUse(used) if *used == path));
        assert!(second.to_string().contains("in use"), "{second}");
        first.unlock();
        drop(open().unwrap());
        open().unwrap();
    }

    #[test]
    fn endpoints_of_the_first_versions_are_moved() {
        let dir = tempfile::tempdir().unwrap();
        let open = || StateDir::open(dir.path(), &dir.path().join("run")).unwrap();
        let current = open().agent().join(ENDPOINTS);
        let worker = dir.path().join(WORKER);
        // The second round simulates a downgrade and another upgrade: the old path is newer.
        for content in ["first", "second"] {
            fs::create_dir_all(&worker).unwrap();
            fs::write(worker.join(ENDPOINTS), content).unwrap();
            fs::write(worker.join("managers"), "10.0.0.2:2377").unwrap();
            if let Ok(existing) = File::open(&current) {
                existing.set_modified(std::time::UNIX_EPOCH).unwrap();
            }
            drop(open());
            assert_eq!(fs::read_to_string(&current).unwrap(), content);
            assert!(!worker.join(ENDPOINTS).exists() && !worker.join("managers").exists());
        }
        // An outdated file does not replace the current one.
        fs::write(worker.join(ENDPOINTS), "outdated").unwrap();
        let outdated = File::open(worker.join(ENDPOINTS)).unwrap();
        outdated.set_modified(std::time::UNIX_EPOCH).unwrap();
        drop(open());
        assert_eq!(fs::read_to_string(&current).unwrap(), "second");
        assert!(!worker.join(ENDPOINTS).exists());
    }

    #[test]
    fn only_the_last_removed_swarm_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), &dir.path().join("run")).unwrap();
        for number in ["1", "2"] {
            let log = state.raft().join("log");
            fs::create_dir_all(&log).unwrap();
            // One file exists in both rounds, and one only in its own.
            fs::write(log.join("000"), number).unwrap();
            fs::write(log.join(number), number).unwrap();
            state.save_settings(&Settings::default()).unwrap();
            // An interrupted attempt is repeated.
            fs::create_dir_all(dir.path().join("removed.tmp/raft")).unwrap();
            state.archive().unwrap();
            state.remove_membership().unwrap();
        }
        let copy = dir.path().join(REMOVED);
        let mode = fs::metadata(&copy).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        assert_eq!(fs::read_to_string(copy.join("raft/log/000")).unwrap(), "2");
        assert!(!copy.join("raft/log/1").exists());
        assert!(copy.join(SETTINGS).exists());
        assert!(!state.raft().exists());
    }

    #[test]
    fn directories_of_a_newer_version_are_not_opened() {
        let dir = tempfile::tempdir().unwrap();
        let open = || StateDir::open(dir.path(), &dir.path().join("run"));
        drop(open().unwrap());
        for name in ["worker/format", "run/format"] {
            let path = dir.path().join(name);
            let current = fs::read(&path).unwrap();
            fs::write(&path, "99\n").unwrap();
            let error = failure::chain(&open().unwrap_err());
            assert!(error.contains("install a newer version"), "{error}");
            fs::write(&path, current).unwrap();
        }
    }

    #[test]
    fn settings_of_earlier_versions_are_read() {
        // The files were recorded from earlier releases.
        for (version, dir) in stored::copies(&["manager/state/swarm.json"]) {
            let text = fs::read(dir.path().join(SETTINGS)).unwrap();
            let state = StateDir::open(dir.path(), &dir.path().join("run")).unwrap();
            let rewritten = serde_json::to_value(state.settings().unwrap()).unwrap();
            let lost =
                stored::lost_fields(&serde_json::from_slice(&text).unwrap(), &rewritten, &[]);
            assert!(lost.is_empty(), "{version}: {lost:?}");
        }
    }

    #[test]
    fn settings_persist_until_node_leaves() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), &dir.path().join("run")).unwrap();
        assert_eq!(state.settings().unwrap(), None);
        let settings = Settings {
            version: FormatVersion,
            listen_addr: "0.0.0.0:2377".to_owned(),
            advertise_addr: "10.0.0.1:2377".to_owned(),
            other_addrs: vec!["192.0.2.1:2377".parse().unwrap()],
            lists_own_addresses: true,
            managers: vec!["10.0.0.2:2377".to_owned()],
            manager_addresses: vec![ManagerAddresses {
                node: types::NodeId::from_number(2),
                advertised: "10.0.0.2:2377".to_owned(),
                others: vec!["[2001:db8::2]:2377".parse().unwrap()],
            }],
            data_path: vec!["10.1.0.1".parse().unwrap()],
            public_addr: Some("192.0.2.1".parse().unwrap()),
            advertise_interface: "eth0".to_owned(),
            data_path_interface: "eth1".to_owned(),
            machine: MachineIdentity::read(),
            recovered_at: 7,
            is_incomplete: false,
        };
        state.save_settings(&settings).unwrap();
        assert_eq!(state.settings().unwrap(), Some(settings));
        fs::create_dir_all(state.raft().join("log")).unwrap();
        fs::create_dir_all(state.images()).unwrap();
        fs::create_dir_all(state.agent()).unwrap();
        state.remove_membership().unwrap();
        assert_eq!(state.settings().unwrap(), None);
        assert!(!state.raft().exists() && !state.agent().exists());
        assert!(state.images().exists(), "images are the machine's, not the swarm's");
    }

    #[test]
    fn old_settings_are_read_but_newer_and_damaged_ones_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), &dir.path().join("run")).unwrap();
        // A file that was stored without separate data path addresses.
        let previous =
            r#"{"listen_addr":"0.0.0.0:2377","advertise_addr":"10.0.0.1:2377","managers":[]}"#;
        fs::write(dir.path().join(SETTINGS), previous).unwrap();
        assert!(state.settings().unwrap().unwrap().data_path.is_empty());
        let newer = previous.replace('{', r#"{"version":2,"#);
        for text in ["{", &newer] {
            fs::write(dir.path().join(SETTINGS), text).unwrap();
            assert!(matches!(state.settings(), Err(Error::Settings { .. })));
        }
    }
}
