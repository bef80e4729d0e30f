//! Attachments of local containers, planned and applied without a proposer.

use std::collections::BTreeMap;

use store::{Object, Transaction};
use types::network::Subnet;
use types::node::NodeState;
use types::{NetworkSpec, Timestamp};

use super::*;
use crate::tests::fixture::{node, task as service_task};

/// Numbers of the only node, and of a task on it that belongs to a service.
const NODE: u128 = 1;
const SERVICE_TASK: u128 = 9;
/// In place of a requested address: the container accepts any.
const ANY: &str = "any";

struct Fixture {
    state: State,
    index: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self { state: State::default(), index: 0 };
        let network = |number: u8, name: &str, attachable| Network {
            id: NetworkId::from_number(number.into()),
            meta: Meta::default(),
            spec: NetworkSpec { name: name.to_owned(), attachable, ..NetworkSpec::default() },
            subnets: vec![Subnet {
                subnet: format!("10.0.{number}.0/24").parse().unwrap(),
                gateway: format!("10.0.{number}.1").parse().unwrap(),
                vni: 4096 + u32::from(number), // Any unique number works.
            }],
        };
        // Only "closed" is not attachable.
        fixture.apply(vec![
            Action::Create(Object::from(types::testing::cluster())),
            Action::Create(Object::from(node(NODE, NodeState::Ready))),
            Action::Create(Object::from(network(1, "front", true))),
            Action::Create(Object::from(network(2, "back", true))),
            Action::Create(Object::from(network(3, "closed", false))),
            Action::Create(Object::from(service_task(SERVICE_TASK, NODE, TaskState::Running))),
        ]);
        fixture
    }

    fn apply(&mut self, actions: Vec<Action>) {
        self.try_apply(actions).unwrap();
    }

    fn try_apply(&mut self, actions: Vec<Action>) -> Result<(), String> {
        self.index += 1;
        let version = Version { index: self.index };
        let now = Timestamp::default();
        let applied = self.state.apply(version, &Transaction { now, actions });
        // For a conflict, `object` is the complete message for the user.
        applied.map(drop).map_err(|refusal| refusal.object)
    }

    /// Applies plans until the container `number` is attached to `networks`. Returns its addresses.
    fn attach(&mut self, number: u128, networks: &[(&str, &str)]) -> Result<String, String> {
        let container = container(number, "db", networks);
        let node = NodeId::from_number(NODE);
        loop {
            match plan(&self.state, node, &container)? {
                Step::Change(actions) => self.try_apply(actions)?,
                Step::Attached(attachments) => {
                    let addresses = attachments.iter().flat_map(|attached| &attached.addresses);
                    let ips: Vec<_> = addresses.map(|address| address.addr().to_string()).collect();
                    return Ok(ips.join(" "));
                }
            }
        }
    }
}

/// Each of the `networks` is a name or ID with the requested address, or with [`ANY`].
fn container(number: u128, name: &str, networks: &[(&str, &str)]) -> ConnectedContainer {
    let networks = networks.iter().map(|(network, ip)| NetworkEndpoint {
        network: (*network).to_owned(),
        aliases: vec!["alias".to_owned()],
        ips: if *ip == ANY { vec![] } else { vec![ip.parse().unwrap()] },
        ..NetworkEndpoint::default()
    });
    ConnectedContainer {
        id: TaskId::from_number(number),
        name: name.to_owned(),
        networks: networks.collect(),
    }
}

#[test]
fn containers_receive_addresses_on_attachable_networks() {
    let mut fixture = Fixture::new();
    let network_id = NetworkId::from_number(1).to_string();
    // Each row attaches the container with this number, and builds on the rows above it.
    for (number, networks, expected) in [
        (1, &[("front", ANY)][..], Ok("10.0.1.2")),
        // The container joins a second network, and keeps its address on the first.
        (1, &[("front", "10.0.1.2"), ("back", ANY)], Ok("10.0.1.2 10.0.2.2")),
        (1, &[("back", ANY)], Ok("10.0.2.2")),
        (2, &[(&network_id, "10.0.1.7")], Ok("10.0.1.7")),
        (3, &[("front", "10.0.1.7")], Err("10.0.1.7 on network front is in use")),
        (3, &[("front", "10.0.2.7")], Err("10.0.2.7 is not in a subnet of network front")),
        (3, &[("closed", ANY)], Err("network closed is not attachable: create it with")),
        (3, &[("front", ANY), ("missing", ANY)], Err("network missing not found")),
        (SERVICE_TASK, &[("front", ANY)], Err("belongs to another task")),
    ] {
        let attached = fixture.attach(number, networks);
        match (&attached, expected) {
            (Ok(addresses), Ok(expected)) => assert_eq!(addresses, expected, "{networks:?}"),
            (Err(problem), Err(text)) => assert!(problem.contains(text), "{problem}"),
            _ => panic!("{networks:?}: {attached:?}"),
        }
    }
    let tasks = fixture.state.tasks().filter(|task| task.is_local());
    let names: BTreeMap<_, _> = tasks.map(|task| (task.id, task.name())).collect();
    assert_eq!(names.len(), 2, "refused containers leave nothing: {names:?}");
    let removal = fixture.state.check_network_removal(NetworkId::from_number(2));
    let (_, problem) = removal.unwrap_err();
    assert!(problem.contains("in use by container db"), "{problem}");
}

#[test]
fn names_and_number_of_containers_are_limited() {
    let mut long = container(1, "db", &[("front", ANY)]);
    long.networks[0].aliases = vec!["a".repeat(NAME_BYTES_MAX + 1)];
    let mut many = container(1, "db", &[("front", ANY)]);
    many.networks[0].aliases = vec!["a".to_owned(); NETWORKS_OR_ALIASES_MAX + 1];
    let plain = container(1, "db", &[("front", ANY)]);
    assert_eq!(check_limits(0, &plain), Ok(()));
    assert!(check_limits(CONTAINERS_MAX, &plain).is_err());
    for invalid in [long, many, container(1, "d\nb", &[])] {
        assert!(check_limits(0, &invalid).is_err(), "{invalid:?}");
    }
}
