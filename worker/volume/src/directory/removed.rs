//! The files with the names of recently removed volumes. Their loss is safe: the managers then count
//! a removal that they have missed as a lost volume, and a user decides.

use std::collections::VecDeque;

use super::{Directory, read_json, save_json};

const REMOVED: &str = ".removed.json";
const GIVEN_UP: &str = ".given-up.json";
/// Number of recently removed volumes whose names a node reports to the managers.
const NAMES_MAX: usize = 64;

/// The names of the volumes that were removed on request, the latest one last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedVolumes {
    pub all: VecDeque<String>,
    /// Those whose data a user has given up.
    pub given_up: VecDeque<String>,
}

/// The meaning of a removal for the data of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// The user has named the volume or its stack.
    GiveUp,
    /// The same, and the data may be deleted if the trash cannot keep it.
    Force,
    /// The user has only asked to remove what is unused.
    Prune,
    /// The volume goes with a container that was never meant to stay, as after `run --rm`.
    Cleanup,
}

impl RemovedVolumes {
    pub(crate) fn add(&mut self, name: &str, intent: Intent) {
        self.retain(|other| other != name);
        let given_up =
            matches!(intent, Intent::GiveUp | Intent::Force).then_some(&mut self.given_up);
        for names in given_up.into_iter().chain([&mut self.all]) {
            names.push_back(name.to_owned());
            if names.len() > NAMES_MAX {
                names.pop_front();
            }
        }
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&String) -> bool) {
        self.all.retain(&stays);
        self.given_up.retain(&stays);
    }
}

impl Directory {
    pub(crate) fn read_removed(&self) -> RemovedVolumes {
        let read = |file| read_json(&self.root.join(file)).unwrap_or_default();
        RemovedVolumes { all: read(REMOVED), given_up: read(GIVEN_UP) }
    }

    /// An error is only logged, because users remove volumes to make room on a full disk.
    pub(crate) fn save_removed(&self, removed: &RemovedVolumes) {
        for (file, names) in [(REMOVED, &removed.all), (GIVEN_UP, &removed.given_up)] {
            let path = self.root.join(file);
            if let Err(error) = save_json(&path, names) {
                tracing::warn!(%error, "failed to save the names of removed volumes");
                // The old list may name a volume that exists again, and would hide its loss.
                drop(files::remove(&path));
            }
        }
    }
}
