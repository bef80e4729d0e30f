//! Contacts nodes that have no session with the leader, and announces the managers to them.
//!
//! A node only knows the managers of its last session. It cannot find new managers that replaced
//! these while it was off, or that were restored from a backup at other addresses. An old manager
//! that returns after a recovery also learns from the announcement that it was replaced.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use proto::node::node_client::NodeClient;
use proto::node::{AnnounceManagersRequest, AnnouncedManager};
use store::State;
use tokio::time::Instant;
use types::NodeId;

use crate::NodeDialer;
use crate::loop_context::LoopContext;

/// Interval for selecting nodes. The first one lets nodes find a newly elected leader on their own.
/// A longer one would delay nodes whose own retries have become rare after a long outage.
const PERIOD: Duration = Duration::from_millis(500);
/// Bounds of the delay before a node is contacted again, which doubles with each attempt.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(16);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of nodes that are contacted at the same time.
const CALLS_MAX: usize = 128;

pub(crate) async fn run(context: LoopContext) {
    context.term_ended.run_until_cancelled(announce(&context)).await;
}

async fn announce(context: &LoopContext) {
    let leader = &context.leader;
    let mut schedule = Schedule::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        let state = leader.store.state();
        let lacks_session = |node: NodeId| !leader.dispatcher.has_session(node);
        let due = schedule.take_due(&state, lacks_session, Instant::now());
        let queue_length = due.len();
        context.monitor.record_run(leader.system.now(), state.version(), queue_length);
        // Behind NAT, only the mesh reaches a node. But a node has no tunnel to a manager that it
        // does not know yet, so its own address is tried too.
        let in_mesh = due.iter().filter(|_| state.is_mesh());
        let mut targets: Vec<_> = in_mesh
            .filter_map(|(node, _)| Some((*node, state.peer_address(state.node(*node)?)?)))
            .collect();
        targets.extend(due);
        let contact_node = |(node, addr)| contact(&*leader.node_dialer, node, addr, &state);
        futures::stream::iter(targets).for_each_concurrent(CALLS_MAX, contact_node).await;
    }
}

async fn contact(dialer: &dyn NodeDialer, node: NodeId, addr: IpAddr, state: &State) {
    let call = async {
        let channel = dialer.dial_node(node, addr).await?;
        NodeClient::new(channel).announce_managers(announcement(state)).await?;
        Ok::<_, raft::BoxError>(())
    };
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(())) => tracing::info!(%node, %addr, "announced the managers to a node"),
        Ok(Err(error)) => {
            let error = failure::chain(&*error);
            tracing::debug!(%node, %addr, error, "failed to contact node");
        }
        Err(_) => tracing::debug!(%node, %addr, "node does not respond"),
    }
}

fn announcement(state: &State) -> AnnounceManagersRequest {
    let members = state.managers().filter_map(|node| node.manager_status.as_ref());
    let cluster = state.cluster();
    AnnounceManagersRequest {
        managers: members
            .map(|member| AnnouncedManager { raft_id: member.raft_id, addr: member.addr.clone() })
            .collect(),
        // The time of the last recovery, or 0 if there was none.
        recovered_at: cluster.map_or(0, |cluster| cluster.access.recovered_at.0),
    }
}

/// Time of the next attempt for each node without a session, and the delay after it.
#[derive(Debug, Default)]
struct Schedule {
    attempts: BTreeMap<NodeId, (Instant, Duration)>,
}

impl Schedule {
    /// Returns the nodes whose attempt is due, and schedules their next one.
    fn take_due(
        &mut self,
        state: &State,
        lacks_session: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Vec<(NodeId, IpAddr)> {
        let unconnected: BTreeMap<NodeId, IpAddr> = state
            .nodes()
            .filter(|node| lacks_session(node.id))
            .filter_map(|node| Some((node.id, node.status.addr?)))
            .collect();
        self.attempts.retain(|node, _| unconnected.contains_key(node));
        let mut due = vec![];
        for (node, addr) in unconnected {
            let (next_at, pause) = self.attempts.entry(node).or_insert((now, RETRY_PAUSE_MIN));
            if *next_at <= now {
                due.push((node, addr));
                *next_at = now + *pause;
                *pause = (*pause * 2).min(RETRY_PAUSE_MAX);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use store::testing::LocalProposer;
    use store::{Action, Propose as _, Store};
    use types::Node;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn nodes_without_a_session_are_contacted_less_and_less_often() {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        for number in 1..=3 {
            let mut node = Node::new(NodeId::from_number(number));
            // The third node has never connected.
            node.status.addr = (number < 3).then_some([10, 0, 0, 1].into());
            let action = Action::Create(node.into());
            proposer.propose(vec![action]).await.unwrap();
        }
        let state = store.state();
        let unconnected_node = NodeId::from_number(1);
        let mut schedule = Schedule::default();
        let start = Instant::now();
        let mut contacted = vec![];
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            // The second node has a session.
            let due = schedule.take_due(&state, |node| node != NodeId::from_number(2), now);
            contacted.extend(due.iter().map(|(node, _)| (second, *node)));
        }
        let expected = [0, 1, 3, 7, 15, 31, 47].map(|second| (second, unconnected_node));
        assert_eq!(contacted, expected);
        // A session resets the delay: after it has ended, the node is contacted immediately.
        let now = start + Duration::from_secs(60);
        assert!(schedule.take_due(&state, |_| false, now).is_empty());
        assert_eq!(schedule.take_due(&state, |node| node == unconnected_node, now).len(), 1);
    }
}
