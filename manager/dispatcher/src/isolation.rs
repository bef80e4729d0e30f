//! Marks nodes as isolated: they are connected to the leader, but do not answer its gossip.
//!
//! A node opens its session itself, so it becomes ready even behind NAT or a firewall that no other
//! node gets through. Its overlay networks and `exec` do not work then. Gossip needs both
//! directions, and so reveals such a node:
//!
//! ```text
//! check    1  2  3  4          5  6
//! answers  no no no no         no yes
//! status   ready    isolated      ready
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, State};
use types::node::{NodeState, NodeStatus};
use types::{Node, NodeId};

pub(crate) const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// Number of checks in a row without an answer. Gossip needs a moment to reach a new node.
const SILENT_CHECKS_MAX: u32 = 4;

const ISOLATED: &str = "it is connected, but the leader does not reach it";

#[derive(Debug, Default)]
pub(crate) struct IsolationCheck {
    /// For each node that does not answer, the number of checks since it last did.
    silent_checks: BTreeMap<NodeId, u32>,
}

impl IsolationCheck {
    /// Returns the changes of statuses. `answers` is `None` for a node that cannot be judged.
    pub(crate) fn plan(
        &mut self,
        state: &State,
        answers: impl Fn(&Node) -> Option<bool>,
    ) -> Vec<Action> {
        let earlier = std::mem::take(&mut self.silent_checks);
        let mut actions = vec![];
        for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
            let Some(has_answered) = answers(node) else { continue };
            let count = if has_answered { 0 } else { earlier.get(&node.id).unwrap_or(&0) + 1 };
            if count > 0 {
                self.silent_checks.insert(node.id, count.min(SILENT_CHECKS_MAX));
            }
            let is_isolated = count >= SILENT_CHECKS_MAX;
            if is_isolated != node.status.is_isolated() {
                let message = if is_isolated { ISOLATED.to_owned() } else { String::new() };
                let status = NodeStatus { message, ..node.status.clone() };
                actions.push(Action::NodeStatus { node: node.id, status, description: None });
            }
        }
        actions
    }
}
