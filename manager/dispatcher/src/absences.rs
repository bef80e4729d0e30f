//! Nodes that have just lost their session. Their load balancers keep the last endpoint table, so a
//! stop waits for the restart of their daemon, or for their session with a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use store::Store;
use tokio::time::Instant;
use types::{NetworkId, NodeId};

use crate::{Answers, endpoints};

/// Time after which a node no longer delays stops.
const ABSENCE_MAX: Duration = Duration::from_secs(5);
/// Interval for checking whether absent machines still answer gossip, which has no notifications.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// The nodes without a session, each with the time since which it has had none.
pub(crate) struct Absences {
    store: Store,
    answers: Answers,
    since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Absences {
    pub(crate) fn new(store: Store, answers: Answers) -> Self {
        Self { store, answers, since: Mutex::default() }
    }

    pub(crate) fn begin(&self, node: NodeId, now: Instant) {
        self.since.lock().insert(node, now);
    }

    pub(crate) fn end(&self, node: NodeId) {
        self.since.lock().remove(&node);
    }

    /// Whether a running machine on one of these networks is expected to connect soon.
    pub(crate) fn concern(&self, networks: &BTreeSet<NetworkId>) -> bool {
        let state = self.store.state();
        let mut since = self.since.lock();
        let now = Instant::now();
        let concerns = since.iter().any(|(node, at)| {
            now < *at + ABSENCE_MAX
                && (self.answers)(*node) == Some(true)
                && !endpoints::interest(&state, *node).is_disjoint(networks)
        });
        if !concerns {
            since.retain(|_, at| now < *at + ABSENCE_MAX);
        }
        concerns
    }

    /// Waits until no absent node delays stops on these networks.
    pub(crate) async fn wait(&self, networks: &BTreeSet<NetworkId>) {
        while self.concern(networks) {
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }
}
