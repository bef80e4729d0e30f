//! Nodes that have just lost their session. Their load balancers keep the last endpoint table and
//! still send clients to a task that must stop. The stop therefore waits until they have a session
//! again. It waits at most [`ABSENCE_MAX`], and only while their machines answer gossip.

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
    /// Whether the machine of a node answers gossip; `None` if gossip has never reached it.
    answers_gossip: Answers,
    since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Absences {
    pub(crate) fn new(store: Store, answers_gossip: Answers) -> Self {
        Self { store, answers_gossip, since: Mutex::default() }
    }

    pub(crate) fn begin(&self, node: NodeId, now: Instant) {
        self.since.lock().insert(node, now);
    }

    pub(crate) fn end(&self, node: NodeId) {
        self.since.lock().remove(&node);
    }

    /// Whether a node on one of these networks is expected to connect soon: it has lost its session
    /// recently, and its machine still answers gossip. Also forgets the absences that have expired.
    pub(crate) fn is_node_awaited_on(&self, networks: &BTreeSet<NetworkId>) -> bool {
        let state = self.store.state();
        let mut since = self.since.lock();
        let now = Instant::now();
        since.retain(|_, absent_since| now < *absent_since + ABSENCE_MAX);
        since.keys().any(|node| {
            (self.answers_gossip)(*node) == Some(true)
                && !endpoints::networks_of_node(&state, *node).is_disjoint(networks)
        })
    }

    /// Waits until no absent node delays stops on these networks.
    pub(crate) async fn wait(&self, networks: &BTreeSet<NetworkId>) {
        while self.is_node_awaited_on(networks) {
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }
}
