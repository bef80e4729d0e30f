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

use crate::loop_context::LoopContext;

/// Interval for selecting nodes. After an election, it gives nodes time to find the leader on their
/// own. It is short, because a node that has long had no leader rarely retries by itself.
const PERIOD: Duration = Duration::from_millis(500);
/// Bounds of the delay before a node is contacted again, which doubles with each attempt.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(16);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of nodes that are contacted at the same time.
const CALLS_MAX: usize = 128;

pub(crate) async fn run(context: LoopContext) {
    let shutdown = context.shutdown.clone();
    shutdown.run_until_cancelled(announce(&context)).await;
}

async fn announce(context: &LoopContext) {
    let leader = &context.leader;
    let mut schedule = Schedule::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        let state = leader.store.state();
        let lacks_session = |node: NodeId| !leader.dispatcher.has_session(node);
        let due = schedule.select(&state, lacks_session, Instant::now());
        context.monitor.record_run(leader.system.now(), state.version(), due.len());
        let request = announcement(&state);
        let calls = due.into_iter().map(|(node, addr)| {
            let dialer = leader.nodes.clone();
            let request = request.clone();
            async move {
                let call = async {
                    let channel = dialer.dial_node(node, addr).await?;
                    NodeClient::new(channel).announce_managers(request).await?;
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
        });
        let calls = futures::stream::iter(calls).buffer_unordered(CALLS_MAX);
        calls.collect::<()>().await;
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
    fn select(
        &mut self,
        state: &State,
        lacks_session: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Vec<(NodeId, IpAddr)> {
        let lost: BTreeMap<NodeId, IpAddr> = state
            .nodes()
            .filter(|node| lacks_session(node.id))
            .filter_map(|node| Some((node.id, node.status.addr?)))
            .collect();
        self.attempts.retain(|node, _| lost.contains_key(node));
        let mut due = vec![];
        for (node, addr) in lost {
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
    async fn lost_nodes_are_contacted_less_and_less_often() {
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
        let lost_node = NodeId::from_number(1);
        let mut schedule = Schedule::default();
        let start = Instant::now();
        let mut contacted = vec![];
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            // The second node has a session.
            let due = schedule.select(&state, |node| node != NodeId::from_number(2), now);
            contacted.extend(due.iter().map(|(node, _)| (second, *node)));
        }
        let expected = [0, 1, 3, 7, 15, 31, 47].map(|second| (second, lost_node));
        assert_eq!(contacted, expected);
        // A session resets the delay: after it has ended, the node is contacted immediately.
        let now = start + Duration::from_secs(60);
        assert!(schedule.select(&state, |_| false, now).is_empty());
        assert_eq!(schedule.select(&state, |node| node == lost_node, now).len(), 1);
    }
}
