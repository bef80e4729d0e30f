//! Errors of volumes.

use std::io::ErrorKind;

/// Error of an operation on a volume.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:?} is not a valid volume name: only [a-zA-Z0-9][a-zA-Z0-9_.-]* is allowed")]
    InvalidName(String),
    #[error("volume {volume}: {problem}")]
    InvalidDriver {
        volume: String,
        /// The invalid value and the valid ones.
        problem: String,
    },
    /// A newer swarmd wrote the volume's metadata, which this one needs to mount it correctly.
    #[error("volume {0} is from a newer version of swarmd: install that version")]
    Newer(String),
    #[error("no such volume: {0}")]
    Unknown(String),
    #[error("the trash has no entry {0:?}: list the entries with `swarmctl volume trash`")]
    NoEntry(String),
    #[error(
        "a deployer cannot use the name {volume:?}: use {stack}_NAME, without further dots or \
         underscores"
    )]
    NameOutsideStack { volume: String, stack: String },
    #[error("volume {volume} already exists with driver {driver} and other options")]
    Exists {
        volume: String,
        /// Driver of the existing volume.
        driver: String,
    },
    #[error("volume {volume} is in use by {}", describe_user(user, *is_local))]
    InUse {
        volume: String,
        /// Name of the task or container.
        user: String,
        /// Whether it is a container without a service.
        is_local: bool,
    },
    #[error("volume {0} may have the data of a service: remove it by its name")]
    Kept(String),
    #[error("volume {volume} is busy: {reason}")]
    Busy { volume: String, reason: String },
    /// The files of the volume are not in the node's own directory of volumes.
    #[error(
        "volume {0} belongs to a plugin or to another file system: copy its files with their own tools"
    )]
    External(String),
    #[error("volume {0} already has files: use --replace to replace them")]
    NotEmpty(String),
    /// The source of an import from dockerd is unsuitable.
    #[error("{0}")]
    Docker(String),
    /// An archive is invalid, or its files cannot be created.
    #[error(transparent)]
    Archive(#[from] archive::Error),
    /// The target of a move is the node that receives the volume.
    #[error("volume {0} already exists on the target: remove it first")]
    Occupied(String),
    #[error("volume {volume} exists, but is not a plain volume of stack {stack}: use another name")]
    OfOtherStack { volume: String, stack: String },
    #[error(
        "the volumes need {needed_mib} MiB with a reserve, but the target has only {free_mib} MiB free"
    )]
    NoSpace { needed_mib: u64, free_mib: u64 },
    #[error(
        "{path} needs {needed_mib} MiB with a reserve, but its disk has only {free_mib} MiB free"
    )]
    NoSpaceForPath { path: String, needed_mib: u64, free_mib: u64 },
    #[error(
        "the disk has no room to keep volume {0} in the trash: free some space, or delete its data \
         for good with `volume rm --force {0}`"
    )]
    NoRoomInTrash(String),
    #[error(
        "the trash cannot keep volume {0}, because a plugin has its data: delete that for good, and \
         for all nodes, with `volume rm --force {0}`"
    )]
    OfPlugin(String),
    #[error("the data of {0} is missing: mount its disk")]
    MissingPath(String),
    /// An absolute path cannot be saved or restored. The reason is a clause.
    #[error("cannot use {path}: {reason}")]
    RefusedPath { path: String, reason: String },
    #[error(
        "the copy of volume {0} differs from the original: does a program of the node write to it?"
    )]
    Differs(String),
    /// The connection of a move failed, or the files could not be read.
    #[error("failed to transfer the files")]
    Transfer(#[source] std::io::Error),
    #[error("volume plugin {driver} failed to {operation}: {reason}")]
    Plugin {
        driver: String,
        /// Continues "failed to", such as "mount a volume".
        operation: &'static str,
        reason: String,
    },
    #[error(
        "volume {volume} may be in plugin {driver}, which does not answer (start or remove the \
         plugin, or name the driver local)"
    )]
    Undetermined { volume: String, driver: String, source: Box<Self> },
    #[error(transparent)]
    ProjectFiles(#[from] project_files::Error),
    #[error(transparent)]
    File(#[from] files::FileError),
}

impl Error {
    pub(crate) fn busy(volume: &str, reason: impl Into<String>) -> Self {
        Self::Busy { volume: volume.to_owned(), reason: reason.into() }
    }

    /// Whether the operation can succeed later without a change.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Busy { .. }
                | Self::Undetermined { .. }
                | Self::ProjectFiles(project_files::Error::NotReceived)
        )
    }

    pub fn is_disk_full(&self) -> bool {
        let first: &(dyn std::error::Error + 'static) = self;
        let is_full = |kind| matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        std::iter::successors(Some(first), |&cause| cause.source())
            .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
            .any(|error| is_full(error.kind()))
    }
}

/// Names the task or container that uses a volume, and says how to release the volume.
fn describe_user(name: &str, is_local: bool) -> String {
    if is_local {
        format!("container {name}: remove the container first")
    } else {
        format!("task {name}: scale its service to 0 or remove it, and wait for the task")
    }
}
