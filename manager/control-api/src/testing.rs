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
use types::secret::{FileTarget, ReferenceTarget};
use types::{
    Cluster, ContainerRequest, Node, NodeId, NodeRole, NodeSpec, Service, ServiceSpec, Task,
    TaskId, TaskState, TaskStatus, Timestamp, cluster::RootCaState,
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

    pub(crate) fn set_leader(&self, raft_id: u64) {
        *self.leader.lock() = Some(raft_id);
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
        // The order is reversed, so that tests notice if the API fails to list the leader first.
        members
            .iter()
            .rev()
            .map(|raft_id| RaftMember { raft_id: *raft_id, addr: format!("10.0.0.{raft_id}:2377") })
            .collect()
    }
    async fn remove_member(&self, raft_id: u64) -> Result<(), String> {
        self.members.lock().retain(|id| *id != raft_id);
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
    /// The number of tasks that [`Self::task_in_slot`] has stored.
    task_count: Mutex<u128>,
}

impl Fixture {
    pub(crate) async fn single_manager() -> Self {
        Self::with_managers_and_workers(1, 0).await
    }

    pub(crate) async fn manager_with_workers(workers: u64) -> Self {
        Self::with_managers_and_workers(1, workers).await
    }

    /// Creates the managers and then the workers, with the hostnames n1, n2 and so on. These
    /// numbers are also their node IDs and Raft IDs. The API belongs to n1.
    pub(crate) async fn with_managers_and_workers(managers: u64, workers: u64) -> Self {
        let store = Store::new();
        let proposer = Arc::new(LocalProposer::new(store.clone()));
        let group = Arc::new(FakeMembership::default());
        let leader = Arc::new(FakeLeader::default());
        group.members.lock().extend(1..=managers);
        let api = ControlApi::new(store.clone(), proposer.clone(), group.clone(), leader.clone())
            .as_caller(Caller::Local);
        let fixture = Self { api, group, leader, store, proposer, task_count: Mutex::new(0) };
        fixture.insert(cluster()).await;
        for number in 1..=managers + workers {
            fixture.insert(node(number, managers)).await;
        }
        fixture
    }

    pub(crate) async fn insert(&self, object: impl Into<Object>) {
        self.commit(Action::Create(object.into())).await;
    }

    pub(crate) async fn commit(&self, action: Action) {
        self.proposer.propose(vec![action]).await.unwrap();
    }

    pub(crate) async fn add_service(&self, name: &str) -> Arc<Service> {
        self.api.create_service(spec(name)).await.unwrap().service
    }

    /// Stores a task of the service on the node with this hostname. Later tasks have higher IDs.
    pub(crate) async fn task_in_slot(
        &self,
        slot: u64,
        service: &Service,
        hostname: &str,
        state: TaskState,
    ) -> TaskId {
        *self.task_count.lock() += 1;
        // The shift gives each ID its own prefix.
        let id = TaskId::from_number(*self.task_count.lock() << 100);
        self.insert(Task {
            node_id: Some(node_id(hostname)),
            status: TaskStatus { state, ..TaskStatus::default() },
            ..Task::new(id, service, slot)
        })
        .await;
        id
    }

    pub(crate) async fn set_node_state(&self, hostname: &str, state: NodeState) {
        let node = node_id(hostname);
        let status = NodeStatus { state, ..NodeStatus::default() };
        self.commit(Action::NodeStatus { node, status, description: None }).await;
    }
}

/// The ID of the fixture's node with this hostname, such as `n2`.
pub(crate) fn node_id(hostname: &str) -> NodeId {
    NodeId::from_number(hostname.trim_start_matches('n').parse().unwrap())
}

/// The target of a secret or config: a file of root that all users can read.
pub(crate) fn file_target(name: &str) -> ReferenceTarget {
    let file = FileTarget { name: name.into(), uid: "0".into(), gid: "0".into(), mode: 0o444 };
    ReferenceTarget::File(file)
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

fn node(number: u64, manager_count: u64) -> Node {
    let is_manager = number <= manager_count;
    let role = if is_manager { NodeRole::Manager } else { NodeRole::Worker };
    Node {
        spec: NodeSpec { role, availability: Availability::Active, ..NodeSpec::default() },
        role,
        description: Some(NodeDescription {
            hostname: format!("n{number}"),
            ..NodeDescription::default()
        }),
        status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
        manager_status: is_manager
            .then(|| ManagerStatus { raft_id: number, addr: format!("10.0.0.{number}:2377") }),
        ..Node::new(NodeId::from_number(number.into()))
    }
}
