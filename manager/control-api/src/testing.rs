//! Test fixture: an API with a local store and a configurable Raft status.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt as _;
use identity::RootCa;
use parking_lot::Mutex;
use store::testing::LocalProposer;
use store::{Action, Object, Propose as _, Store};
use transport::authorize::Caller;
use types::logs::{LogBatch, LogOptions, LogSelector};
use types::network_check::NodeCheck;
use types::node::{Availability, ManagerStatus, NodeDescription, NodeState, NodeStatus};
use types::{
    Cluster, ContainerRequest, Labels, Node, NodeId, NodeRole, NodeSpec, Service, ServiceSpec,
    Task, TaskId, TaskState, TaskStatus, Timestamp, cluster::RootCaState,
};

use crate::{ControlApi, Error, LeaderRequests, LogStream, MembershipStatus, RaftMember};

/// Configurable status of the Raft group.
#[derive(Debug, Default)]
pub(crate) struct FakeMembership {
    unreachable: Mutex<BTreeSet<u64>>,
    members: Mutex<Vec<u64>>,
    /// The Raft ID of the leader; manager 1 leads if it is not set.
    leader: Mutex<Option<u64>>,
}

impl FakeMembership {
    pub(crate) fn disconnect(&self, raft_id: u64) {
        self.unreachable.lock().insert(raft_id);
    }

    pub(crate) fn lead(&self, raft_id: u64) {
        *self.leader.lock() = Some(raft_id);
    }

    pub(crate) fn leave(&self, raft_id: u64) {
        self.members.lock().retain(|id| *id != raft_id);
    }
}

#[boxed::future]
impl MembershipStatus for FakeMembership {
    fn self_id(&self) -> NodeId {
        NodeId::from_number(1)
    }
    fn leader(&self) -> Option<u64> {
        self.leader.lock().or(Some(1))
    }
    fn reachable(&self, raft_id: u64) -> bool {
        !self.unreachable.lock().contains(&raft_id)
    }
    fn managers(&self) -> Vec<RaftMember> {
        let members = self.members.lock();
        members
            .iter()
            .rev()
            .map(|raft_id| RaftMember { raft_id: *raft_id, addr: format!("10.0.0.{raft_id}:2377") })
            .collect()
    }
    async fn remove_member(&self, raft_id: u64) -> Result<(), String> {
        self.leave(raft_id);
        Ok(())
    }
}

/// A leader that answers network checks with `checks`, and describes requests for logs in the
/// `incomplete` field of its only batch.
#[derive(Debug, Default)]
pub(crate) struct FakeLeader {
    pub(crate) checks: Mutex<Vec<NodeCheck>>,
}

#[boxed::future]
impl LeaderRequests for FakeLeader {
    async fn permit_container(&self, _: NodeId, _: ContainerRequest) -> Result<String, Error> {
        Err(Error::Container("no nodes are connected here".to_owned()))
    }

    async fn check_networks(&self, _: bool) -> Result<Vec<NodeCheck>, Error> {
        Ok(self.checks.lock().clone())
    }

    async fn logs(&self, selector: LogSelector, options: LogOptions) -> Result<LogStream, Error> {
        let incomplete = vec![format!(
            "{} services, {} tasks, tail {:?}",
            selector.services.len(),
            selector.tasks.len(),
            options.tail
        )];
        let batch = LogBatch { lines: vec![], incomplete };
        Ok(futures::stream::iter([Ok(batch)]).boxed())
    }
}

/// An API with a store that applies transactions immediately.
pub(crate) struct Fixture {
    pub(crate) api: ControlApi,
    pub(crate) group: Arc<FakeMembership>,
    pub(crate) leader: Arc<FakeLeader>,
    pub(crate) store: Store,
    proposer: Arc<LocalProposer>,
}

impl Fixture {
    /// Creates `managers` managers and then `workers` workers, with the hostnames n1, n2 and so on.
    /// These numbers are also their node IDs and Raft IDs. The API belongs to n1.
    pub(crate) async fn new(managers: u64, workers: u64) -> Self {
        let store = Store::new();
        let proposer = Arc::new(LocalProposer::new(store.clone()));
        let group = Arc::new(FakeMembership::default());
        let leader = Arc::new(FakeLeader::default());
        group.members.lock().extend(1..=managers);
        let api = ControlApi::new(store.clone(), proposer.clone(), group.clone(), leader.clone())
            .as_caller(Caller::Local);
        let fixture = Self { api, group, leader, store, proposer };
        fixture.put(cluster()).await;
        for number in 1..=managers + workers {
            fixture.put(node(number, managers)).await;
        }
        fixture
    }

    pub(crate) async fn put(&self, object: impl Into<Object>) {
        self.act(Action::Create(object.into())).await;
    }

    pub(crate) async fn act(&self, action: Action) {
        self.proposer.propose(vec![action]).await.unwrap();
    }

    pub(crate) async fn service(&self, name: &str) -> Arc<Service> {
        self.api.create_service(spec(name)).await.unwrap().service
    }

    /// Stores a task of the service. `number` becomes its ID, and `node` is the number of its node.
    pub(crate) async fn task(
        &self,
        number: u128,
        service: &Service,
        slot: u64,
        node: u64,
        state: TaskState,
    ) -> TaskId {
        let id = TaskId::from_number(number);
        self.put(Task {
            node_id: Some(NodeId::from_number(node.into())),
            status: TaskStatus { state, ..TaskStatus::default() },
            ..Task::new(id, service, slot)
        })
        .await;
        id
    }

    pub(crate) async fn node_state(&self, number: u64, state: NodeState) {
        let node = NodeId::from_number(number.into());
        let status = NodeStatus { state, ..NodeStatus::default() };
        self.act(Action::NodeStatus { node, status, description: None }).await;
    }
}

pub(crate) fn spec(name: &str) -> ServiceSpec {
    let mut spec = ServiceSpec { name: name.to_owned(), ..ServiceSpec::default() };
    Arc::make_mut(&mut spec.task).container.image = "web:1".into();
    spec
}

pub(crate) fn cluster() -> Cluster {
    let root = RootCa::generate(Timestamp::now()).unwrap();
    let token = || identity::JoinToken::generate(root.bundle()).unwrap().reveal().to_string();
    Cluster {
        root_ca: RootCaState {
            cert_pem: String::from_utf8(root.bundle().pem().to_vec()).unwrap(),
            key_pem: root.key_pem().to_string(),
            worker_token: token(),
            manager_token: token(),
            ..RootCaState::default()
        },
        ..types::testing::cluster()
    }
}

fn node(number: u64, managers: u64) -> Node {
    let manager = number <= managers;
    let role = if manager { NodeRole::Manager } else { NodeRole::Worker };
    Node {
        spec: NodeSpec {
            name: String::new(),
            labels: Labels::new(),
            role,
            availability: Availability::Active,
        },
        role,
        description: Some(NodeDescription {
            hostname: format!("n{number}"),
            ..NodeDescription::default()
        }),
        status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
        manager_status: manager
            .then(|| ManagerStatus { raft_id: number, addr: format!("10.0.0.{number}:2377") }),
        ..Node::new(NodeId::from_number(number.into()))
    }
}
