//! Checks the networks of all nodes for a user.

use std::sync::Arc;
use std::time::Duration;

use store::State;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::address_conflict;
use types::network_check::NodeCheck;
use types::node::NodeState;

use crate::Dispatcher;
use crate::leadership::DOUBTS;
use crate::network_check::CheckResult;

/// Time limit for the check on a node.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(20);

impl Dispatcher {
    /// Checks the networks of all nodes, and with `with_hosts` also their machines. Unresponsive
    /// nodes are listed with the reason. `None` unless this manager is the leader until the end.
    #[boxed::future]
    pub async fn check_networks(&self, with_hosts: bool) -> Option<Vec<NodeCheck>> {
        self.check_nodes(with_hosts, None).await
    }

    /// Like [`Self::check_networks`] with hosts, but as if WireGuard needed this UDP port.
    #[boxed::future]
    pub async fn check_wireguard_port(&self, port: u16) -> Option<Vec<NodeCheck>> {
        let with_hosts = true;
        self.check_nodes(with_hosts, Some(port)).await
    }

    async fn check_nodes(
        &self,
        with_hosts: bool,
        planned_wireguard_port: Option<u16>,
    ) -> Option<Vec<NodeCheck>> {
        let leadership = self.leadership()?;
        let deadline = Instant::now() + RESPONSE_TIME_MAX;
        let state = leadership.store.state();
        let mut requests = Vec::new();
        for node in state.nodes() {
            let session = leadership.liveness().session(node.id).cloned();
            let response = match (session, node.status.state) {
                (Some(session), _) => session
                    .request_check(with_hosts, planned_wireguard_port)
                    .ok_or("too many checks are waiting for this node"),
                (None, NodeState::Down) => Err("the node is down"),
                (None, NodeState::Disconnected) => {
                    Err("swarmd is not connected, but the machine answers")
                }
                (None, NodeState::Unknown) => Err(DOUBTS
                    .into_iter()
                    .find(|doubt| node.status.message == *doubt)
                    .unwrap_or("the leader is waiting for the node to connect")),
                (None, NodeState::Ready) => Err("the node is not connected"),
            };
            requests.push((node.id, node.hostname(), response));
        }
        let mut checks = Vec::new();
        for (node, hostname, response) in requests {
            let result = match response {
                Ok(response) => {
                    let waiting = await_result(response, deadline);
                    leadership.ended.run_until_cancelled(waiting).await?
                }
                Err(problem) => CheckResult::problem(problem),
            };
            checks.push(result.into_node_check(node, hostname));
        }
        // If this manager has lost its leadership meanwhile, all sessions have ended. The results
        // would then blame healthy nodes for lost connections, so they are discarded.
        if !Arc::ptr_eq(&self.leadership()?, &leadership) {
            return None;
        }
        if with_hosts {
            add_address_conflicts(&mut checks, &leadership.store.state());
        }
        checks.sort_by_cached_key(|check| (check.hostname.clone(), check.node));
        Some(checks)
    }
}

/// Adds the conflicts between the subnets of networks and those of each machine.
fn add_address_conflicts(checks: &mut [NodeCheck], state: &State) {
    for check in checks {
        let node = state.node(check.node).map(Arc::as_ref);
        let conflicts = state.networks().filter_map(|network| {
            Some(address_conflict::network_conflict(network, node)?.finding(network))
        });
        check.host.findings.extend(conflicts);
    }
}

async fn await_result(response: oneshot::Receiver<CheckResult>, deadline: Instant) -> CheckResult {
    match tokio::time::timeout_at(deadline, response).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => CheckResult::problem("the connection to the node was lost"),
        Err(_) => CheckResult::problem("the node did not respond in time"),
    }
}
