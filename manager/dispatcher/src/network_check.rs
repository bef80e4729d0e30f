//! Network checks: compares the networks of a node with its endpoint table, and the endpoint table
//! with the store. On request, the node also checks its host: its connections and its clock.
//!
//! A session first audits the table: it derives all records again, and compares them with the sent
//! ones. The session may not have processed the latest commits yet, so a record only counts as
//! *stale* if a second audit finds the difference again. Then the node compares its networks. Its
//! response contains a fingerprint of its records, which must match those that were sent.
//!
//! ```text
//! Idle      a caller waits: audit       no difference: Sent; otherwise Audited
//! Audited   after 300 ms: audit again   send the stale records, then Sent
//! Sent      the node responds           answer the callers, then Idle
//! ```

use std::sync::Arc;
use std::time::Duration;

use proto::dispatcher as wire;
use store::State;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::host_check::{CheckedNode, HostCheck, HostCheckOrder};
use types::network::DATA_PATH_PORT_DEFAULT;
use types::network_check::{NetworkCheck, NodeCheck};
use types::node::NodeState;
use types::{Node, NodeId, Timestamp};

use crate::endpoints::{SentEndpoints, Stale};

/// Time between the two audits, in which the session processes the commits that it lacked.
const SECOND_AUDIT_DELAY: Duration = Duration::from_millis(300);
/// Maximum number of waiting callers per node, which the mailbox enforces.
pub(crate) const WAITING_MAX: usize = 16;

/// A caller that waits for the result of a node.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) reply: oneshot::Sender<CheckResult>,
    /// Whether to check the host, too.
    pub(crate) with_host: bool,
    /// See [`HostCheckOrder::planned_wireguard_port`].
    pub(crate) planned_wireguard_port: Option<u16>,
}

/// A [`NodeCheck`] without the node's ID and hostname. As there, `problem` is empty on success,
/// `stale` describes the records that were sent again, and `host` is empty unless it was checked.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckResult {
    problem: String,
    stale: Vec<String>,
    record_count: u64,
    fingerprint: u64,
    networks: NetworkCheck,
    host: HostCheck,
}

impl CheckResult {
    pub(crate) fn problem(message: &str) -> Self {
        Self { problem: message.to_owned(), ..Self::default() }
    }

    pub(crate) fn into_node_check(self, node: NodeId, hostname: String) -> NodeCheck {
        NodeCheck {
            node,
            hostname,
            problem: self.problem,
            stale: self.stale,
            records: self.record_count,
            fingerprint: self.fingerprint,
            check: self.networks,
            host: self.host,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Checks {
    waiting: Vec<Caller>,
    stage: Stage,
    last_id: u64,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Some records differ: the second audit follows at this time.
    Audited { again_at: Instant, first_audit: Stale },
    /// The check was sent for `waiting[..caller_count]`; later callers wait for the next one.
    Sent { id: u64, caller_count: usize, result: CheckResult },
}

#[derive(Debug)]
pub(crate) enum Step {
    Wait,
    /// Send these records again, and then call [`Checks::start_check`].
    SendStale(Stale),
    /// Send the check with this ID to the node.
    SendCheck {
        id: u64,
        with_host: bool,
        planned_wireguard_port: Option<u16>,
    },
}

impl Checks {
    pub(crate) fn add_callers(&mut self, callers: Vec<Caller>) {
        self.waiting.extend(callers);
    }

    /// Waits until the next step is due, forever if there is none. Cancel safe.
    pub(crate) async fn due(&self) {
        match &self.stage {
            Stage::Audited { again_at, .. } => tokio::time::sleep_until(*again_at).await,
            Stage::Idle if !self.waiting.is_empty() => {}
            Stage::Idle | Stage::Sent { .. } => std::future::pending().await,
        }
    }

    /// Audits the endpoint table, and returns what the session must do next.
    pub(crate) fn evaluate(&mut self, sent: &SentEndpoints, state: &State, node: NodeId) -> Step {
        let found = Stale::find(sent, state, node);
        match std::mem::take(&mut self.stage) {
            Stage::Idle if found.is_empty() => self.start_check(Stale::default(), sent),
            Stage::Idle => {
                let again_at = Instant::now() + SECOND_AUDIT_DELAY;
                self.stage = Stage::Audited { again_at, first_audit: found };
                Step::Wait
            }
            Stage::Audited { first_audit, .. } => {
                let stale = found.persisting(&first_audit);
                if stale.is_empty() {
                    return self.start_check(stale, sent);
                }
                // The caller sends the stale records, and then calls `start_check`.
                self.stage = Stage::Idle;
                Step::SendStale(stale)
            }
            stage @ Stage::Sent { .. } => {
                self.stage = stage;
                Step::Wait
            }
        }
    }

    /// Creates the check, after the stale records were sent.
    pub(crate) fn start_check(&mut self, stale: Stale, sent: &SentEndpoints) -> Step {
        let (record_count, fingerprint) = sent.count_and_fingerprint();
        self.last_id += 1;
        self.stage = Stage::Sent {
            id: self.last_id,
            caller_count: self.waiting.len(),
            result: CheckResult {
                stale: stale.descriptions(),
                record_count,
                fingerprint,
                ..CheckResult::default()
            },
        };
        Step::SendCheck {
            id: self.last_id,
            with_host: self.waiting.iter().any(|caller| caller.with_host),
            planned_wireguard_port: self
                .waiting
                .iter()
                .find_map(|caller| caller.planned_wireguard_port),
        }
    }

    /// Passes the node's response to the callers. Returns whether the session must send all records
    /// again, because those of the node differ from the sent ones.
    pub(crate) fn on_response(&mut self, response: wire::NetworksChecked, now: Timestamp) -> bool {
        let (caller_count, mut result) = match std::mem::take(&mut self.stage) {
            Stage::Sent { id, caller_count, result } if id == response.id => (caller_count, result),
            // A response to no current check is ignored.
            other => {
                self.stage = other;
                return false;
            }
        };
        let has_other_records = response.fingerprint != result.fingerprint;
        if has_other_records {
            let mismatch = "its records do not match: all records are sent again";
            result.stale.push(mismatch.to_owned());
        }
        result.problem = response.error;
        // A node that reports an error may send no result, which counts as an empty one.
        match response.check.unwrap_or_default().try_into() {
            Ok(check) => result.networks = check,
            Err(error) => result.problem = format!("invalid response from the node: {error}"),
        }
        match response.host.map(HostCheck::try_from) {
            Some(Ok(host)) => {
                result.host = host;
                result.host.clock_offset_ms = offset_ms(result.host.time, now);
            }
            Some(Err(error)) => result.problem = format!("invalid response from the node: {error}"),
            None => {}
        }
        for caller in self.waiting.drain(..caller_count) {
            // The caller may have dropped the receiver.
            drop(caller.reply.send(result.clone()));
        }
        has_other_records
    }
}

/// Milliseconds by which the clock of a node is ahead of that of this manager.
fn offset_ms(node_time: Timestamp, now: Timestamp) -> i64 {
    let millis = |offset: Duration| i64::try_from(offset.as_millis()).unwrap_or(i64::MAX);
    if node_time < now { -millis(now.since(node_time)) } else { millis(node_time.since(now)) }
}

/// The order to check a host, with the nodes to which it must test its connections.
pub(crate) fn host_check_order(
    state: &State,
    planned_wireguard_port: Option<u16>,
) -> HostCheckOrder {
    let nodes = state.nodes().filter(|node| node.status.state != NodeState::Down);
    let checked = |node: &Arc<Node>| {
        let description = node.description.as_ref();
        let manager = node.manager_status.as_ref();
        CheckedNode {
            node: node.id,
            data_path: description
                .map_or_else(Vec::new, |description| description.network.data_path.clone()),
            // An address that is not `ip:port` cannot be tested.
            manager: manager.and_then(|manager| manager.addr.parse().ok()),
            other_manager_addrs: node.other_manager_addrs().collect(),
        }
    };
    HostCheckOrder {
        nodes: nodes.map(checked).collect(),
        planned_wireguard_port,
        data_path_port: state
            .cluster()
            .map_or(DATA_PATH_PORT_DEFAULT, |cluster| cluster.spec.network.data_path_port),
    }
}
