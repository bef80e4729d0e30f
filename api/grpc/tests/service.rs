//! Tests for `ControlService` on a Unix socket.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use control_api::{ControlApi, Error, LeaderRequests, LogStream, MembershipStatus, RaftMember};
use futures::StreamExt as _;
use hyper_util::rt::TokioIo;
use proto::control as wire;
use proto::control::control_client::ControlClient;
use store::Store;
use store::testing::LocalProposer;
use swarm_api_grpc::ControlService;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::Code;
use tonic::transport::{Endpoint, Server};
use types::logs::{LogBatch, LogLine, LogOptions, LogSelector, LogStreamName, TaskLogLine};
use types::network_check::NodeCheck;
use types::{ContainerRequest, NodeId, ServiceId, ServiceSpec, TaskId, Timestamp};

/// The membership of a cluster whose only manager is the leader.
struct SingleManager;

#[boxed::future]
impl MembershipStatus for SingleManager {
    fn self_id(&self) -> NodeId {
        NodeId::from_number(1)
    }
    fn leader(&self) -> Option<u64> {
        Some(1)
    }
    fn reachable(&self, _raft_id: u64) -> bool {
        true
    }
    fn managers(&self) -> Vec<RaftMember> {
        vec![]
    }
    async fn remove_member(&self, _raft_id: u64) -> Result<(), String> {
        Err("member is the last one".to_owned())
    }
}

/// A leader whose logs consist of one line, the notice of a missing node, and then an error.
struct FakeLeader;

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

    async fn check_wireguard_port(&self, _port: u16) -> Result<Vec<NodeCheck>, Error> {
        Ok(vec![])
    }

    async fn check_networks(&self, _with_hosts: bool) -> Result<Vec<NodeCheck>, Error> {
        Ok(vec![])
    }

    async fn logs(&self, selector: LogSelector, _: LogOptions) -> Result<LogStream, Error> {
        let line = TaskLogLine {
            service_id: *selector.services.first().unwrap(),
            task_id: TaskId::from_number(7),
            node_id: NodeId::from_number(1),
            slot: None,
            line: LogLine {
                timestamp: Timestamp(5),
                stream: LogStreamName::Stderr,
                text: b"hello".to_vec(),
                is_partial: false,
                details: Default::default(),
            },
        };
        let lines = LogBatch { lines: vec![line], incomplete: vec![] };
        let missing = LogBatch { lines: vec![], incomplete: vec!["node x is down".into()] };
        let end = Err(Error::Logs("gone".into()));
        Ok(futures::stream::iter([Ok(lines), Ok(missing), end]).boxed())
    }
}

struct TestServer {
    client: ControlClient,
    /// Dropping this stops the server.
    _server: JoinSet<()>,
    _dir: tempfile::TempDir,
}

async fn serve() -> TestServer {
    let store = Store::new();
    let proposer = Arc::new(LocalProposer::new(store.clone()));
    let api = ControlApi::new(store, proposer, Arc::new(SingleManager), Arc::new(FakeLeader));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = UnixListenerStream::new(UnixListener::bind(&path).unwrap());
    let mut server = JoinSet::new();
    server.spawn(async move {
        let router = Server::builder().add_routes(ControlService::routes(api));
        router.serve_with_incoming(listener).await.unwrap();
    });
    TestServer { client: connect(&path).await, _server: server, _dir: dir }
}

async fn connect(path: &Path) -> ControlClient {
    let path = path.to_owned();
    let connector = tower::service_fn(move |_| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://swarmd");
    ControlClient::new(endpoint.connect_with_connector(connector).await.unwrap())
}

fn spec(name: &str) -> ServiceSpec {
    let mut spec = ServiceSpec { name: name.to_owned(), ..ServiceSpec::default() };
    Arc::make_mut(&mut spec.task).container.image = "web:1".into();
    spec
}

fn create_request(spec: &ServiceSpec) -> wire::CreateServiceRequest {
    wire::CreateServiceRequest { spec: Some(spec.into()), image: None }
}

fn update_request(id: &str, version: u64, spec: &ServiceSpec) -> wire::UpdateServiceRequest {
    let spec = Some(spec.into());
    wire::UpdateServiceRequest { id: id.to_owned(), version, spec, ..Default::default() }
}

#[tokio::test]
async fn service_is_created_watched_updated_and_removed() {
    let mut server = serve().await;
    let client = &mut server.client;
    let created = client.create_service(create_request(&spec("web"))).await.unwrap();
    let service = types::Service::try_from(created.service.unwrap()).unwrap();
    assert_eq!(service.spec, spec("web"));

    let watch_request = wire::WatchServiceRequest { key: "web".into() };
    let mut watch = client.watch_service(watch_request).await.unwrap();
    let initial_view = watch.message().await.unwrap().unwrap().service.unwrap();
    assert_eq!((initial_view.running_tasks, initial_view.desired_tasks), (0, 1));

    let mut changed = service.spec.clone();
    changed.labels.insert("a".into(), "b".into());
    let update = update_request(&service.id.to_string(), service.meta.version.index, &changed);
    client.update_service(update.clone()).await.unwrap();
    let progress = tokio::time::timeout(Duration::from_secs(60), watch.message()).await.unwrap();
    let updated_view = progress.unwrap().unwrap().service.unwrap();
    let updated_service = updated_view.service.unwrap();
    assert_eq!(types::Service::try_from(updated_service).unwrap().spec, changed);

    // The repeated request has the version from before the first update.
    let stale = client.update_service(update).await.unwrap_err();
    assert_eq!(stale.code(), Code::Aborted);
    assert!(stale.message().contains("update out of sequence: service web"), "{stale}");

    let remove_request = wire::RemoveServiceRequest { key: "web".into() };
    let id = client.remove_service(remove_request).await.unwrap().id;
    assert_eq!(id.parse::<ServiceId>().unwrap(), service.id);
    assert!(watch.message().await.unwrap().unwrap().service.is_none());
    assert!(watch.message().await.unwrap().is_none(), "the stream ends with the service");
}

#[tokio::test]
async fn errors_have_status_codes() {
    let server = serve().await;
    let client = &server.client;
    client.create_service(create_request(&spec("web"))).await.unwrap();
    let get_request = |key: &str| wire::GetServiceRequest { key: key.into() };

    let taken = client.create_service(create_request(&spec("web"))).await;
    assert_eq!(taken.unwrap_err().code(), Code::AlreadyExists);
    let invalid_name = client.create_service(create_request(&spec("web!"))).await;
    assert_eq!(invalid_name.unwrap_err().code(), Code::InvalidArgument);
    let empty = client.create_service(wire::CreateServiceRequest::default()).await;
    assert_eq!(empty.unwrap_err().message(), "spec: is missing");
    assert_eq!(client.get_service(get_request("nope")).await.unwrap_err().code(), Code::NotFound);
    let found = client.get_service(get_request("web")).await.unwrap();
    let service = found.service.unwrap().service.unwrap();
    let version = service.meta.unwrap().version;
    // A service cannot be renamed, and a new one has no earlier spec to roll back to.
    let update = |spec: &ServiceSpec| update_request(&service.id, version, spec);
    let renamed = client.update_service(update(&spec("api"))).await.unwrap_err();
    assert_eq!(renamed.code(), Code::Unimplemented);
    let rollback = wire::UpdateServiceRequest { rollback: true, ..update(&spec("web")) };
    let rolled_back = client.update_service(rollback).await.unwrap_err();
    assert_eq!(rolled_back.code(), Code::FailedPrecondition);
    // The store of this test has no cluster object, like that of a manager that is starting.
    let no_cluster = client.get_cluster(wire::GetClusterRequest {}).await.unwrap_err();
    assert_eq!(no_cluster.code(), Code::Unavailable);
    let request = wire::RotateJoinTokenRequest { role: 9 };
    let unknown_role = client.rotate_join_token(request).await.unwrap_err();
    assert_eq!(unknown_role.message(), "role: 9 is not a role");
}

#[tokio::test]
async fn oversized_requests_are_rejected() {
    let server = serve().await;
    let mut huge = spec("web");
    // The limit for requests is 3 MiB, twice that for transactions.
    Arc::make_mut(&mut huge.task).container.args = vec!["x".repeat(8 << 20)];
    let error = server.client.create_service(create_request(&huge)).await.unwrap_err();
    assert_eq!(error.code(), Code::OutOfRange, "{error}");
}

#[tokio::test]
async fn logs_report_missing_nodes() {
    let server = serve().await;
    server.client.create_service(create_request(&spec("web"))).await.unwrap();
    let request = wire::ServiceLogsRequest { keys: vec!["web".into()], options: None };
    let mut logs = server.client.service_logs(request).await.unwrap();
    let first = logs.message().await.unwrap().unwrap();
    assert_eq!(first.lines[0].line, b"hello");
    assert_eq!(first.lines[0].stream, proto::logs::LogStream::Stderr as i32);
    assert_eq!(logs.message().await.unwrap().unwrap().incomplete, ["node x is down"]);
    assert_eq!(logs.message().await.unwrap_err().code(), Code::Unavailable);
}
