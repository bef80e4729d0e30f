//! Operations that need a volume for themselves for a while.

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
    /// An export whose pause has ended, and since which no container has attached the volume.
    QuietExport,
    /// An export during which containers may write. A `QuietExport` becomes this at an attach.
    Export,
    /// The source of the move with this ID.
    Send(u64),
    /// The target of the move with this ID.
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
    pub(crate) fn busy(self, volume: &str) -> Error {
        let activity = match self {
            Self::Removal => "removed",
            Self::Import => "imported",
            Self::PausedExport | Self::QuietExport | Self::Export => "exported",
            Self::Send(_) | Self::Receive(_) => "moved",
        };
        Error::Busy { volume: volume.to_owned(), reason: format!("it is being {activity}") }
    }
}

/// Excludes other operations on a volume until it is dropped. Dropping it locks the store's state.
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
            return Err(other.busy(name));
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
