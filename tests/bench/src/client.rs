//! A gRPC client of the daemon, so that the benchmarks do not include the start of `swarmctl`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::Node;
use hyper_util::rt::TokioIo;
use proto::control::control_client::ControlClient;
use proto::control::{
    CreateServiceRequest, GetServiceRequest, ImageOptions, ListNodesRequest, ListTasksRequest,
    RemoveServiceRequest, UpdateServiceRequest,
};
use proto::objects::{
    ContainerSpec, NetworkAttachmentSpec, ReplicatedMode, RestartPolicy, ServiceSpec, Task,
    TaskSpec, service_spec,
};
use tonic::transport::{Channel, Endpoint};

/// The task state RUNNING as a number in protobuf messages. Later states have higher numbers.
pub(crate) const RUNNING: u32 = 512;

pub(crate) fn is_running(task: &Task) -> bool {
    task.status.as_ref().is_some_and(|status| status.state == RUNNING)
}

/// Timeout of each condition. Starting 1,000 containers takes a minute on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

/// Interval between two checks: 1 % of the elapsed time. So polling distorts a result by about 1 %,
/// and the measured engine spends little processor time on answering.
pub(crate) fn poll_interval(start: Instant) -> Duration {
    Duration::from_millis(3).max(start.elapsed() / 100)
}

/// A client with its own async runtime.
pub(crate) struct Client {
    runtime: tokio::runtime::Runtime,
    control: ControlClient,
}

pub(crate) async fn connect(socket: PathBuf) -> Result<ControlClient> {
    channel(socket).await.map(ControlClient::new)
}

/// A connection for the clients of all gRPC services of the daemon.
pub(crate) async fn channel(socket: PathBuf) -> Result<Channel> {
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { tokio::net::UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    Ok(Endpoint::from_static("http://local").connect_with_connector(connector).await?)
}

/// A service with idle tasks and no restart delay.
pub(crate) fn spec_with_replicas(name: &str, replicas: u64) -> ServiceSpec {
    ServiceSpec {
        name: name.to_owned(),
        task: Some(TaskSpec {
            container: Some(ContainerSpec { image: "web:1".into(), ..Default::default() }),
            restart_policy: Some(RestartPolicy::default()),
            ..Default::default()
        }),
        mode: Some(service_spec::Mode::Replicated(ReplicatedMode { replicas })),
        ..Default::default()
    }
}

/// A request that creates a service. There is no registry that could resolve the image.
pub(crate) fn creation(spec: ServiceSpec) -> CreateServiceRequest {
    CreateServiceRequest {
        spec: Some(spec),
        image: Some(ImageOptions { no_resolve: true, ..ImageOptions::default() }),
    }
}

pub(crate) fn on_networks(mut spec: ServiceSpec, networks: &[&str]) -> ServiceSpec {
    if let Some(task) = &mut spec.task {
        let attach = |target: String| NetworkAttachmentSpec { target, ..Default::default() };
        task.networks = networks.iter().map(|network| attach((*network).to_owned())).collect();
    }
    spec
}

impl Client {
    pub(crate) fn new(node: &Node) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let control = runtime.block_on(connect(node.socket()))?;
        Ok(Self { runtime, control })
    }

    pub(crate) fn create(&mut self, spec: ServiceSpec) -> Result<()> {
        let request = self.control.create_service(creation(spec));
        self.runtime.block_on(request)?;
        Ok(())
    }

    /// Like [`Self::create`], but fails after `limit`.
    pub(crate) fn try_create(&mut self, spec: ServiceSpec, limit: Duration) -> Result<()> {
        // In gRPC's timeout header, `m` means milliseconds.
        let timeout = format!("{}m", limit.as_millis()).parse()?;
        let control = self.control.clone().with_metadata("grpc-timeout", timeout);
        let call = control.create_service(creation(spec));
        self.runtime.block_on(async { tokio::time::timeout(limit, call).await })??;
        Ok(())
    }

    /// Replaces the spec of the service that `spec` names. Retries if the leader has changed the
    /// service between the read and the update, which the code `Aborted` reports.
    pub(crate) fn update(&mut self, spec: &ServiceSpec) -> Result<()> {
        self.wait("an update", |client| {
            let key = spec.name.clone();
            let found = client.control.get_service(GetServiceRequest { key });
            let view = client.runtime.block_on(found)?.service;
            let service = view.and_then(|view| view.service).context("a service")?;
            let CreateServiceRequest { spec, image } = creation(spec.clone());
            let update = client.control.update_service(UpdateServiceRequest {
                id: service.id,
                version: service.meta.context("a version")?.version,
                spec,
                rollback: false,
                rollback_to: None,
                image,
            });
            match client.runtime.block_on(update) {
                Err(status) if status.code() == tonic::Code::Aborted => Ok(false),
                updated => Ok(updated.map(|_| true)?),
            }
        })
    }

    pub(crate) fn remove(&mut self, key: &str) -> Result<()> {
        let request = RemoveServiceRequest { key: key.to_owned() };
        self.runtime.block_on(self.control.remove_service(request))?;
        Ok(())
    }

    pub(crate) fn tasks(&mut self, service: &str) -> Result<Vec<Task>> {
        self.list_tasks(vec![service.to_owned()])
    }

    pub(crate) fn all_tasks(&mut self) -> Result<Vec<Task>> {
        self.list_tasks(vec![])
    }

    fn list_tasks(&mut self, services: Vec<String>) -> Result<Vec<Task>> {
        let request = ListTasksRequest { services, nodes: vec![], filters: vec![] };
        Ok(self.runtime.block_on(self.control.list_tasks(request))?.tasks)
    }

    /// Number of nodes in state READY.
    pub(crate) fn nodes_ready(&mut self) -> Result<usize> {
        let response =
            self.runtime.block_on(self.control.list_nodes(ListNodesRequest::default()))?;
        let ready = proto::objects::NodeState::Ready;
        let state = |view: &proto::control::NodeView| {
            view.node.as_ref().and_then(|node| node.status.as_ref()).map(|status| status.state())
        };
        Ok(response.nodes.iter().filter(|view| state(view) == Some(ready)).count())
    }

    pub(crate) fn node_id(&mut self, hostname: &str) -> Result<String> {
        let response =
            self.runtime.block_on(self.control.list_nodes(ListNodesRequest::default()))?;
        let mut nodes = response.nodes.into_iter().filter_map(|view| view.node);
        let node = nodes.find(|node| {
            node.description.as_ref().is_some_and(|description| description.hostname == hostname)
        });
        Ok(node.with_context(|| format!("no node is called {hostname}"))?.id)
    }

    /// Waits until `count` tasks of a service run.
    pub(crate) fn wait_running(&mut self, service: &str, count: u64) -> Result<()> {
        self.wait(&format!("{count} tasks of {service}"), |client| {
            let request = GetServiceRequest { key: service.to_owned() };
            let response = client.runtime.block_on(client.control.get_service(request))?;
            let view = response.service.context("the service is there")?;
            Ok(view.running_tasks == count)
        })
    }

    /// Polls until `is_done` returns true.
    pub(crate) fn wait(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let start = Instant::now();
        while !is_done(self)? {
            if start.elapsed() > WAIT_TIMEOUT {
                bail!("waited {WAIT_TIMEOUT:?} for {what}");
            }
            std::thread::sleep(poll_interval(start));
        }
        Ok(())
    }
}
