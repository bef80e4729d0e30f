//! Incremental updates lead to the same endpoint table as a complete one. Random commits mark its
//! entries (*records*) as changed (*dirty*), and sessions send them late and in any order.

mod sessions;

use std::sync::Arc;

use proto::dispatcher as wire;
use store::{Action, Object, ObjectId, Transaction};
use types::network::{
    Endpoint, EndpointSpec, NetworkAttachment, NetworkAttachmentSpec, NetworkTarget, PublishMode,
    PublishedPort, Subnet, VirtualIp,
};
use types::node::{ManagerStatus, NodeDescription, NodeNetwork, NodeState, NodeStatus};
use types::service::labels::ROUTE;
use types::{
    Cluster, Meta, Network, NetworkSpec, Node, NodeRole, SecretBytes, Service, ServiceSpec, Task,
    TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};

use super::*;

/// The endpoint table of an agent.
#[derive(Debug, Default, PartialEq)]
struct ReceivedTable {
    settings: Option<wire::NetworkSettings>,
    networks: BTreeMap<String, proto::objects::Network>,
    services: BTreeMap<String, wire::ServiceEndpoint>,
    tasks: BTreeMap<String, wire::TaskEndpoint>,
    peers: BTreeMap<String, wire::Peer>,
}

impl ReceivedTable {
    fn apply_changes(&mut self, changes: Vec<EncodedChange>) {
        for change in changes {
            match change.decoded().change.unwrap() {
                Change::NetworkSettings(settings) => self.settings = Some(settings),
                Change::UpdateNetwork(record) => {
                    self.networks.insert(record.id.clone(), record);
                }
                Change::UpdateService(record) => {
                    self.services.insert(record.service_id.clone(), record);
                }
                Change::UpdateEndpoint(record) => {
                    self.tasks.insert(record.task_id.clone(), record);
                }
                Change::UpdatePeer(record) => {
                    self.peers.insert(record.node_id.clone(), record);
                }
                Change::RemoveNetwork(id) => assert!(self.networks.remove(&id).is_some()),
                Change::RemoveService(id) => assert!(self.services.remove(&id).is_some()),
                Change::RemoveEndpoint(id) => assert!(self.tasks.remove(&id).is_some()),
                Change::RemovePeer(id) => assert!(self.peers.remove(&id).is_some()),
                other => panic!("unexpected change: {other:?}"),
            }
        }
    }
}

/// Session and agent of a node.
#[derive(Default)]
struct Session {
    sent: SentEndpoints,
    /// Networks of the node, which a real session keeps in its mailbox.
    own_networks: BTreeSet<NetworkId>,
    dirty: DirtyEndpoints,
    table: ReceivedTable,
}

/// The store and the sessions of all nodes.
struct World {
    state: State,
    sessions: BTreeMap<NodeId, Session>,
    shared: SharedRecords,
    random_state: u64,
}

/// Nodes, overlay networks and services are numbered from 1 up to these counts.
const NODES: u128 = 5;
const NETWORKS: u128 = 4;
const SERVICES: u128 = 6;
/// The services from this number on have a route.
const FIRST_ROUTED: u128 = 4;
/// Number of the ingress network.
const INGRESS: u128 = 9;

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            state: State::default(),
            sessions: BTreeMap::new(),
            shared: SharedRecords::default(),
            random_state: seed * 2 + 1,
        };
        let cluster = Cluster {
            gossip_keys: vec![SecretBytes::new(vec![1; 32])],
            ..types::testing::cluster()
        };
        world.commit(vec![Action::Create(cluster.into())]);
        for number in 1..=NODES {
            world.commit(vec![Action::Create(node(number).into())]);
            world.sessions.insert(NodeId::from_number(number), Session::default());
        }
        for number in (1..=NETWORKS).chain([INGRESS]) {
            world.commit(vec![Action::Create(network(number).into())]);
        }
        for session in world.sessions.values_mut() {
            session.dirty = DirtyEndpoints {
                has_joined_or_left: true,
                settings: true,
                ..DirtyEndpoints::default()
            };
        }
        world
    }

    /// Applies a transaction and marks dirty records, as the dispatcher does.
    fn commit(&mut self, actions: Vec<Action>) {
        let version = Version { index: self.state.version().index + 1 };
        let now = Timestamp::from_secs(1);
        let changes = self.state.apply(version, &Transaction { now, actions }).unwrap();
        for record in changes.iter().flat_map(|change| dirty_records(change, &self.state)) {
            for (id, session) in &mut self.sessions {
                let is_affected = match &record.recipients {
                    Recipients::All => true,
                    Recipients::Node(node) => node == id,
                    Recipients::OnNetworks(networks) => !session.own_networks.is_disjoint(networks),
                };
                if is_affected {
                    record.mark(&mut session.dirty);
                }
            }
        }
    }

    /// Sends the dirty records of a session to its agent.
    fn update(&mut self, node: NodeId) {
        let session = self.sessions.get_mut(&node).unwrap();
        let dirty = std::mem::take(&mut session.dirty);
        if dirty.has_joined_or_left {
            session.own_networks = networks_of_node(&self.state, node);
        }
        let own_networks = &session.own_networks;
        let changes =
            session.sent.incremental(&self.state, node, own_networks, dirty, &mut self.shared);
        session.table.apply_changes(changes);
    }

    /// A random number below `end`.
    fn random_below(&mut self, end: u128) -> u128 {
        // SplitMix64.
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        u128::from(mixed ^ (mixed >> 31)) % end
    }
}

fn node(number: u128) -> Node {
    Node {
        description: Some(NodeDescription {
            network: NodeNetwork {
                data_path: vec![format!("192.0.2.{number}").parse().unwrap()],
                ..NodeNetwork::default()
            },
            ..NodeDescription::default()
        }),
        status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
        ..Node::new(NodeId::from_number(number))
    }
}

fn network(number: u128) -> Network {
    Network {
        id: NetworkId::from_number(number),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: format!("n{number}"),
            ingress: number == INGRESS,
            ..NetworkSpec::default()
        },
        subnets: vec![Subnet {
            subnet: format!("10.{number}.0.0/16").parse().unwrap(),
            gateway: format!("10.{number}.0.1").parse().unwrap(),
            vni: 4096,
        }],
    }
}

/// A service on the networks with these numbers. If it `publishes` a port, it also needs ingress.
/// So do the services from `FIRST_ROUTED` on.
fn service(number: u128, networks: &[u128], publishes: bool) -> Service {
    let requested = networks.iter().map(|network| NetworkAttachmentSpec {
        target: NetworkTarget::Id(NetworkId::from_number(*network)),
        aliases: vec![format!("alias{number}")],
        ..NetworkAttachmentSpec::default()
    });
    let mut task = TaskSpec { networks: requested.collect(), ..TaskSpec::default() };
    task.container.hostname = "{{.Node.Hostname}}-{{.Task.Slot}}".to_owned();
    let mut labels = types::Labels::new();
    // Nodes with a task of this service also receive the addresses of all nodes.
    if number == 1 {
        types::blocked::Blocked::ALL.add_to(&mut task.container.labels);
    }
    if number >= FIRST_ROUTED {
        labels.insert(ROUTE.into(), format!("s{number}.example.com,port=80"));
    }
    let port = PublishedPort {
        published_port: u16::try_from(8000 + number).unwrap(),
        target_port: 80,
        mode: PublishMode::Ingress,
        ..PublishedPort::default()
    };
    let endpoint = EndpointSpec {
        ports: if publishes { vec![port] } else { vec![] },
        ..EndpointSpec::default()
    };
    Service::new(
        ServiceId::from_number(number),
        ServiceSpec {
            name: format!("s{number}"),
            task: Arc::new(task),
            endpoint,
            labels,
            ..ServiceSpec::default()
        },
    )
}

/// The virtual IPs and ports that the allocator would give to a service.
fn allocate(service: &Service) -> Endpoint {
    let networks = network_numbers(service);
    let number = number_of(service.id.as_str());
    let vip = |network: &u128| VirtualIp {
        network: NetworkId::from_number(*network),
        address: format!("10.{network}.1.{}/16", number + 2).parse().unwrap(),
    };
    Endpoint {
        spec: service.spec.endpoint.clone(),
        ports: service.spec.endpoint.ports.clone(),
        kept_addresses: vec![],
        virtual_ips: networks.iter().map(vip).collect(),
    }
}

/// The number from which `from_number` has made this ID, by writing it in base 36.
fn number_of(id: &str) -> u128 {
    u128::from_str_radix(id.trim_start_matches('0'), 36).unwrap()
}

fn network_numbers(service: &Service) -> Vec<u128> {
    let requested =
        service.spec.task.networks.iter().map(|requested| number_of(&requested.target.to_string()));
    requested.chain(service.spec.needs_ingress().then_some(INGRESS)).collect()
}

/// An assigned task in slot 1. Each block 10.N.B.x takes 250 task numbers, from host 2 on.
fn task(number: u128, service: &Service, node: NodeId) -> Task {
    let attachment = |network: &u128| NetworkAttachment {
        network: NetworkId::from_number(*network),
        addresses: vec![
            format!("10.{network}.{}.{}/16", 2 + number / 250, number % 250 + 2).parse().unwrap(),
        ],
        aliases: vec![],
    };
    Task {
        node_id: Some(node),
        status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        attachments: network_numbers(service).iter().map(attachment).collect(),
        ..Task::new(TaskId::from_number(number), service, 1)
    }
}

impl World {
    /// Applies a random change to the cluster. A new task gets this `number`.
    fn churn(&mut self, number: u128) {
        let node_id = NodeId::from_number(1 + self.random_below(NODES));
        let service_id = ServiceId::from_number(1 + self.random_below(SERVICES));
        let stored = self.state.service(service_id).cloned();
        let task_ids: Vec<_> = self.state.tasks().map(|task| task.id).collect();
        let index = self.random_below(task_ids.len().max(1) as u128);
        let random_task = task_ids.get(usize::try_from(index).unwrap()).copied();
        let status = |task, state| Action::TaskStatus {
            task,
            status: TaskStatus { state, ..TaskStatus::default() },
        };
        // Each arm is one kind of change, and those with two numbers are twice as likely. A change
        // is skipped if the drawn service or task is not in the state that its arm needs.
        let actions = match (self.random_below(14), stored, random_task) {
            (0 | 1, None, _) => {
                let first = 1 + self.random_below(NETWORKS);
                let second = 1 + self.random_below(NETWORKS);
                let networks = Vec::from_iter(BTreeSet::from([first, second]));
                let publishes = self.random_below(3) == 0;
                // Equal networks lead to the same service, also after it was removed.
                let service_number = 1 + (first + second * 7) % SERVICES;
                if self.state.service(ServiceId::from_number(service_number)).is_some() {
                    return;
                }
                vec![Action::Create(service(service_number, &networks, publishes).into())]
            }
            (2 | 3, Some(stored), _) => {
                vec![Action::ServiceEndpoint { service: stored.id, endpoint: allocate(&stored) }]
            }
            (4 | 5, Some(stored), _) => {
                vec![Action::Create(task(number, &stored, node_id).into())]
            }
            (6 | 7, _, Some(task)) => vec![status(task, TaskState::Running)],
            (8, _, Some(task)) => vec![Action::TaskDesired { task, desired: TaskState::Shutdown }],
            (9, _, Some(task)) => vec![status(task, TaskState::Failed)],
            (10, _, Some(task)) => vec![Action::Remove { id: ObjectId::Task(task), version: None }],
            (11, Some(stored), _) => match self.random_below(4) {
                0 => vec![Action::Remove { id: ObjectId::Service(stored.id), version: None }],
                1 => vec![self.change_node_status(node_id)],
                2 => self.rotate_gossip_keys(),
                _ => vec![self.toggle_manager(node_id)],
            },
            (12, Some(stored), _) => vec![self.change_trial(&stored)],
            (13, Some(stored), _) if stored.spec.has_routes() => vec![toggle_port(&stored)],
            (_, _, _) => return,
        };
        self.commit(actions);
    }

    /// Advances or ends the trial of a service, or starts one by deploying a change in steps.
    fn change_trial(&mut self, stored: &Service) -> Action {
        let mut changed = stored.clone();
        if let Some(trial) = &mut changed.trial
            && self.random_below(2) == 0
        {
            // The candidates' share of the traffic advances by 50, and wraps after 100.
            trial.share = (trial.share + 50) % 150;
        } else if self.random_below(3) == 0 {
            changed.trial = None;
        } else {
            changed.spec.labels.insert("swarm.update-steps".into(), "5%".into());
            Arc::make_mut(&mut changed.spec.task).container.env.push("A=1".into());
            changed = stored.with_spec(changed.spec);
        }
        Action::Update(changed.into())
    }

    fn change_node_status(&mut self, node: NodeId) -> Action {
        let states = [NodeState::Down, NodeState::Ready, NodeState::Unknown];
        let state = states[usize::try_from(self.random_below(3)).unwrap()];
        let mut description = self.state.node(node).unwrap().description.clone().unwrap();
        // The hostnames of tasks contain that of their node, so their records change too.
        description.hostname = format!("m-{state:?}");
        let host = u8::try_from(self.random_below(3)).unwrap();
        description.network.addresses = vec![[198, 51, 100, host].into()];
        Action::NodeStatus {
            node,
            status: NodeStatus { state, ..NodeStatus::default() },
            description: Some(description),
        }
    }

    fn toggle_manager(&self, id: NodeId) -> Action {
        let mut node = Node::clone(self.state.node(id).unwrap());
        node.manager_status = match node.manager_status {
            Some(_) => None,
            None => Some(ManagerStatus::default()),
        };
        // The role decides whether the node has a proxy.
        node.role = node.manager_status.as_ref().map_or(NodeRole::Worker, |_| NodeRole::Manager);
        Action::Update(node.into())
    }

    fn rotate_gossip_keys(&mut self) -> Vec<Action> {
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        let byte = u8::try_from(self.random_below(256)).unwrap();
        cluster.gossip_keys = vec![SecretBytes::new(vec![byte; 32])];
        vec![Action::Update(Object::from(cluster))]
    }
}

/// Publishes a port of a service, or removes it.
fn toggle_port(stored: &Service) -> Action {
    let publishes = stored.spec.endpoint.ports.is_empty();
    let endpoint = service(number_of(stored.id.as_str()), &[], publishes).spec.endpoint;
    Action::Update(stored.with_spec(ServiceSpec { endpoint, ..stored.spec.clone() }).into())
}

#[test]
fn nodes_have_exactly_the_records_of_their_networks() {
    let mut record_count = 0;
    // 40 runs make 400 changes each. The tasks that they create are numbered from 1000.
    for seed in 0..40 {
        let mut world = World::new(seed);
        for step in 0..400 {
            world.churn(1000 + step);
            for _ in 0..world.random_below(3) {
                let node = NodeId::from_number(1 + world.random_below(NODES));
                world.update(node);
            }
        }
        for node in (1..=NODES).map(NodeId::from_number) {
            world.update(node);
            let mut fresh = ReceivedTable::default();
            let own_networks = networks_of_node(&world.state, node);
            fresh.apply_changes(SentEndpoints::default().complete(
                &world.state,
                node,
                &own_networks,
                &mut SharedRecords::default(),
            ));
            for other in world.state.nodes() {
                let is_sent = fresh.peers.contains_key(&other.id.to_string());
                assert_eq!(is_sent, is_peer(&world.state, other.id, node, &own_networks));
            }
            let table = &world.sessions[&node].table;
            assert_eq!(*table, fresh, "seed {seed}, node {node}");
            let stale = Stale::find(&world.sessions[&node].sent, &world.state, node);
            assert!(stale.is_empty(), "the audit finds {stale:?}: seed {seed}, node {node}");
            assert_table(&world.state, node, &own_networks, &fresh);
            record_count += fresh.tasks.len();
        }
    }
    assert!(record_count > 100, "the runs must leave many task records to compare: {record_count}");
}

/// Checks the table of a node that has `joined` these networks against an independent definition.
fn assert_table(state: &State, node: NodeId, joined: &BTreeSet<NetworkId>, table: &ReceivedTable) {
    let is_attached =
        |task: &&Arc<Task>| (TaskState::Assigned..TaskState::Complete).contains(&task.status.state);
    let on_node = state.tasks().filter(is_attached).filter(|task| task.node_id == Some(node));
    let attachments = on_node.flat_map(|task| &task.attachments);
    let mut networks: BTreeSet<_> = attachments.map(|attachment| attachment.network).collect();
    // All nodes are on the ingress network while a service or an unfinished task uses it.
    let vips = state.services().flat_map(|service| &service.endpoint.virtual_ips);
    let unfinished = state.tasks().filter(|task| !task.status.state.is_terminal());
    let of_tasks = unfinished.flat_map(|task| &task.attachments).map(|attached| attached.network);
    let ingress = NetworkId::from_number(INGRESS);
    if vips.map(|vip| vip.network).chain(of_tasks).any(|network| network == ingress) {
        networks.insert(ingress);
    }
    assert_eq!(*joined, networks);
    let network_ids: BTreeSet<String> = networks.iter().map(ToString::to_string).collect();
    assert_eq!(table.networks.keys().cloned().collect::<BTreeSet<_>>(), network_ids);
    let shares_network = |task: &&Arc<Task>| {
        let may_forward = state.has_proxy(state.node(node).unwrap())
            || state.service(task.service_id).is_none_or(|service| {
                let mut previous = service.previous_spec.iter();
                !service.endpoint.ports.is_empty()
                    || previous.any(|spec| !spec.endpoint.ports.is_empty())
            });
        let mut shared = task.attachments.iter().map(|attachment| attachment.network);
        shared.any(|id| networks.contains(&id) && (id != ingress || may_forward))
    };
    let tasks: Vec<_> = state.tasks().filter(is_attached).filter(shares_network).collect();
    let task_ids: BTreeSet<String> = tasks.iter().map(|task| task.id.to_string()).collect();
    assert_eq!(table.tasks.keys().cloned().collect::<BTreeSet<_>>(), task_ids);
    let is_manager = |node: NodeId| state.node(node).unwrap().manager_status.is_some();
    let others = state.nodes().map(|other| other.id);
    for other in others.filter(|other| *other != node && (is_manager(node) || is_manager(*other))) {
        assert!(table.peers.contains_key(other.as_str()), "managers are peers of all nodes");
    }
    for task in tasks {
        let received = &table.tasks[task.id.as_str()];
        let task_node = state.node(task.node_id.unwrap()).unwrap();
        let side = state.service(task.service_id).map(|service| service.side(task));
        // A withdrawn task is a candidate of a spec that a later deployment has replaced.
        let serves = task.status.state == TaskState::Running
            && side != Some(types::trial::Side::Withdrawn)
            && task.desired_state == TaskState::Running
            && task_node.status.state != NodeState::Down;
        assert_eq!(received.serving, serves, "{task:?}");
        for attachment in &received.attachments {
            assert!(networks.contains(&attachment.network_id.parse().unwrap()));
        }
    }
}
