//! Machines that were started from a copy of a node's disk, and so have its identity.
//!
//! A registration with another boot ID than that of the node's session comes from a reboot or from
//! a copy. Only the machine of the session can tell them apart, so the leader asks it:
//!
//! ```text
//! new machine -> leader   Register(boot 2)
//! leader -> old machine   ConfirmPresence
//!   a reboot:             the connection is reset or times out, and the new session starts
//!   a copy:               PresenceConfirmed, and the new machine gets ALREADY_EXISTS
//! copy -> leader          CopyReport, periodically, so that the status of the node names it
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use store::{Action, State};
use tokio::time::Instant;
use tonic::Status;
use types::NodeId;
use types::node::{NodeState, NodeStatus};
use types::reboot::BootId;

use crate::description::HOSTNAME_BYTES_MAX;
use crate::leadership::Leadership;

/// Time for which a registration waits for the open session. Agents give up an attempt after 5 s.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after its last report at which a copy counts as gone. Agents report every 5 s.
const REPORT_VALIDITY: Duration = Duration::from_secs(15);
/// Maximum number of copies that are named for a node.
const COPIES_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The machine of the open session runs too.
    Copy,
    /// The open session has neither answered nor ended.
    Undecided,
}

/// Whether the session may belong to another machine. A daemon may be unable to read its boot ID.
fn is_other_boot(session: Option<&BootId>, registration: Option<&BootId>) -> bool {
    session.zip(registration).is_some_and(|(old, new)| old != new)
}

/// Waits until a registration in `boot_id` may take the place of the node's session.
pub(crate) async fn admit(
    leadership: &Leadership,
    node: NodeId,
    boot_id: Option<&BootId>,
) -> Result<(), Refusal> {
    let session = leadership.liveness().session(node).cloned();
    let Some(open) = session.filter(|open| is_other_boot(open.boot_id.as_ref(), boot_id)) else {
        return Ok(());
    };
    tokio::select! {
        biased;
        _ = open.ended() => Ok(()),
        () = open.confirm_presence() => Err(Refusal::Copy),
        () = tokio::time::sleep(PRESENCE_TIMEOUT) => Err(Refusal::Undecided),
    }
}

/// The copies of each node, with the times of their last reports.
#[derive(Debug, Default)]
pub(crate) struct Copies(Mutex<BTreeMap<NodeId, BTreeMap<String, Instant>>>);

impl Copies {
    /// Notes that a copy runs, and returns the status with which its stream ends.
    pub(crate) fn refuse(&self, node: NodeId, hostname: &str, addr: Option<IpAddr>) -> Status {
        let name = &hostname[..hostname.floor_char_boundary(HOSTNAME_BYTES_MAX)];
        let copy = addr.map_or_else(|| name.to_owned(), |addr| format!("{name} ({addr})"));
        let mut nodes = self.0.lock();
        let known = nodes.entry(node).or_default();
        let is_new = !known.contains_key(&copy);
        if !is_new || known.len() < COPIES_MAX {
            if is_new {
                tracing::warn!(%node, copy, "refused a machine with a copy of the node's disk");
            }
            known.insert(copy, Instant::now());
        }
        Status::already_exists("another machine is connected as this node")
    }

    /// Returns the changes of statuses. Those of nodes without a session are about to change.
    pub(crate) fn plan(
        &self,
        state: &State,
        now: Instant,
        has_session: impl Fn(NodeId) -> bool,
    ) -> Vec<Action> {
        let mut nodes = self.0.lock();
        nodes.retain(|_node, known| {
            known.retain(|_copy, reported_at| now < *reported_at + REPORT_VALIDITY);
            !known.is_empty()
        });
        let mut actions = vec![];
        for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
            let known = nodes.get(&node.id).into_iter().flat_map(BTreeMap::keys);
            let copies: Vec<String> = known.cloned().collect();
            if copies != node.status.copies && has_session(node.id) {
                let status = NodeStatus { copies, ..node.status.clone() };
                actions.push(Action::NodeStatus { node: node.id, status, description: None });
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_known_boots_can_be_two_machines() {
        for (session, registration, expected) in
            [("a", "b", true), ("a", "a", false), ("", "b", false), ("a", "", false)]
        {
            let [old, new] = [session, registration].map(BootId::new);
            assert_eq!(is_other_boot(old.as_ref(), new.as_ref()), expected, "{old:?} {new:?}");
        }
    }
}
