//! The state of the disk that has the containers. The node's collector sets it, and the description
//! of the node carries it to the scheduler, which decides what a nearly full node still runs.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use host_check::disk::{Space, file_system, shortage};
use parking_lot::Mutex;
use tokio::sync::watch;
use types::finding::{Check, Finding};
use types::fitness::DiskState;

const PROBE_DIR: &str = "overlay-probe";

pub struct Disk {
    dir: PathBuf,
    /// Why overlayfs does not work on it, if so.
    unfitness: Option<Finding>,
    state: watch::Sender<DiskState>,
    is_filling: AtomicBool,
    /// Shows whether the state has changed since the last description of the node.
    pub(crate) changes: Mutex<watch::Receiver<DiskState>>,
}

impl Disk {
    /// Tries the file system of `dir`. Blocks for some milliseconds.
    pub(crate) fn examine(dir: &Path) -> Self {
        // On a full disk, overlayfs turns off its features, and then fails with other errors.
        let failure =
            runtime::overlay_failure(&dir.join(PROBE_DIR)).filter(|_| shortage(dir).is_none());
        let unfitness = failure.map(|error| {
            let problem = format!(
                "containers cannot start, because overlayfs does not work on the file system of {} \
                 ({}): {error}",
                dir.display(),
                file_system(dir).as_deref().unwrap_or("unknown type")
            );
            let remedy = "start swarmd with a --state-dir on ext4, Btrfs, or XFS with ftype=1";
            tracing::error!("{problem}: {remedy}");
            Finding::error(Check::FileSystem, problem, remedy)
        });
        let (state, changes) =
            watch::channel(if unfitness.is_some() { DiskState::Unfit } else { DiskState::Usable });
        Self {
            dir: dir.to_owned(),
            unfitness,
            state,
            is_filling: false.into(),
            changes: Mutex::new(changes),
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The type of its file system, such as `ext4`. Reads `/proc`.
    pub fn file_system(&self) -> Option<String> {
        file_system(&self.dir)
    }

    /// Records a measured state. An unfit file system stays unfit.
    pub fn set_state(&self, measured: DiskState) {
        if self.unfitness.is_none() && *self.state.borrow() != measured {
            tracing::warn!(state = ?measured, "the state of the disk has changed");
            self.state.send_replace(measured);
        }
    }

    /// Measures whether it will soon be nearly full, if the trash of volumes gives way. Blocks.
    pub(crate) fn is_filling(&self, trash_bytes: u64) -> bool {
        let before = self.is_filling.load(Relaxed);
        let is_filling = Space::of(&self.dir)
            .is_ok_and(|space| space.after_freeing(trash_bytes).is_filling(before));
        self.is_filling.store(is_filling, Relaxed);
        is_filling
    }

    /// Why no container at all can start on this file system, if so.
    pub fn defect(&self) -> Option<Finding> {
        if *self.state.borrow() != DiskState::ReadOnly {
            return self.unfitness.clone();
        }
        Some(Finding::error(
            Check::FileSystem,
            format!("the disk of {} is read-only: containers cannot start", self.dir.display()),
            "find the error with `dmesg`, repair or replace the disk, and reboot",
        ))
    }

    /// Fails with the [`Self::defect`], if there is one.
    pub fn check(&self) -> Result<(), String> {
        self.defect().map_or(Ok(()), |defect| Err(format!("{}: {}", defect.problem, defect.remedy)))
    }

    /// Fails if the disk is nearly full. The rest is for running tasks and the daemon. Blocks.
    pub(crate) fn check_space(&self) -> Result<(), String> {
        let Some(shortage) = shortage(&self.dir) else { return Ok(()) };
        Err(format!(
            "the node's disk is nearly full: {shortage} in {}: remove unused services and images",
            self.dir.display()
        ))
    }
}
