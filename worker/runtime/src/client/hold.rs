//! Pauses that the daemon needs for a while, for example to read a volume. Such a pause never
//! outlasts the daemon.
//!
//! A file in the directory of the container marks the pause, and the daemon touches it every
//! second. If that stops, the shim removes the file and continues the container. Shims of earlier
//! versions leave that to the next daemon.
//!
//! ```text
//! hold          creates the file, sends a request so that the shim notices it, freezes the cgroup
//! extend_hold   touches the file; the shim compares its time every 10 seconds
//! release       thaws the cgroup, removes the file
//! ```

use files::failed_to;

use super::Error;
use super::container::Container;
use super::shared::Shared;
use crate::cgroup::Cgroup;
use crate::state::HELD_FILE;

impl Container {
    /// Pauses the container until [`Self::release`], as long as the caller repeats
    /// [`Self::extend_hold`].
    pub async fn hold(&self) -> Result<(), Error> {
        // Not synced, because no container survives a crash of the machine.
        let marker = self.dir().join(HELD_FILE);
        std::fs::write(&marker, b"").map_err(failed_to("create", &marker))?;
        // This request makes the shim look for the marker.
        let paused = match self.phase().await {
            Ok(_) => self.set_paused(true).await,
            Err(error) => Err(error),
        };
        if paused.is_err() {
            // Some processes may have stopped. An error of the release would hide the cause.
            drop(self.release().await);
        }
        paused
    }

    /// Tells the shim that the daemon still needs the pause. Returns false if that has ended.
    pub fn extend_hold(&self) -> bool {
        // Truncating the empty file updates its modification time.
        let marker =
            std::fs::File::options().write(true).truncate(true).open(self.dir().join(HELD_FILE));
        marker.is_ok()
    }

    /// Continues a container after [`Self::hold`].
    pub async fn release(&self) -> Result<(), Error> {
        match self.set_paused(false).await {
            Ok(()) | Err(Error::Ended(_)) => {}
            Err(error) => return Err(error),
        }
        let marker = self.dir().join(HELD_FILE);
        Ok(files::remove(&marker).map_err(failed_to("remove", &marker))?)
    }

    /// Whether the daemon has paused the container.
    pub fn is_held(&self) -> bool {
        is_held(self.shared(), self.id())
    }
}

/// Whether the daemon has paused the container with this ID.
pub(super) fn is_held(shared: &Shared, id: &str) -> bool {
    shared.dir(id).join(HELD_FILE).exists()
}

/// Continues a container if an earlier daemon has held it. Blocks.
pub(super) fn release_left(shared: &Shared, id: &str) {
    let marker = shared.dir(id).join(HELD_FILE);
    if !marker.exists() {
        return;
    }
    let released = Cgroup::open(&shared.hierarchies, &shared.cgroup_parent(id), id)
        .and_then(|cgroup| cgroup.map_or(Ok(()), |cgroup| cgroup.set_paused(false)));
    match released {
        // A marker that stays is removed by the next daemon.
        Ok(()) => drop(files::remove(&marker)),
        Err(fault) => {
            tracing::error!(container = id, %fault, "failed to resume a paused container")
        }
    }
}
