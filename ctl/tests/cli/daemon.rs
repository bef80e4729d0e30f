//! Test daemon: the real control API with its own store, an orchestrator that creates tasks
//! immediately, and fakes for membership, logs, images, local containers and RPCs such as `init`.

mod containers;
mod images;

use std::sync::Arc;

use api_grpc::ControlService;
use control_api::{ControlApi, Error, LeaderRequests, LogStream, MembershipStatus, RaftMember};
use futures::StreamExt as _;
use parking_lot::Mutex;
use proto::daemon as wire;
use proto::daemon::daemon_server::DaemonServer;
use proto::daemon::images_server::ImagesServer;
use proto::local::local_containers_server::LocalContainersServer;
use proto::rpc::{Responses, Streaming};
use store::testing::LocalProposer;
use store::{Action, Object, Propose as _, State, Store, Watch};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use transport::Tls;
use transport::authorize::{Authorize, Caller};
use transport::tls::CertificateStatus;
use types::cluster::RootCaState;
use types::id::OsRandom;
use types::logs::{LogBatch, LogLine, LogOptions, LogSelector, LogStreamName, TaskLogLine};
use types::network_check::NodeCheck;
use types::node::{ManagerStatus, NodeDescription, NodeState, NodeStatus};
use types::service::ServiceMode;
use types::update::{UpdateState, UpdateStatus};
use types::{
    Cluster, ClusterSpec, ContainerRequest, Node, NodeId, NodeRole, NodeSpec, Service, Task,
    TaskId, TaskState, TaskStatus, Timestamp,
};

/// The name is short, because the length of a socket path is limited.
const SOCKET_NAME: &str = "s";

pub(crate) const MANAGER_ADDRESS: &str = "10.0.0.1:2377";
const MANAGER_RAFT_ID: u64 = 1;

/// The answers that a test selects for the fakes, and the requests that they received.
struct FakeState {
    new_task_status: Mutex<TaskStatus>,
    /// If set, each new update is paused with this message.
    pause_reason: Mutex<Option<String>>,
    log_line: Mutex<String>,
    /// The name of a node that the logs report as not available.
    unavailable_node: Mutex<String>,
    requests: Mutex<Vec<String>>,
    archive: Mutex<Vec<u8>>,
}

/// A daemon with its own socket. Stops when dropped.
pub(crate) struct Daemon {
    dir: tempfile::TempDir,
    fake: Arc<FakeState>,
    /// Owns the tasks of the server and the orchestrator, which end when it is dropped.
    _runtime: tokio::runtime::Runtime,
}

impl Daemon {
    pub(crate) fn start() -> Self {
        Self::with_hostname_suffix("")
    }

    /// Starts a daemon with the manager n1 and the worker n2, and adds a suffix to both hostnames.
    pub(crate) fn with_hostname_suffix(suffix: &str) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("the runtime starts");
        let dir = tempfile::tempdir().expect("a directory can be made");
        let store = Store::new();
        let fake = Arc::new(FakeState {
            new_task_status: Mutex::new(task_status(TaskState::Running, None)),
            pause_reason: Mutex::new(None),
            requests: Mutex::new(vec![]),
            archive: Mutex::new(vec![]),
            log_line: Mutex::new("hello".to_owned()),
            unavailable_node: Mutex::new("n2".to_owned()),
        });
        let proposer = Arc::new(LocalProposer::new(store.clone()));
        runtime.block_on(create_cluster_and_nodes(&proposer, suffix));
        let leader = Arc::new(FakeLeader { store: store.clone(), fake: fake.clone() });
        let api = ControlApi::new(store.clone(), proposer.clone(), Arc::new(SingleManager), leader);
        let path = dir.path().join(SOCKET_NAME);
        let recorder = Recorder { fake: fake.clone() };
        // The server can only be set up in the context of its runtime.
        let runtime_context = runtime.enter();
        let allowed_gid = None;
        let listener = transport::unix::bind(&path, allowed_gid).expect("the socket is free");
        // Every RPC is open to callers on the socket. No caller has a certificate to check.
        let local_rpcs = proto::rpc_paths().map(|path| (path, &[Caller::Local][..]));
        let tls = Tls::new(None).expect("TLS without an identity is valid");
        let authorize = Authorize::new(local_rpcs, tls, Arc::new(|_| CertificateStatus::Removed));
        let router = Server::builder()
            .layer(authorize.expect("each RPC is listed once"))
            .add_routes(ControlService::routes(api))
            .add_service(DaemonServer::new(recorder.clone()))
            .add_service(LocalContainersServer::new(recorder.clone()))
            .add_service(containers::NoTasks)
            .add_service(ImagesServer::new(recorder));
        let access = transport::unix::Access::of_this_process(allowed_gid);
        let incoming = transport::unix::incoming(listener, access, CancellationToken::new());
        drop(runtime.handle().spawn(router.serve_with_incoming(incoming)));
        drop(runtime_context);
        let orchestrator = orchestrate(store.clone(), store.watch(), proposer, fake.clone());
        drop(runtime.handle().spawn(orchestrator));
        Self { dir, fake, _runtime: runtime }
    }

    pub(crate) fn host(&self) -> String {
        format!("unix://{}", self.dir.path().join(SOCKET_NAME).display())
    }

    pub(crate) fn set_new_task_status(&self, state: TaskState, error: Option<&str>) {
        *self.fake.new_task_status.lock() = task_status(state, error);
    }

    /// Pauses all new updates with this reason.
    pub(crate) fn pause_updates(&self, reason: &str) {
        *self.fake.pause_reason.lock() = Some(reason.to_owned());
    }

    pub(crate) fn set_log_line(&self, line: &str) {
        *self.fake.log_line.lock() = line.to_owned();
    }

    pub(crate) fn set_unavailable_node(&self, name: &str) {
        *self.fake.unavailable_node.lock() = name.to_owned();
    }

    /// Requests to the fakes, in order.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.fake.requests.lock().clone()
    }

    /// The last archive that was received completely.
    pub(crate) fn archive(&self) -> Vec<u8> {
        self.fake.archive.lock().clone()
    }
}

async fn create_cluster_and_nodes(proposer: &LocalProposer, suffix: &str) {
    let mut objects = vec![Object::from(cluster_with_root_ca())];
    for (number, role) in [(1, NodeRole::Manager), (2, NodeRole::Worker)] {
        let manager_status =
            ManagerStatus { raft_id: MANAGER_RAFT_ID, addr: MANAGER_ADDRESS.to_owned() };
        objects.push(Object::from(Node {
            spec: NodeSpec { role, ..NodeSpec::default() },
            role,
            description: Some(NodeDescription {
                hostname: format!("n{number}{suffix}"),
                feature_level: types::FEATURE_LEVEL,
                ..NodeDescription::default()
            }),
            status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
            manager_status: (role == NodeRole::Manager).then_some(manager_status),
            ..Node::new(NodeId::from_number(number))
        }));
    }
    let actions = objects.into_iter().map(Action::Create).collect();
    proposer.propose(actions).await.expect("an empty store accepts the objects");
}

fn cluster_with_root_ca() -> Cluster {
    let root = identity::RootCa::generate(Timestamp::now()).expect("a root can be made");
    let token = || {
        let token = identity::JoinToken::generate(root.bundle()).expect("a token can be made");
        token.reveal().to_string()
    };
    Cluster {
        root_ca: RootCaState {
            cert_pem: String::from_utf8_lossy(root.bundle().pem()).into_owned(),
            key_pem: root.key_pem().to_string(),
            worker_token: token(),
            manager_token: token(),
            ..RootCaState::default()
        },
        ..types::testing::cluster()
    }
}

/// Completes promotions, creates tasks for all replicas, and replaces tasks with an old spec.
async fn orchestrate(
    store: Store,
    mut watch: Watch,
    proposer: Arc<LocalProposer>,
    fake: Arc<FakeState>,
) {
    loop {
        watch.next().await;
        let state = store.state();
        let mut managers = state.nodes().filter(|node| node.spec.role == NodeRole::Manager);
        if let Some(promoted) = managers.find(|node| node.manager_status.is_none()) {
            let status = ManagerStatus { raft_id: 2, addr: "10.0.0.2:2377".to_owned() };
            let node = Node { manager_status: Some(status), ..Node::clone(promoted) };
            drop(proposer.propose(vec![Action::Update(node.into())]).await);
        }
        for service in state.services() {
            let actions = reconcile(&state, service, &fake);
            if !actions.is_empty() {
                // This fails if the service has changed meanwhile, which wakes the loop again.
                drop(proposer.propose(actions).await);
            }
        }
    }
}

/// Pauses a new update if the test requests that. Otherwise completes a rollback, stops surplus and
/// outdated tasks, and fills empty slots.
fn reconcile(state: &State, service: &Service, fake: &FakeState) -> Vec<Action> {
    let ServiceMode::Replicated { replicas } = service.spec.mode else { return vec![] };
    let starts_update = service.previous_spec.is_some() && service.update_status.is_none();
    let set_update_status = |state: UpdateState, message: String| {
        let status = UpdateStatus { state, message, ..UpdateStatus::default() };
        Action::Update(Service { update_status: Some(status), ..service.clone() }.into())
    };
    if starts_update && let Some(reason) = fake.pause_reason.lock().clone() {
        return vec![set_update_status(UpdateState::Paused, reason)];
    }
    let mut actions = vec![];
    let update = service.update_status.as_ref();
    if update.is_some_and(|status| status.state == UpdateState::RollbackStarted) {
        actions.push(set_update_status(UpdateState::RollbackCompleted, String::new()));
    }
    for task in state.tasks_of_service(service.id).filter(|task| task.is_runnable()) {
        if task.slot > replicas {
            actions.push(Action::TaskDesired { task: task.id, desired: TaskState::Remove });
        } else if task.spec != service.spec.task {
            actions.push(Action::TaskDesired { task: task.id, desired: TaskState::Shutdown });
        }
    }
    for slot in 1..=replicas {
        // An ended task keeps its slot, because no test needs restarts.
        let is_filled = state
            .tasks_in_slot(service.id, slot)
            .filter(|task| task.spec == service.spec.task)
            .any(|task| task.is_runnable() || task.status.state.is_terminal());
        if !is_filled {
            actions.push(Action::Create(Object::from(new_task(service, slot, fake))));
        }
    }
    actions
}

fn task_status(state: TaskState, error: Option<&str>) -> TaskStatus {
    TaskStatus { state, err: error.unwrap_or_default().to_owned(), ..TaskStatus::default() }
}

fn new_task(service: &Service, slot: u64, fake: &FakeState) -> Task {
    let status = fake.new_task_status.lock().clone();
    let state = status.state;
    let desired_state = if state.is_terminal() { TaskState::Shutdown } else { TaskState::Running };
    Task {
        node_id: (state >= TaskState::Assigned).then(|| NodeId::from_number(1)),
        status,
        desired_state,
        ..Task::new(TaskId::generate(&mut OsRandom), service, slot)
    }
}

/// A Raft group whose only member and leader is n1.
struct SingleManager;

#[boxed::future]
impl MembershipStatus for SingleManager {
    fn self_id(&self) -> NodeId {
        NodeId::from_number(1)
    }
    fn leader(&self) -> Option<u64> {
        Some(MANAGER_RAFT_ID)
    }
    fn reachable(&self, _: u64) -> bool {
        true
    }
    fn managers(&self) -> Vec<RaftMember> {
        vec![RaftMember { raft_id: MANAGER_RAFT_ID, addr: MANAGER_ADDRESS.to_owned() }]
    }
    async fn remove_member(&self, _: u64) -> Result<(), String> {
        Err("member is the last one".to_owned())
    }
}

/// A leader that only serves logs: one line per output stream, and a node that does not respond.
struct FakeLeader {
    store: Store,
    fake: Arc<FakeState>,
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

    async fn failing_routes(&self) -> Option<Vec<types::route::FailingRoute>> {
        None
    }

    async fn check_wireguard_port(&self, _: u16) -> Result<Vec<NodeCheck>, Error> {
        Ok(vec![])
    }

    async fn check_networks(&self, _: bool) -> Result<Vec<NodeCheck>, Error> {
        Err(Error::Checks("no nodes are connected here".to_owned()))
    }

    async fn logs(&self, _: LogSelector, _: LogOptions) -> Result<LogStream, Error> {
        let state = self.store.state();
        let task = state.tasks().next().ok_or_else(|| Error::Logs("no task".to_owned()))?;
        let stdout = self.fake.log_line.lock().clone();
        let unavailable_node = self.fake.unavailable_node.lock().clone();
        let line = |stream, text: String| TaskLogLine {
            service_id: task.service_id,
            task_id: task.id,
            node_id: NodeId::from_number(1),
            slot: None,
            line: LogLine {
                timestamp: Timestamp(1_700_000_000_500_000_000), // 2023-11-14T22:13:20.5Z
                stream,
                text: text.into_bytes(),
                is_partial: false,
                details: Default::default(),
            },
        };
        let lines = vec![
            line(LogStreamName::Stdout, stdout),
            line(LogStreamName::Stderr, "oops".to_owned()),
        ];
        let incomplete = vec![format!("node {unavailable_node} is not available")];
        let batches =
            [LogBatch { lines, incomplete: vec![] }, LogBatch { lines: vec![], incomplete }];
        Ok(futures::stream::iter(batches.map(Ok)).boxed())
    }
}

/// Fakes of the gRPC services for the daemon, local containers and images. They record requests.
#[derive(Clone)]
struct Recorder {
    fake: Arc<FakeState>,
}

impl Recorder {
    fn record(&self, request: String) {
        self.fake.requests.lock().push(request);
    }
}

type GrpcResult<T> = Result<Response<T>, Status>;

#[boxed::future]
impl wire::daemon_server::Daemon for Recorder {
    async fn get_status(
        &self,
        _: Request<wire::GetStatusRequest>,
    ) -> GrpcResult<wire::GetStatusResponse> {
        Ok(Response::new(wire::GetStatusResponse {
            state: wire::get_status_response::State::Active.into(),
            role: proto::objects::NodeRole::Manager.into(),
            advertise_addr: MANAGER_ADDRESS.to_owned(),
            ..wire::GetStatusResponse::default()
        }))
    }

    async fn init(&self, request: Request<wire::InitRequest>) -> GrpcResult<wire::InitResponse> {
        let request = request.into_inner();
        let spec = ClusterSpec::try_from(request.spec.unwrap_or_default())
            .expect("the test sends a valid spec");
        self.record(format!(
            "init {} availability {} heartbeat {:?}",
            request.advertise_addr, request.availability, spec.heartbeat_period
        ));
        Ok(Response::new(wire::InitResponse {
            warnings: vec![],
            node_id: "n".to_owned(),
            advertise_addr: MANAGER_ADDRESS.to_owned(),
            worker_token: "SWMTKN-1-w".to_owned(),
            unlock_key: String::new(),
        }))
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> GrpcResult<wire::JoinResponse> {
        let request = request.into_inner();
        self.record(format!("join {} {}", request.remote_addr, request.token));
        Ok(Response::new(wire::JoinResponse::default()))
    }

    async fn advertise(
        &self,
        _: Request<wire::AdvertiseRequest>,
    ) -> GrpcResult<wire::AdvertiseResponse> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn reconnect(
        &self,
        request: Request<wire::ReconnectRequest>,
    ) -> GrpcResult<wire::ReconnectResponse> {
        self.record(format!("reconnect {}", request.into_inner().remote_addrs.join(" ")));
        Ok(Response::new(wire::ReconnectResponse {}))
    }

    async fn leave(&self, request: Request<wire::LeaveRequest>) -> GrpcResult<wire::LeaveResponse> {
        self.record(format!("leave force {}", request.into_inner().force));
        Ok(Response::new(wire::LeaveResponse::default()))
    }

    async fn plan_leave(
        &self,
        _: Request<wire::PlanLeaveRequest>,
    ) -> GrpcResult<wire::PlanLeaveResponse> {
        self.record("plan leave".to_owned());
        Ok(Response::new(wire::PlanLeaveResponse::default()))
    }

    async fn unlock(
        &self,
        request: Request<wire::UnlockRequest>,
    ) -> GrpcResult<wire::UnlockResponse> {
        self.record(format!("unlock {}", request.into_inner().key));
        Ok(Response::new(wire::UnlockResponse {}))
    }

    async fn get_debug_info(
        &self,
        _: Request<wire::GetDebugInfoRequest>,
    ) -> GrpcResult<wire::GetDebugInfoResponse> {
        Err(Status::unimplemented("no test needs it"))
    }

    async fn set_log_filter(
        &self,
        request: Request<wire::SetLogFilterRequest>,
    ) -> GrpcResult<wire::SetLogFilterResponse> {
        self.record(format!("log filter {}", request.into_inner().filter));
        Ok(Response::new(wire::SetLogFilterResponse {}))
    }

    async fn force_new_cluster(
        &self,
        request: Request<wire::ForceNewClusterRequest>,
    ) -> GrpcResult<wire::ForceNewClusterResponse> {
        let request = request.into_inner();
        self.record(format!(
            "force new cluster dry_run={} force={} listen={:?} advertise={:?}",
            request.dry_run, request.force, request.listen_addr, request.advertise_addr
        ));
        Ok(Response::new(wire::ForceNewClusterResponse {
            node_id: "node-id".to_owned(),
            lost_managers: vec![wire::LostManager {
                hostname: "n2".to_owned(),
                addr: "10.0.0.2:2377".to_owned(),
                is_reachable: false,
            }],
            ..wire::ForceNewClusterResponse::default()
        }))
    }

    async fn backup(
        &self,
        _: Request<wire::BackupRequest>,
    ) -> GrpcResult<Responses<wire::BackupResponse>> {
        use wire::backup_response::Part;
        let state = backup_state();
        let header = wire::BackupHeader {
            cluster_id: "cluster-id".to_owned(),
            size_bytes: state.len() as u64,
            services: 3,
            ..wire::BackupHeader::default()
        };
        let parts = [Part::Header(header), Part::Data(state)];
        let messages = parts.map(|part| Ok(wire::BackupResponse { part: Some(part) }));
        let responses: Responses<_> = Box::pin(futures::stream::iter(messages));
        Ok(Response::new(responses))
    }

    async fn restore(
        &self,
        _: Request<Streaming<wire::RestoreRequest>>,
    ) -> GrpcResult<wire::RestoreResponse> {
        // No test gets here: `swarmctl restore` first checks the status, which shows a swarm.
        self.record("restore".to_owned());
        Ok(Response::new(wire::RestoreResponse::default()))
    }
}

/// The state of a cluster, as in a backup.
fn backup_state() -> Vec<u8> {
    use prost::Message as _;
    use proto::store as store_wire;
    let cluster = store_wire::object::Object::Cluster(Box::default());
    let objects = vec![store_wire::Object { object: Some(cluster) }.encode_to_vec()];
    store_wire::Snapshot { objects, ..store_wire::Snapshot::default() }.encode_to_vec()
}
