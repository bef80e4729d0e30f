//! Files in a container's directory, the shim's configuration, and the identity of processes.
//!
//! | file          | written by             | content                                           |
//! |---------------|------------------------|---------------------------------------------------|
//! | `made`        | daemon                 | empty; marks the directory of a container         |
//! | `state.json`  | shim, after creation   | [`ContainerProcesses`]                            |
//! | `exit.json`   | shim, or else daemon   | [`ExitStatus`]                                    |
//! | `files.json`  | shim                   | [`StoredFiles`]                                   |
//! | `cgroup`      | daemon                 | parent cgroup, unless it is the default one       |
//! | `held`        | daemon                 | empty; exists during a pause by the daemon        |
//! | `shim.sock`   | shim, mode 0600        | accepts [`crate::control::Request`]s              |
//! | `shim.log`    | shim, only on a panic  | location of the panic                             |
//! | `log/`        | shim                   | the container's logs, see [`crate::log`]          |
//! | `upper/`      | shim                   | writable layer, with `work/` and `rootfs/`        |
//! | `etc/`        | shim                   | generated files of `/etc`                         |

use std::io::Read;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::error::{ErrorContext, Result, RuntimeError, Step};
pub use crate::process::Process;
use crate::selinux::SelinuxLabels;
use crate::spec::{MountSource, RuntimeMount, RuntimeSpec};
use crate::user_namespace::IdRange;
use crate::volume::{VolumeData, VolumeMount};

/// Empty file that marks the directory of a container as complete.
pub const MADE_FILE: &str = "made";
pub const STATE_FILE: &str = "state.json";
pub const EXIT_FILE: &str = "exit.json";
/// Exists while the daemon has paused the container for its own work, such as reading a volume.
pub(crate) const HELD_FILE: &str = "held";
/// Exists if the container was stopped because its machine shut down.
pub(crate) const SHUTDOWN_FILE: &str = "shutdown";
pub const STORED_FILES_FILE: &str = "files.json";
pub const CGROUP_FILE: &str = "cgroup";
pub const SOCKET_FILE: &str = "shim.sock";
pub const SHIM_LOG_FILE: &str = "shim.log";
pub const LOG_DIR: &str = "log";
pub const UPPER_DIR: &str = "upper";
/// Work directory of overlayfs.
pub const WORK_DIR: &str = "work";
/// Mount point of the root file system, visible only in the container's mount namespace.
pub const ROOTFS_DIR: &str = "rootfs";
pub const ETC_DIR: &str = "etc";

/// Maximum size in bytes of a JSON file that [`read`] accepts; they usually have some kilobytes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of a [`ShimConfig`] in bytes.
pub const CONFIG_BYTES_MAX: u64 = 4 << 20;

/// Configuration of a shim. Never written to disk, because it has the environment of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimConfig {
    /// ID of the container, unique on the host within its parent cgroup.
    pub id: String,
    /// Parent cgroup, relative to the root of each hierarchy.
    pub cgroup_parent: String,
    /// Host IDs of the container's users, if it has a user namespace.
    pub ids: Option<IdRange>,
    /// SELinux labels, if the node uses them.
    pub selinux: Option<SelinuxLabels>,
    pub spec: RuntimeSpec,
}

impl ShimConfig {
    /// SELinux label of the container's files.
    pub(crate) fn file_label(&self) -> Option<&str> {
        self.selinux.as_ref().map(|labels| labels.files.as_str())
    }
}

/// The parts of a container's file system, for reading and writing its files while it does not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFiles {
    /// Host IDs of the container's users, if it has a user namespace.
    pub ids: Option<IdRange>,
    /// The layers of the image, the topmost first.
    pub layers: Vec<PathBuf>,
    /// Volumes are only stored for a container that can start again, such as a local one: an
    /// unencrypted disk must not reveal the spec of a task. File systems that are mounted for each
    /// container are left out, because their options can contain passwords.
    pub volumes: Vec<VolumeMount>,
    /// Bind mounts. Like volumes, they are only stored for a container that can start again.
    pub mounts: Vec<RuntimeMount>,
}

impl StoredFiles {
    pub(crate) fn new(config: &ShimConfig) -> Self {
        let ShimConfig { ids, spec, .. } = config;
        let mut stored =
            Self { ids: *ids, layers: spec.layers.clone(), volumes: vec![], mounts: vec![] };
        // Only a container that can start again has `keeps_files`.
        if spec.keeps_files {
            stored.volumes.clone_from(&spec.volumes);
            stored.volumes.retain(|volume| !matches!(volume.data, VolumeData::FileSystem(_)));
            stored.mounts.clone_from(&spec.mounts);
            stored.mounts.retain(|mount| matches!(mount.source, MountSource::Bind { .. }));
        }
        stored
    }
}

/// Processes of a container, identified across PID reuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerProcesses {
    /// Version of the shim's protocol, see [`crate::control::PROTOCOL`].
    #[serde(default = "first_protocol")]
    pub protocol: u32,
    pub shim: Process,
    /// The container's init process.
    pub init: Process,
}

/// The protocol version of a shim whose state file has none.
fn first_protocol() -> u32 {
    1
}

/// Exit status of a container. The default is that of one that has not run yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitStatus {
    /// The exit code as a shell reports it: the program's, or 128 + signal number.
    pub code: i32,
    /// The signal that ended the init process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// Whether the OOM killer killed a process of the container.
    #[serde(default)]
    pub oom_killed: bool,
    /// Nanoseconds since the epoch.
    pub finished_at_ns: u64,
    /// The reason if the program never ran or its exit code is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<RuntimeError>,
}

impl ExitStatus {
    /// Whether the shim died before the container, whose processes were then killed.
    pub fn is_of_dead_shim(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.step == Step::ShimDied)
    }

    /// Creates the status of a container that failed because of the runtime.
    #[must_use]
    pub fn of_error(error: RuntimeError, finished_at_ns: u64) -> Self {
        Self {
            code: error.exit_code(),
            signal: None,
            oom_killed: false,
            finished_at_ns,
            error: Some(error),
        }
    }
}

/// Reads a file; `None` if it does not exist.
pub fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Option<T>> {
    let path = dir.join(name);
    let opened = files::optional(std::fs::File::open(&path)).during(Step::Shim, path.display())?;
    let Some(file) = opened else { return Ok(None) };
    // Most of these files need a single read.
    let mut json = Vec::with_capacity(1024);
    file.take(FILE_BYTES_MAX).read_to_end(&mut json).during(Step::Shim, path.display())?;
    serde_json::from_slice(&json)
        .map(Some)
        .map_err(|error| RuntimeError::refuse(Step::ReadSpec, path.display(), error))
}

/// Replaces a file atomically. A crash of the machine may undo it.
pub fn write<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<()> {
    let path = dir.join(name);
    files::replace_volatile(&path, &encode(&path, value)?).during(Step::Shim, path.display())
}

/// Writes a file durably, but keeps an existing one: the daemon and a shim can write the exit
/// status at the same time. Returns whether the file was written.
pub fn write_first<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<bool> {
    let path = dir.join(name);
    match files::create(&path, &encode(&path, value)?) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error).during(Step::Shim, path.display()),
    }
}

fn encode<T: Serialize>(path: &Path, value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value)
        .map_err(|error| RuntimeError::refuse(Step::Shim, path.display(), error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{LineEnd, Reader, Start};

    #[test]
    fn containers_of_earlier_versions_are_known() {
        // Temporary copies of the container directories that each earlier release has stored. The
        // program of each container has printed `hello started`.
        for (version, copy) in stored::copies(&["manager/state/worker/containers"]) {
            for entry in std::fs::read_dir(copy.path().join("containers")).unwrap() {
                let dir = entry.unwrap().path();
                if !dir.join(MADE_FILE).exists() {
                    continue;
                }
                let state = read::<ContainerProcesses>(&dir, STATE_FILE).expect(&version);
                assert!(state.is_some_and(|state| state.init.pid > 0), "{version}");
                read::<ExitStatus>(&dir, EXIT_FILE).expect(&version);
                let from_the_start = 0;
                let mut logs =
                    Reader::open(&dir.join(LOG_DIR), Start::Oldest, from_the_start).unwrap();
                let line = logs.next().unwrap().expect(&version);
                assert_eq!(line.text, b"hello started", "{version}");
                assert_eq!(line.end, LineEnd::Newline, "{version}");
            }
        }
    }

    #[test]
    fn first_exit_status_wins() {
        let dir = tempfile::tempdir().unwrap();
        let status = |code| ExitStatus { code, finished_at_ns: 1, ..ExitStatus::default() };
        assert!(write_first(dir.path(), EXIT_FILE, &status(3)).unwrap());
        assert!(!write_first(dir.path(), EXIT_FILE, &status(137)).unwrap());
        let stored: ExitStatus = read(dir.path(), EXIT_FILE).unwrap().unwrap();
        assert_eq!(stored.code, 3);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    }
}
