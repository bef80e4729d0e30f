//! Holds: temporary pauses of a container that the daemon needs, for example to read a volume. A
//! hold ends by itself if the daemon dies.
//!
//! During a hold, the daemon touches the *marker*, a file in the container's directory, every
//! second. If it is unchanged for 10 seconds, the shim removes it and unpauses the container. A
//! daemon that starts before that time releases the holds at once.
//!
//! ```text
//! hold          creates the marker, sends a request so the shim notices it, freezes the cgroup
//! extend_hold   touches the marker
//! release       thaws the cgroup, removes the marker
//! ```

use std::path::PathBuf;
use std::time::{Duration, Instant};

use files::failed_to;

use super::Error;
use super::container::Container;
use super::shared::Shared;
use crate::cgroup::FreezerState;
use crate::state::HELD_FILE;

/// How long [`Container::was_held_since`] knows of a hold.
const REMEMBERED_TIME: Duration = Duration::from_hours(1);

impl Container {
    /// Pauses the container until [`Self::release`], as long as the caller repeats
    /// [`Self::extend_hold`]. With a `limit`, it must not do that, and the shim ends the pause then.
    pub async fn hold(&self, limit: Option<Duration>) -> Result<(), Error> {
        self.note_hold();
        // The marker is not synced, because no container survives a crash of the machine.
        let marker = marker_path(self.shared(), self.id());
        let content = limit.map(|time| time.as_millis().to_string()).unwrap_or_default();
        std::fs::write(&marker, content).map_err(failed_to("create", &marker))?;
        // This request makes the shim look for the marker; the phase itself is not needed.
        let paused = match self.phase().await {
            Ok(_) => self.set_paused(true).await,
            Err(error) => Err(error),
        };
        if paused.is_err() {
            // A failed freeze may have paused some processes. The first error is the relevant one.
            drop(self.release().await);
        }
        paused
    }

    /// Notifies the shim that the hold is still needed. Returns false if the hold has ended.
    pub fn extend_hold(&self) -> bool {
        let marker = marker_path(self.shared(), self.id());
        // Truncating updates the modification time, and fails once the shim has removed the marker.
        std::fs::File::options().write(true).truncate(true).open(marker).is_ok()
    }

    /// Unpauses a container after [`Self::hold`].
    pub async fn release(&self) -> Result<(), Error> {
        match self.set_paused(false).await {
            Ok(()) | Err(Error::Ended(_)) => {}
            Err(error) => return Err(error),
        }
        let marker = marker_path(self.shared(), self.id());
        Ok(files::remove(&marker).map_err(failed_to("remove", &marker))?)
    }

    /// Whether the container is paused by [`Self::hold`].
    pub fn is_held(&self) -> bool {
        is_held(self.shared(), self.id())
    }

    /// Whether a hold has begun since this time, even if it has ended.
    pub fn was_held_since(&self, time: Instant) -> bool {
        self.shared().held_at.lock().get(self.id()).is_some_and(|start| *start >= time)
    }

    fn note_hold(&self) {
        let mut held_at = self.shared().held_at.lock();
        held_at.retain(|_, start| start.elapsed() < REMEMBERED_TIME);
        held_at.insert(self.id().to_owned(), Instant::now());
    }
}

fn marker_path(shared: &Shared, id: &str) -> PathBuf {
    shared.dir(id).join(HELD_FILE)
}

/// Whether the container with this ID is paused by [`Container::hold`].
pub(super) fn is_held(shared: &Shared, id: &str) -> bool {
    marker_path(shared, id).exists()
}

/// Unpauses a container if an earlier daemon has left it held. Blocks.
pub(super) fn release_leftover(shared: &Shared, id: &str) {
    let marker = marker_path(shared, id);
    if !marker.exists() {
        return;
    }
    let thawed = match shared.open_cgroup(id) {
        Ok(Some(cgroup)) => cgroup.set_freezer_state(FreezerState::Thawed),
        // A container without a cgroup has ended.
        result => result.map(drop),
    };
    match thawed {
        // If the marker cannot be removed, the next daemon tries again.
        Ok(()) => drop(files::remove(&marker)),
        Err(fault) => {
            tracing::error!(container = id, %fault, "failed to resume a paused container")
        }
    }
}
