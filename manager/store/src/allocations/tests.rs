//! Helpers for the tests of allocations in the submodules, and a test of virtual IPs.

mod addresses;
mod networks;
mod ports;

use std::sync::Arc;

use types::network::{AddressPool, Endpoint, NetworkAttachment, VNI_MIN, VirtualIp};
use types::{Meta, NetworkSpec, Node, NodeId, TaskState, TaskStatus, Timestamp, Version};

use super::*;
use crate::{Action, ObjectId, Refusal, State, Transaction, codec};

#[derive(Default)]
struct World {
    state: State,
}

impl World {
    fn apply(&mut self, actions: Vec<Action>) -> Result<(), Refusal> {
        let version = Version { index: self.state.version().index + 1 };
        let now = Timestamp::from_secs(1);
        self.state.apply(version, &Transaction { now, actions }).map(|_| ())
    }

    fn create(&mut self, objects: Vec<Object>) {
        self.apply(objects.into_iter().map(Action::Create).collect()).unwrap();
    }

    /// Applies an action that must be refused. Returns the message, which is in the field `object`.
    fn refusal(&mut self, action: Action) -> String {
        self.apply(vec![action]).unwrap_err().object
    }
}

fn network(id: u128, name: &str, subnet: &str) -> Network {
    let subnet: IpNet = subnet.parse().unwrap();
    let gateway = AddressRange::within(subnet, None).first().unwrap();
    Network {
        id: NetworkId::from_number(id),
        meta: Meta::default(),
        spec: NetworkSpec { name: name.into(), ..NetworkSpec::default() },
        subnets: vec![Subnet { subnet, gateway, vni: VNI_MIN }],
    }
}

fn ingress(id: u128, subnet: &str) -> Network {
    let mut network = network(id, "ingress", subnet);
    network.spec.ingress = true;
    network
}

fn published(published_port: u16, target_port: u16, mode: PublishMode) -> PublishedPort {
    PublishedPort { published_port, target_port, mode, ..PublishedPort::default() }
}

/// The service named `s{id}`, whose tasks use the networks with these IDs.
fn service(id: u128, network_ids: &[u128], ports: Vec<PublishedPort>) -> Service {
    types::testing::service_on(id, network_ids, &ports)
}

fn task(id: u128) -> Task {
    Task { service_name: "s1".into(), ..types::testing::task(id) }
}

fn remove(id: ObjectId) -> Action {
    Action::Remove { id, version: None }
}

fn allocate(task_id: u128, network_id: u128, address: &str) -> Action {
    Action::TaskAllocate {
        task: TaskId::from_number(task_id),
        attachments: vec![NetworkAttachment {
            network: NetworkId::from_number(network_id),
            addresses: vec![address.parse().unwrap()],
            aliases: vec![],
        }],
        host_ports: vec![],
        status: status(TaskState::Pending),
    }
}

fn status(state: TaskState) -> TaskStatus {
    TaskStatus { state, ..TaskStatus::default() }
}

fn node(id: u128) -> Node {
    Node::new(NodeId::from_number(id))
}

#[test]
fn virtual_ip_belongs_to_one_service() {
    let mut world = World::default();
    let first = service(1, &[1], vec![]);
    let second = service(2, &[1], vec![]);
    world.create(vec![
        network(1, "web", "10.0.0.0/24").into(),
        first.clone().into(),
        second.clone().into(),
    ]);
    let endpoint = Endpoint {
        kept_addresses: vec![],
        virtual_ips: vec![VirtualIp {
            network: NetworkId::from_number(1),
            address: "10.0.0.2/24".parse().unwrap(),
        }],
        ..Endpoint::default()
    };
    for service in [first.id, second.id] {
        let endpoint = endpoint.clone();
        world.apply(vec![Action::ServiceEndpoint { service, endpoint }]).unwrap();
    }
    assert_eq!(world.state.service(first.id).unwrap().endpoint, endpoint);
    // The address was no longer free, so the action for the second service was ignored.
    let second_endpoint = &world.state.service(second.id).unwrap().endpoint;
    assert_eq!(second_endpoint, &Endpoint::default());
}
