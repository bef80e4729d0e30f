//! Test fixture: an API with a local store and a configurable Raft status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt as _;
use identity::RootCa;
use parking_lot::Mutex;
use store::testing::LocalProposer;
use store::{Action, Object, Propose as _, Store};
use transport::authorize::Caller;
use types::logs::{LogBatch, LogOptions, LogSelector};
use types::network_check::NodeCheck;
use types::node::{Availability, ManagerStatus, NodeDescription, NodeState, NodeStatus};
use types::route::FailingRoute;
use types::secret::{FileTarget, ReferenceTarget};
use types::{
    Cluster, ContainerRequest, Node, NodeId, NodeRole, NodeSpec, Service, ServiceSpec, Task,
    TaskId, TaskState, TaskStatus, Timestamp, cluster::RootCaState,
};

use crate::{ControlApi, Error, LeaderRequests, LogStream, MembershipStatus, RaftMember};

/// The node ID and Raft ID of the manager to which the API belongs.
const THIS_MANAGER: u64 = 1;

/// Configurable status of the Raft group.
#[derive(Debug, Default)]
pub(crate) struct FakeMembership {
    unreachable: Mutex<BTreeSet<u64>>,
    members: Mutex<Vec<u64>>,
}

impl FakeMembership {
    pub(crate) fn disconnect(&self, raft_id: u64) {
        self.unreachable.lock().insert(raft_id);
    }
}

#[boxed::future]
impl MembershipStatus for FakeMembership {
    fn self_id(&self) -> NodeId {
        NodeId::from_number(THIS_MANAGER.into())
    }
    fn leader(&self) -> Option<u64> {
        Some(THIS_MANAGER)
    }
    fn reachable(&self, raft_id: u64) -> bool {
        !self.unreachable.lock().contains(&raft_id)
    }
    fn managers(&self) -> Vec<RaftMember> {
        let member = |&raft_id: &u64| RaftMember { raft_id, addr: raft_addr(raft_id) };
        // The order is reversed, so that tests notice if the API fails to list the leader first.
        self.members.lock().iter().rev().map(member).collect()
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
    pub(crate) failing_routes: Mutex<Vec<FailingRoute>>,
}

#[boxed::future]
impl LeaderRequests for FakeLeader {
    async fn permit_container(&self, _: NodeId, _: ContainerRequest) -> Result<String, Error> {
        Err(Error::Container("no nodes are connected here".to_owned()))
    }

    async fn proxies(
        &self,
        _: Vec<(types::NodeId, types::route::ProxyStatus)>,
    ) -> Option<Vec<types::route::ProxyStatus>> {
        None
    }

    async fn failing_routes(&self) -> Option<Vec<FailingRoute>> {
        Some(self.failing_routes.lock().clone())
    }

    async fn check_wireguard_port(&self, _port: u16) -> Result<Vec<NodeCheck>, Error> {
        Ok(self.checks.lock().clone())
    }

    async fn check_networks(&self, _with_hosts: bool) -> Result<Vec<NodeCheck>, Error> {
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
    pub(crate) membership: Arc<FakeMembership>,
    pub(crate) leader: Arc<FakeLeader>,
    pub(crate) store: Store,
    proposer: Arc<LocalProposer>,
    /// The number of tasks that [`Self::add_task`] has stored.
    task_count: AtomicU64,
}

impl Fixture {
    pub(crate) async fn single_manager() -> Self {
        Self::with_managers_and_workers(1, 0).await
    }

    pub(crate) async fn manager_with_workers(worker_count: u64) -> Self {
        Self::with_managers_and_workers(1, worker_count).await
    }

    /// Creates the managers and then the workers, with the hostnames n1, n2 and so on. These
    /// numbers are also their node IDs and Raft IDs. The API belongs to n1.
    pub(crate) async fn with_managers_and_workers(manager_count: u64, worker_count: u64) -> Self {
        let store = Store::new();
        let proposer = Arc::new(LocalProposer::new(store.clone()));
        let membership = Arc::new(FakeMembership::default());
        let leader = Arc::new(FakeLeader::default());
        membership.members.lock().extend(1..=manager_count);
        let api =
            ControlApi::new(store.clone(), proposer.clone(), membership.clone(), leader.clone())
                .as_caller(Caller::Local)
                // Tests of refusals replace this.
                .accepting(types::risk::RiskKinds::all());
        let fixture = Self { api, membership, leader, store, proposer, task_count: 0.into() };
        fixture.insert(cluster()).await;
        for number in 1..=manager_count + worker_count {
            fixture.insert(node(number, manager_count)).await;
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
        self.api.create_service(service_named(name)).await.unwrap().service
    }

    /// Stores a task of the service on the node with this hostname. Later tasks have higher IDs.
    pub(crate) async fn add_task(
        &self,
        slot: u64,
        service: &Service,
        hostname: &str,
        state: TaskState,
    ) -> TaskId {
        let number = self.task_count.fetch_add(1, Ordering::Relaxed) + 1;
        // The shift moves the number into the first characters, so that each ID has its own prefix.
        let id = TaskId::from_number(u128::from(number) << 100);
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

/// The spec of a valid service with the image `web:1`.
pub(crate) fn service_named(name: &str) -> ServiceSpec {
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

fn raft_addr(raft_id: u64) -> String {
    format!("10.0.0.{raft_id}:2377")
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
            .then(|| ManagerStatus { raft_id: number, addr: raft_addr(number) }),
        ..Node::new(NodeId::from_number(number.into()))
    }
}
