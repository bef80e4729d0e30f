//! Holds: temporary pauses of a container that the daemon needs, for example to read a volume. A
//! hold ends by itself if the daemon dies.
//!
//! A file in the directory of the container marks the hold, and the daemon touches it every second.
//! If the touches stop, the shim removes the file and unpauses the container. Shims of older
//! releases do not, so the next daemon also releases holds when it starts.
//!
//! ```text
//! hold          creates the file, sends a request so that the shim notices it, freezes the cgroup
//! extend_hold   touches the file; the shim checks its time every 10 seconds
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
        // This request makes the shim look for the marker; the phase itself is not needed.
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

    /// Notifies the shim that the hold is still needed. Returns false if the hold has ended.
    pub fn extend_hold(&self) -> bool {
        // Truncating the empty file updates its modification time.
        let marker =
            std::fs::File::options().write(true).truncate(true).open(self.dir().join(HELD_FILE));
        marker.is_ok()
    }

    /// Unpauses a container after [`Self::hold`].
    pub async fn release(&self) -> Result<(), Error> {
        match self.set_paused(false).await {
            Ok(()) | Err(Error::Ended(_)) => {}
            Err(error) => return Err(error),
        }
        let marker = self.dir().join(HELD_FILE);
        Ok(files::remove(&marker).map_err(failed_to("remove", &marker))?)
    }

    /// Whether the container is paused by [`Self::hold`].
    pub fn is_held(&self) -> bool {
        is_held(self.shared(), self.id())
    }
}

/// Whether the container with this ID is paused by [`Container::hold`].
pub(super) fn is_held(shared: &Shared, id: &str) -> bool {
    shared.dir(id).join(HELD_FILE).exists()
}

/// Unpauses a container if an earlier daemon has left it held. Blocks.
pub(super) fn release_leftover(shared: &Shared, id: &str) {
    let marker = shared.dir(id).join(HELD_FILE);
    if !marker.exists() {
        return;
    }
    let unpause = |cgroup: Option<Cgroup>| cgroup.map_or(Ok(()), |cgroup| cgroup.set_paused(false));
    match shared.open_cgroup(id).and_then(unpause) {
        // If the marker cannot be removed, the next daemon tries again.
        Ok(()) => drop(files::remove(&marker)),
        Err(fault) => {
            tracing::error!(container = id, %fault, "failed to resume a paused container")
        }
    }
}
