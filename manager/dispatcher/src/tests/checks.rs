//! The leader requests a check of its networks from each node (`swarmctl network verify`).

use store::Action;
use types::network::AddressPool;
use types::node::{NodeDescription, NodeState};
use types::{Meta, Network, NetworkId, NetworkSpec, NodeId};

use super::fixture::Fixture;

/// Arguments of `check_networks`: whether the nodes also check their hosts.
const WITH_HOSTS: bool = true;
const WITHOUT_HOSTS: bool = false;

#[tokio::test]
async fn nodes_without_a_session_are_listed_with_the_reason() {
    let nodes = [(1, NodeState::Down), (2, NodeState::Disconnected), (3, NodeState::Ready)];
    let fixture = Fixture::leading(&nodes).await;
    let checks = fixture.dispatcher.check_networks(WITHOUT_HOSTS).await.unwrap();
    let problems: Vec<&str> = checks.iter().map(|check| check.problem.as_str()).collect();
    let expected = [
        "the node is down",
        "swarmd is not connected, but the machine answers",
        // A new leader sets the state of a ready node to unknown, until it connects.
        "the leader is waiting for the node to connect",
    ];
    assert_eq!(problems, expected);
}

/// A manager that loses its leadership returns no result, so the new leader repeats the check.
#[tokio::test]
async fn check_returns_no_result_after_lost_leadership() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    // The agent does not respond, so the check is still waiting when the leadership ends.
    let _agent = fixture.register(1).await.unwrap();
    let check = fixture.dispatcher.check_networks(WITHOUT_HOSTS);
    let (checks, ()) = tokio::join!(check, async { fixture.stop_leading() });
    assert_eq!(checks, None);
}

#[tokio::test]
async fn subnet_conflict_is_only_found_when_hosts_are_checked() {
    // The leader finds conflicts in the stored descriptions, so the nodes need no agents.
    let fixture = Fixture::leading(&[(1, NodeState::Down), (2, NodeState::Down)]).await;
    let subnet = "10.1.0.0/24".parse().unwrap();
    let pool = AddressPool { subnet, range: None, gateway: None, aux: [].into() };
    let network = Network {
        id: NetworkId::from_number(1),
        meta: Meta::default(),
        spec: NetworkSpec { name: "back".to_owned(), pools: vec![pool], ..NetworkSpec::default() },
        subnets: vec![],
    };
    let mut description = NodeDescription::default();
    // The machine of node 1 already uses the subnet of the network.
    description.network.machine_subnets = vec![subnet];
    let describe_node = Action::NodeStatus {
        node: NodeId::from_number(1),
        status: fixture.node_status(1),
        description: Some(description),
    };
    let create_network = Action::Create(network.into());
    fixture.propose(vec![create_network, describe_node]).await;
    for (with_hosts, findings_per_node) in [(WITHOUT_HOSTS, [0, 0]), (WITH_HOSTS, [1, 0])] {
        let checks = fixture.dispatcher.check_networks(with_hosts).await.unwrap();
        let found = checks.iter().map(|check| check.host.findings.len());
        assert_eq!(found.collect::<Vec<_>>(), findings_per_node);
    }
}
