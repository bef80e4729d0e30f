//! The sizes of the terminals of containers.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use proto::containers::TerminalSize;
use tokio::sync::watch;
use types::TaskId;
use worker_api::containers::Containers;

type Sizes = BTreeMap<TaskId, watch::Sender<Option<TerminalSize>>>;

/// The sizes of terminals. Clients set them with other requests than the one that attaches.
#[derive(Default)]
pub(crate) struct Terminals(Mutex<Sizes>);

impl Terminals {
    /// The size of a terminal. Forgets those that neither a client nor a local container needs.
    pub(crate) fn of(
        &self,
        id: TaskId,
        containers: &Containers,
    ) -> watch::Sender<Option<TerminalSize>> {
        let existing: BTreeSet<TaskId> = containers.local_ids().into_iter().collect();
        let mut sizes = self.0.lock();
        sizes.retain(|id, size| size.sender_count() > 1 || existing.contains(id));
        sizes.entry(id).or_default().clone()
    }
}
