//! A gRPC client of the daemon, so that the benchmarks do not include the start of `swarmctl`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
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
pub(crate) const RUNNING: u32 = types::TaskState::Running as u32;
/// Timeout of each condition. Starting 1,000 containers takes a minute on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn is_running(task: &Task) -> bool {
    task.status.as_ref().is_some_and(|status| status.state == RUNNING)
}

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

/// A service whose tasks idle, because the image `web:1` only waits for requests. The empty restart
/// policy has no delay, whereas an absent one would have the default delay.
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

pub(crate) fn create_request(spec: ServiceSpec) -> CreateServiceRequest {
    CreateServiceRequest { spec: Some(spec), image: Some(image_options()) }
}

/// The lab has no registry that could resolve an image.
fn image_options() -> ImageOptions {
    ImageOptions { no_resolve: true, ..ImageOptions::default() }
}

/// Creates `count` services through several connections at once, and returns the time for that.
pub(crate) fn create_concurrently(
    node: &Node,
    clients: usize,
    count: usize,
    spec_with_name: fn(&str) -> ServiceSpec,
) -> Result<Duration> {
    single_thread_runtime()?.block_on(async {
        let mut writers = tokio::task::JoinSet::new();
        let start = Instant::now();
        for first_number in 0..clients {
            let control = connect(node.socket()).await?;
            writers.spawn(async move {
                for number in (first_number..count).step_by(clients) {
                    let request = create_request(spec_with_name(&format!("s{number}")));
                    control.create_service(request).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(result) = writers.join_next().await {
            result??;
        }
        Ok(start.elapsed())
    })
}

pub(crate) fn single_thread_runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

pub(crate) fn on_networks(mut spec: ServiceSpec, networks: &[&str]) -> ServiceSpec {
    let attach =
        |target: &str| NetworkAttachmentSpec { target: target.into(), ..Default::default() };
    spec.task.get_or_insert_default().networks = networks.iter().copied().map(attach).collect();
    spec
}

impl Client {
    pub(crate) fn new(node: &Node) -> Result<Self> {
        let runtime = single_thread_runtime()?;
        let control = runtime.block_on(connect(node.socket()))?;
        Ok(Self { runtime, control })
    }

    pub(crate) fn create(&mut self, spec: ServiceSpec) -> Result<()> {
        self.runtime.block_on(self.control.create_service(create_request(spec)))?;
        Ok(())
    }

    /// Like [`Self::create`], but both the daemon and this client give up after `limit`.
    pub(crate) fn create_within(&mut self, spec: ServiceSpec, limit: Duration) -> Result<()> {
        // In gRPC's timeout header, `m` means milliseconds.
        let timeout = format!("{}m", limit.as_millis()).parse()?;
        let control = self.control.clone().with_metadata("grpc-timeout", timeout);
        let call = control.create_service(create_request(spec));
        self.runtime.block_on(async { tokio::time::timeout(limit, call).await })??;
        Ok(())
    }

    /// Replaces the spec of the service that `spec` names. Retries if the leader has changed the
    /// service between the read and the update, which the code `Aborted` reports.
    pub(crate) fn update(&mut self, spec: &ServiceSpec) -> Result<()> {
        self.wait("an update", |client| {
            let request = GetServiceRequest { key: spec.name.clone() };
            let view = client.runtime.block_on(client.control.get_service(request))?.service;
            let service = view.and_then(|view| view.service).context("a service")?;
            let call = client.control.update_service(UpdateServiceRequest {
                id: service.id,
                version: service.meta.context("a version")?.version,
                spec: Some(spec.clone()),
                image: Some(image_options()),
                ..UpdateServiceRequest::default()
            });
            match client.runtime.block_on(call) {
                Ok(_) => Ok(true),
                Err(status) if status.code() == tonic::Code::Aborted => Ok(false),
                Err(status) => Err(status.into()),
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

    fn nodes(&mut self) -> Result<Vec<proto::objects::Node>> {
        let call = self.control.list_nodes(ListNodesRequest::default());
        Ok(self.runtime.block_on(call)?.nodes.into_iter().filter_map(|view| view.node).collect())
    }

    pub(crate) fn ready_node_count(&mut self) -> Result<usize> {
        let statuses = self.nodes()?.into_iter().filter_map(|node| node.status);
        Ok(statuses.filter(|status| status.state() == proto::objects::NodeState::Ready).count())
    }

    pub(crate) fn node_id(&mut self, hostname: &str) -> Result<String> {
        let node = self.nodes()?.into_iter().find(|node| {
            node.description.as_ref().is_some_and(|description| description.hostname == hostname)
        });
        Ok(node.with_context(|| format!("no node is called {hostname}"))?.id)
    }

    pub(crate) fn wait_running(&mut self, service: &str, count: u64) -> Result<()> {
        self.wait(&format!("{count} tasks of {service}"), |client| {
            let request = GetServiceRequest { key: service.to_owned() };
            let response = client.runtime.block_on(client.control.get_service(request))?;
            let view = response.service.context("the service is there")?;
            Ok(view.running_tasks == count)
        })
    }

    /// Like the function [`wait`], for a condition that uses this client.
    pub(crate) fn wait(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        wait(what, || is_done(self))
    }
}

/// Polls until `is_done` returns true. Each pause is 1 % of the elapsed time, but at least 3 ms, so
/// that polling hardly distorts a result and the daemon spends little processor time on answering.
pub(crate) fn wait(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_done()? {
        ensure!(start.elapsed() < WAIT_TIMEOUT, "waited {WAIT_TIMEOUT:?} for {what}");
        std::thread::sleep(Duration::from_millis(3).max(start.elapsed() / 100));
    }
    Ok(())
}
