//! The sizes of the terminals of containers.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use proto::containers::TerminalSize;
use tokio::sync::watch;
use types::TaskId;
use worker_api::containers::Containers;

type Sizes = BTreeMap<TaskId, watch::Sender<Option<TerminalSize>>>;

/// Passes terminal sizes from resize requests to the attach sessions of the same container.
#[derive(Default)]
pub(crate) struct Terminals(Mutex<Sizes>);

impl Terminals {
    /// The channel for a container's terminal size. Also removes the entries that no request holds
    /// and that belong to no existing local container.
    pub(crate) fn of(
        &self,
        id: TaskId,
        containers: &Containers,
    ) -> watch::Sender<Option<TerminalSize>> {
        let local_ids: BTreeSet<TaskId> = containers.local_ids().into_iter().collect();
        let mut sizes = self.0.lock();
        sizes.retain(|id, size| size.sender_count() > 1 || local_ids.contains(id));
        sizes.entry(id).or_default().clone()
    }
}
