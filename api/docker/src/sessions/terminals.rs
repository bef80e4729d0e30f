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
    /// Finds or creates the channel for a container's terminal size, and removes unused ones. Those
    /// of local containers stay, because a resize can precede the attach.
    pub(crate) fn size_channel(
        &self,
        id: TaskId,
        containers: &Containers,
    ) -> watch::Sender<Option<TerminalSize>> {
        let local_ids: BTreeSet<TaskId> = containers.local_ids().into_iter().collect();
        let mut sizes = self.0.lock();
        // The map itself holds one sender, so any further one belongs to a request.
        sizes.retain(|other_id, sender| sender.sender_count() > 1 || local_ids.contains(other_id));
        sizes.entry(id).or_default().clone()
    }
}
