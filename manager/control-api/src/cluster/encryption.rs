//! Turns on the encryption of an existing swarm, and moves it to another UDP port.
//!
//! Both would cut the tasks off from each other if a firewall closed the port, so the nodes first
//! test it with real packets. The setting is then stored before the networks change, so that a new
//! network is encrypted from its start, and a repeated request completes an interrupted one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use store::{Action, State, TRANSACTION_ACTIONS_MAX};
use types::cluster::ClusterNetworkSpec;
use types::finding::Check;
use types::host_check::opening_advice;
use types::network::{Protocol, WIREGUARD_PORT_DEFAULT};
use types::network_check::NodeCheck;
use types::node::NodeState;
use types::{Network, NodeId, Version};

use crate::{ControlApi, Error, Invalid, network};

/// The network settings after a request. It may omit the mesh and WireGuard's port, which are no
/// settings of Docker.
pub(super) fn updated(
    stored: &ClusterNetworkSpec,
    requested: &ClusterNetworkSpec,
) -> Result<ClusterNetworkSpec, Error> {
    let port = requested.wireguard_port.or(stored.wireguard_port);
    let wireguard_port = port.filter(|port| *port != WIREGUARD_PORT_DEFAULT);
    let encrypt_all = requested.encrypt_all || stored.encrypt_all;
    let allowed = ClusterNetworkSpec { encrypt_all, wireguard_port, ..stored.clone() };
    let mesh = requested.mesh || stored.mesh;
    if allowed != (ClusterNetworkSpec { mesh, wireguard_port, ..requested.clone() }) {
        return Err(Error::Precondition(
            "network settings cannot be changed after the swarm is initialized, except to encrypt \
             it or to move the port of WireGuard"
                .to_owned(),
        ));
    }
    Ok(allowed)
}

impl ControlApi {
    /// Lets all nodes check themselves as if WireGuard needed this UDP port.
    pub async fn check_wireguard_port(&self, port: u32) -> Result<Vec<NodeCheck>, Error> {
        let Some(port) = u16::try_from(port).ok().filter(|port| *port != 0) else {
            let problem = format!("{port} is not a valid port: use 1 to 65535");
            return Err(Invalid::new("PlannedWireguardPort", problem).into());
        };
        self.leader.check_wireguard_port(port).await
    }

    /// If a request changes the encryption or its port, fails unless the tunnels will work.
    pub(super) async fn check_tunnels(
        &self,
        requested: &ClusterNetworkSpec,
        version: Version,
    ) -> Result<(), Error> {
        let cluster = self.stored_cluster()?;
        if cluster.meta.version != version {
            return Err(Error::Stale { object: "the swarm".to_owned() });
        }
        let stored = &cluster.spec.network;
        let planned = updated(stored, requested)?;
        if planned == *stored {
            return Ok(());
        }
        let state = self.state();
        self.check_upgraded(&state)?;
        let port = planned.wireguard_port();
        let mut holders = state.allocations().port_holders(Protocol::Udp, port);
        if let Some(service) = holders.find_map(|(holder, _)| state.service(holder)) {
            return Err(Error::Precondition(format!(
                "service {} publishes {port}/udp: choose another --wireguard-port",
                service.spec.name
            )));
        }
        let checks = self.leader.check_wireguard_port(port).await?;
        let mut problems = machine_problems(&state, &checks, port);
        problems.extend(closed_ports(&state, &checks, port));
        if problems.is_empty() {
            return Ok(());
        }
        Err(Error::Precondition(format!(
            "nothing has changed, because tasks would no longer reach each other:\n  {}",
            problems.join("\n  ")
        )))
    }

    /// Encrypts the networks that are older than the setting `encrypt_all`.
    pub(super) async fn encrypt_networks(&self) -> Result<(), Error> {
        let next_batch = || {
            let state = self.state();
            let outdated = state.networks().filter_map(|stored| {
                let mut changed = Network::clone(stored);
                network::apply_defaults(&state, &mut changed.spec);
                (changed.spec != stored.spec).then(|| Action::Update(changed.into()))
            });
            // The proposal may add an action that raises the level of the swarm.
            let actions: Vec<_> = outdated.take(TRANSACTION_ACTIONS_MAX - 1).collect();
            let is_done = actions.is_empty();
            Ok((actions, is_done))
        };
        while !self.propose_with_retries(next_batch).await? {}
        Ok(())
    }
}

/// The nodes that cannot start a tunnel on `port`, or have not said so. A node that is down has no
/// tasks to cut off.
fn machine_problems(state: &State, checks: &[NodeCheck], port: u16) -> Vec<String> {
    let problem_of = |check: &NodeCheck| {
        state.node(check.node).filter(|node| node.status.state != NodeState::Down)?;
        let mut findings = check.host.findings.iter();
        let problem = if !check.problem.is_empty() {
            format!("{}: try again when it is ready", check.problem)
        } else if check.host.wireguard_port != Some(port) {
            "it has tested the port of another request: try again".to_owned()
        } else if check.host.is_wireguard_port_taken {
            format!("{port}/udp is in use by another program: choose another --wireguard-port")
        } else {
            let finding =
                findings.find(|finding| finding.is_error && finding.check == Check::Kernel)?;
            format!("{}: {}", finding.problem, finding.remedy)
        };
        Some(format!("{}: {problem}", check.hostname))
    };
    checks.iter().filter_map(problem_of).collect()
}

/// The nodes at whose `port` the packets of other nodes do not arrive.
fn closed_ports(state: &State, checks: &[NodeCheck], port: u16) -> Vec<String> {
    let name = format!("{port}/udp");
    let responding: BTreeMap<NodeId, &NodeCheck> = checks
        .iter()
        .filter(|check| check.problem.is_empty())
        .map(|check| (check.node, check))
        .collect();
    let addresses = |node: NodeId| -> Vec<IpAddr> {
        let description = state.node(node).and_then(|node| node.description.as_ref());
        // Nodes prefer IPv4, so one address is enough.
        let preferred =
            description.and_then(|description| description.network.data_path.iter().min());
        preferred.copied().into_iter().collect()
    };
    let problem_of = |check: &&NodeCheck| {
        let blocked = check.host.blocked.iter().filter(|path| path.port == name);
        let senders: Vec<&NodeCheck> =
            blocked.filter_map(|path| responding.get(&path.from).copied()).collect();
        let first = senders.first()?;
        // The workers of a mesh can have any address.
        let sources: Vec<IpAddr> = if state.is_mesh() {
            vec![]
        } else {
            senders.iter().flat_map(|sender| addresses(sender.node)).collect()
        };
        let advice = opening_advice(check.host.firewall, port, &sources);
        Some(format!(
            "{}: packets from {} to {name} do not arrive: {advice}",
            check.hostname, first.hostname
        ))
    };
    responding.values().filter_map(problem_of).collect()
}

#[cfg(test)]
mod tests {
    use types::feature_level::FEATURE_LEVEL;
    use types::network::NetworkDriver;
    use types::{ClusterSpec, NetworkSpec};

    use super::*;
    use crate::ClusterUpdate;
    use crate::testing::Fixture;

    #[test]
    fn only_encryption_and_its_port_can_change() {
        let plain = ClusterNetworkSpec::default();
        let encrypted = ClusterNetworkSpec { encrypt_all: true, ..plain.clone() };
        let on_port = |port| ClusterNetworkSpec { wireguard_port: Some(port), ..encrypted.clone() };
        let mesh = ClusterNetworkSpec { mesh: true, ..encrypted.clone() };
        let other_vxlan = ClusterNetworkSpec { data_path_port: 4790, ..plain.clone() };
        for (stored, requested, expected) in [
            (&plain, &encrypted, Some(&encrypted)),
            (&encrypted, &on_port(443), Some(&on_port(443))),
            (&on_port(443), &encrypted, Some(&on_port(443))),
            (&on_port(443), &on_port(WIREGUARD_PORT_DEFAULT), Some(&encrypted)),
            (&mesh, &encrypted, Some(&mesh)),
            (&encrypted, &plain, None),
            (&encrypted, &mesh, None),
            (&plain, &other_vxlan, None),
        ] {
            assert_eq!(
                updated(stored, requested).ok().as_ref(),
                expected,
                "{stored:?} {requested:?}"
            );
        }
    }

    #[tokio::test]
    async fn all_existing_overlays_are_encrypted() {
        let fixture = Fixture::single_manager().await;
        let api = &fixture.api;
        let overlays = (0..TRANSACTION_ACTIONS_MAX).map(|_| NetworkDriver::Overlay);
        for (number, driver) in overlays.chain([NetworkDriver::Bridge]).enumerate() {
            let spec = NetworkSpec { name: format!("n{number}"), driver, ..NetworkSpec::default() };
            api.create_network(spec).await.unwrap();
        }
        let stored = api.stored_cluster().unwrap();
        let network = ClusterNetworkSpec { encrypt_all: true, ..stored.spec.network.clone() };
        let spec = Some((ClusterSpec { network, ..stored.spec.clone() }, stored.meta.version));
        api.update_cluster(ClusterUpdate { spec, ..ClusterUpdate::default() }).await.unwrap();
        for network in api.state().networks() {
            assert_eq!(
                network.spec.encrypted,
                network.spec.driver == NetworkDriver::Overlay,
                "{}",
                network.spec.name
            );
        }
        assert_eq!(api.level(), Some(FEATURE_LEVEL));
    }
}
