//! Reservations, which let only one removal, import, export or move work on a volume at a time.

use std::sync::Arc;

use crate::Error;
use crate::store::{Shared, State};

/// The operation that has reserved a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Removal,
    Import,
    /// An export for which the containers are paused.
    PausedExport,
    /// An export after its pause, while no new container, which could change files, has started.
    QuietExport,
    /// An export during which containers may write. A new container turns `QuietExport` into this.
    Export,
    /// The move with this ID sends the volume to another node.
    Send(u64),
    /// The move with this ID receives the volume from another node.
    Receive(u64),
}

impl Purpose {
    /// Whether further containers may start to use the volume.
    pub(crate) fn permits_containers(self) -> bool {
        match self {
            Self::Removal | Self::Import | Self::PausedExport | Self::Receive(_) => false,
            Self::QuietExport | Self::Export | Self::Send(_) => true,
        }
    }

    /// The error for another operation that needs the reserved volume.
    pub(crate) fn busy_error(self, volume: &str) -> Error {
        let activity = match self {
            Self::Removal => "removed",
            Self::Import => "imported",
            Self::PausedExport | Self::QuietExport | Self::Export => "exported",
            Self::Send(_) | Self::Receive(_) => "moved",
        };
        Error::busy(volume, format!("it is being {activity}"))
    }
}

/// Excludes other operations on a volume until it is dropped. Dropping it locks the store's state,
/// so never drop it while that lock is held.
#[derive(Debug)]
pub(crate) struct Reservation {
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: String,
}

impl Reservation {
    /// Fails if the name is already reserved. `state` must be the locked state of `shared`.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        state: &mut State,
        name: &str,
        purpose: Purpose,
    ) -> Result<Self, Error> {
        if let Some(other) = state.reserved.get(name) {
            return Err(other.busy_error(name));
        }
        state.reserved.insert(name.to_owned(), purpose);
        Ok(Self { shared: Arc::clone(shared), name: name.to_owned() })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shared.lock().reserved.remove(&self.name);
    }
}
