//! A store with the allocator of a leader, for tests.

use store::{Action, Object, Plan, PlanContext, Planner as _, State, Transaction, codec};
use types::cluster::SubnetPool;
use types::id::OsRandom;
use types::network::{AddressPool, PublishMode, PublishedPort};
use types::{
    Cluster, Meta, Network, NetworkId, NetworkSpec, ServiceId, Task, TaskId, TaskState, TaskStatus,
    Timestamp, Version,
};

use crate::Allocator;

pub(crate) use types::testing::{cluster, service_on};

const NOW: Timestamp = Timestamp(1_000_000_000);
/// An allocator that needs more plans than this is considered to be in an endless loop.
const PLANS_MAX: usize = 10;

pub(crate) fn network(number: u128, name: &str, subnets: &[&str]) -> Network {
    let pools = subnets.iter().map(|subnet| AddressPool {
        subnet: subnet.parse().unwrap(),
        range: None,
        gateway: None,
        aux: [].into(),
    });
    Network {
        id: NetworkId::from_number(number),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: name.into(),
            pools: pools.collect(),
            ipv6: subnets.iter().any(|subnet| subnet.contains(':')),
            ..NetworkSpec::default()
        },
        subnets: vec![],
    }
}

pub(crate) fn ingress(number: u128) -> Network {
    let mut network = network(number, "ingress", &["10.255.0.0/24"]);
    network.spec.ingress = true;
    network
}

pub(crate) fn port(published: u16, target: u16, mode: PublishMode) -> PublishedPort {
    PublishedPort {
        published_port: published,
        target_port: target,
        mode,
        ..PublishedPort::default()
    }
}

/// The state of a cluster and its allocator. Tests name objects by the numbers of their IDs.
pub(crate) struct World {
    pub(crate) state: State,
    allocator: Allocator,
}

impl World {
    pub(crate) fn new() -> Self {
        let mut world = Self { state: State::default(), allocator: Allocator::default() };
        world.create(cluster());
        world
    }

    /// A cluster with these address pools, each with the prefix length of its subnets.
    pub(crate) fn with_pools(pools: &[(&str, u8)]) -> Self {
        let mut world = Self::new();
        let mut cluster = Cluster::clone(world.state.cluster().unwrap());
        let to_pool = |&(base, size): &(&str, u8)| SubnetPool { base: base.parse().unwrap(), size };
        cluster.spec.network.pools = pools.iter().map(to_pool).collect();
        world.apply(vec![Action::Update(cluster.into())]);
        world
    }

    pub(crate) fn apply(&mut self, actions: Vec<Action>) {
        let version = Version { index: self.state.version().index + 1 };
        let changes = self.state.apply(version, &Transaction { now: NOW, actions });
        for change in changes.unwrap() {
            self.allocator.observe(&change);
        }
    }

    pub(crate) fn create(&mut self, object: impl Into<Object>) {
        self.apply(vec![Action::Create(object.into())]);
    }

    /// Creates a NEW task with the current spec of its service.
    pub(crate) fn create_task(&mut self, number: u128, service_number: u128) {
        let service = self.state.service(ServiceId::from_number(service_number)).unwrap();
        let slot = 1;
        let task = Task::new(TaskId::from_number(number), service, slot);
        self.create(task);
    }

    pub(crate) fn task(&self, number: u128) -> &Task {
        self.state.task(TaskId::from_number(number)).unwrap()
    }

    pub(crate) fn fail_task(&mut self, number: u128) {
        self.apply(vec![Action::TaskStatus {
            task: TaskId::from_number(number),
            status: TaskStatus { state: TaskState::Failed, ..TaskStatus::default() },
        }]);
    }

    pub(crate) fn plan(&mut self) -> Plan {
        self.allocator.plan(&mut PlanContext { state: &self.state, now: NOW, ids: &mut OsRandom })
    }

    /// Plans and applies until there are no more changes.
    pub(crate) fn settle(&mut self) {
        for _ in 0..PLANS_MAX {
            let plan = self.plan();
            if plan.transactions.is_empty() {
                return;
            }
            for transaction in plan.transactions {
                self.apply(transaction);
            }
        }
        panic!("the allocator does not converge: {:?}", self.plan());
    }

    /// Simulates a new leader, which restores a snapshot and has an empty allocator.
    pub(crate) fn change_leader(&mut self) {
        self.state = codec::decode_snapshot(&codec::encode_snapshot(&self.state)).unwrap();
        self.allocator = Allocator::default();
        self.allocator.resync(&self.state);
    }

    /// The addresses of a task, separated by spaces, or "NEW REASON" if it still waits for them.
    pub(crate) fn addresses_or_reason(&self, number: u128) -> String {
        let task = self.task(number);
        if task.status.state == TaskState::New {
            return format!("NEW {}", task.status.err);
        }
        let addresses = task.attachments.iter().flat_map(|attachment| &attachment.addresses);
        addresses.map(|address| address.addr().to_string()).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn virtual_ips(&self, number: u128) -> Vec<String> {
        let service = self.state.service(ServiceId::from_number(number)).unwrap();
        service.endpoint.virtual_ips.iter().map(|vip| vip.address.to_string()).collect()
    }

    pub(crate) fn published_ports(&self, number: u128) -> Vec<u16> {
        let service = self.state.service(ServiceId::from_number(number)).unwrap();
        service.endpoint.ports.iter().map(|port| port.published_port).collect()
    }

    /// The subnets of a network, each as "SUBNET GATEWAY VNI".
    pub(crate) fn subnets(&self, number: u128) -> Vec<String> {
        let network = self.state.network(NetworkId::from_number(number)).unwrap();
        let subnets = network.subnets.iter();
        subnets.map(|entry| format!("{} {} {}", entry.subnet, entry.gateway, entry.vni)).collect()
    }
}
