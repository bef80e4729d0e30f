//! A cluster in one process: real daemons with gRPC, mutual TLS and Raft on the loopback interface,
//! and simulated tasks.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hyper_util::rt::TokioIo;
use identity::{Identity, NodeFiles};
use proto::control::control_client::ControlClient;
use proto::control::{
    CreateServiceRequest, GetClusterRequest, GetNodeRequest, GetServiceRequest, ListNodesRequest,
    ListTasksRequest, NodeView, UpdateClusterRequest, UpdateNodeRequest, UpdateServiceRequest,
};
use proto::objects;
use swarmd::{
    Daemon, EngineChoice, Init, Join, LocalNodeStatus, LogLevels, Options, RaftTiming, RecentLog,
};
use tempfile::TempDir;
use tokio::net::UnixStream;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use types::node::{Availability, NodeState};
use types::service::ServiceMode;
use types::{ClusterSpec, ContainerSpec, NodeId, NodeRole, ServiceSpec, Task, TaskSpec, TaskState};

use crate::sim_executor::SimExecutor;

/// The time that [`eventually`] waits for a condition.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The first pause between two checks of a condition. It grows, because most checks open a
/// connection, which takes milliseconds of CPU time from the daemons.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Twice the default. Tests share their cores, and a leader that stalls for half a second would be
/// replaced, which fails a write. The simulations keep the default.
const TIMING: RaftTiming =
    RaftTiming { heartbeat_ms: 200, election_min_ms: 500, election_max_ms: 800 };

/// A loopback address for which the kernel chooses a free port.
const ANY_PORT: &str = "127.0.0.1:0";

/// The size and the settings of a new cluster. It needs at least one manager.
#[derive(Clone, Debug, Default)]
pub struct Builder {
    managers: usize,
    workers: usize,
    spec: ClusterSpec,
    timing: RaftTiming,
}

/// A running cluster. It is created with `Cluster::new().managers(3).start()`.
pub struct Cluster {
    /// The initial managers, then the workers, then later machines. None is ever removed.
    pub machines: Vec<Machine>,
    dir: TempDir,
    timing: RaftTiming,
}

/// A node: a directory, simulated containers, and a daemon unless that is stopped.
pub struct Machine {
    pub name: String,
    pub executor: SimExecutor,
    pub daemon: Option<Daemon>,
    dir: PathBuf,
    timing: RaftTiming,
}

impl Cluster {
    #[expect(clippy::new_ret_no_self, reason = "reads as a sentence where it is used")]
    #[must_use]
    pub fn new() -> Builder {
        Builder::default().timing(TIMING)
    }

    /// Adds a machine that has not joined a cluster, and returns its index.
    pub async fn add_machine(&mut self, name: &str) -> Result<usize> {
        let mut machine = Machine {
            name: name.to_owned(),
            executor: SimExecutor::new(name),
            daemon: None,
            dir: self.dir.path().join(name),
            timing: self.timing,
        };
        machine.start_daemon().await?;
        self.machines.push(machine);
        Ok(self.machines.len() - 1)
    }

    /// Adds a machine, joins it to the cluster, and returns its index.
    pub async fn join(&mut self, name: &str, role: NodeRole) -> Result<usize> {
        let remote = self.any_manager().await?.advertise_addr()?;
        let token = self.join_token(role).await?;
        let index = self.add_machine(name).await?;
        self.machines[index].join(&token, &remote).await?;
        Ok(index)
    }

    /// A manager that responds.
    pub async fn any_manager(&self) -> Result<&Machine> {
        for machine in &self.machines {
            if machine.daemon.is_some() && machine.view_as_manager().await.is_ok() {
                return Ok(machine);
            }
        }
        bail!("no manager answers")
    }

    pub async fn wait_for_leader(&self) -> Result<usize> {
        eventually("a leader", async || {
            for (index, machine) in self.machines.iter().enumerate() {
                if machine.daemon.is_some()
                    && machine.view_as_manager().await.is_ok_and(|view| view.leader)
                {
                    return Ok(index);
                }
            }
            bail!("no manager leads")
        })
        .await
    }

    pub async fn join_token(&self, role: NodeRole) -> Result<String> {
        let control = self.any_manager().await?.control().await?;
        let cluster =
            control.get_cluster(GetClusterRequest {}).await?.cluster.context("no cluster")?;
        Ok(match role {
            NodeRole::Worker => cluster.worker_token,
            NodeRole::Manager => cluster.manager_token,
        })
    }

    /// Gives absent nodes as much time as the test waits for them. With the default grace period,
    /// the speed of the machine would decide whether a restarted daemon still has its tasks.
    pub async fn extend_grace_period(&self) -> Result<()> {
        eventually("the grace period to change", async || {
            let control = self.any_manager().await?.control().await?;
            let response = control.get_cluster(GetClusterRequest {}).await?;
            let view = response.cluster.context("no cluster")?;
            let stored = ClusterSpec::try_from(view.spec.context("no spec")?)?;
            let spec =
                ClusterSpec { disconnect_grace: TIMEOUT, replace_after: Some(TIMEOUT), ..stored };
            let request = UpdateClusterRequest {
                version: view.meta.context("no version")?.version,
                spec: Some((&spec).into()),
                ..UpdateClusterRequest::default()
            };
            control.update_cluster(request).await?;
            Ok(())
        })
        .await
    }

    /// Waits until exactly `count` nodes are ready.
    pub async fn ready(&self, count: usize) -> Result<()> {
        eventually("nodes to be ready", async || {
            let nodes = self.any_manager().await?.nodes().await?;
            let ready = nodes.iter().filter(|node| node_state(node) == NodeState::Ready).count();
            if ready == count { Ok(()) } else { bail!("{ready} of {count} are ready") }
        })
        .await
    }

    /// Waits until exactly `count` tasks of a service run.
    pub async fn wait_for_tasks(&self, service: &str, count: usize) -> Result<Vec<Task>> {
        eventually("tasks to run", async || {
            let tasks = self.any_manager().await?.tasks(service).await?;
            let live: Vec<Task> = tasks.into_iter().filter(Task::is_runnable).collect();
            let running =
                live.iter().filter(|task| task.status.state == TaskState::Running).count();
            if running == count && live.len() == count {
                return Ok(live);
            }
            bail!("{running} of {count} tasks run, and {} are meant to run", live.len())
        })
        .await
    }

    pub async fn shutdown(mut self) {
        for machine in &mut self.machines {
            machine.stop_daemon().await;
        }
    }
}

impl Builder {
    #[must_use]
    pub fn managers(mut self, count: usize) -> Self {
        self.managers = count;
        self
    }

    #[must_use]
    pub fn workers(mut self, count: usize) -> Self {
        self.workers = count;
        self
    }

    #[must_use]
    pub fn spec(mut self, spec: ClusterSpec) -> Self {
        self.spec = spec;
        self
    }

    #[must_use]
    pub fn timing(mut self, timing: RaftTiming) -> Self {
        self.timing = timing;
        self
    }

    /// Starts all daemons, creates the cluster, and waits until all nodes are ready.
    pub async fn start(self) -> Result<Cluster> {
        let mut cluster = Cluster { machines: vec![], dir: TempDir::new()?, timing: self.timing };
        let first = cluster.add_machine("m1").await?;
        let init = Init { listen_addr: ANY_PORT.to_owned(), spec: self.spec, ..Init::default() };
        cluster.machines[first].daemon()?.init(init).await?;
        for number in 2..=self.managers {
            cluster.join(&format!("m{number}"), NodeRole::Manager).await?;
        }
        for number in 1..=self.workers {
            cluster.join(&format!("w{number}"), NodeRole::Worker).await?;
        }
        cluster.ready(self.managers + self.workers).await?;
        Ok(cluster)
    }
}

impl Machine {
    pub fn identity(&self) -> Result<Identity> {
        Self::read_identity(&self.options().state_dir)
    }

    /// The identity that the node has set aside after its removal from the cluster.
    pub fn removed_identity(&self) -> Result<Identity> {
        Self::read_identity(&self.options().state_dir.join("removed"))
    }

    /// Reads a copy, because opening the files undoes unfinished writes, also of a running daemon.
    fn read_identity(state_dir: &Path) -> Result<Identity> {
        let copy = tempfile::tempdir()?;
        for entry in std::fs::read_dir(state_dir.join("certificates"))? {
            let entry = entry?;
            std::fs::copy(entry.path(), copy.path().join(entry.file_name()))?;
        }
        let identity = NodeFiles::open(copy.path())?.load()?;
        identity.context("the node has no identity")
    }

    pub async fn start_daemon(&mut self) -> Result<()> {
        let daemon = Daemon::start(self.options()).await;
        self.daemon = Some(daemon.with_context(|| format!("starting {}", self.name))?);
        Ok(())
    }

    /// Stops the daemon. The containers keep running.
    pub async fn stop_daemon(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.shutdown().await;
            // Connections can outlast the daemon and keep its image store locked. No process ends
            // here to release the lock, so the next daemon gets a new lock file.
            let lock = self.options().state_dir.join("images/images.lock");
            let replaced = std::fs::remove_file(&lock).and_then(|()| std::fs::write(&lock, ""));
            replaced.expect("the daemon has created the file");
        }
    }

    pub fn options(&self) -> Options {
        Options {
            registries: registry::Options::default(),
            state_dir: self.dir.join("state"),
            run_dir: self.dir.join("run"),
            socket: self.dir.join("swarmd.sock"),
            docker_socket: None,
            docker_listen: None,
            docker_names: vec![],
            socket_gid: None,
            engine_labels: [].into(),
            engine: EngineChoice::Given(self.executor.engine()),
            raft: self.timing,
            cert_expiry_min: Duration::from_secs(1), // Lets tests wait for certificates to expire.
            secret_drivers: [].into(),
            metrics_addr: None,
            log_levels: LogLevels::default(),
            recent_log: RecentLog::default(),
            warnings: vec![],
        }
    }

    pub async fn join(&self, token: &str, remote: &str) -> Result<NodeId> {
        let join = Join {
            remote_addr: remote.to_owned(),
            token: token.to_owned(),
            listen_addr: ANY_PORT.to_owned(),
            ..Join::default()
        };
        Ok(self.daemon()?.join(join).await?)
    }

    pub fn daemon(&self) -> Result<&Daemon> {
        self.daemon.as_ref().with_context(|| format!("the daemon of {} is stopped", self.name))
    }

    /// The daemon's own report on its state, which workers have too.
    pub fn local_status(&self) -> Result<LocalNodeStatus> {
        Ok(self.daemon()?.view().borrow().clone())
    }

    pub fn node_id(&self) -> Result<NodeId> {
        Ok(self.local_status()?.member.context("the node is in no swarm")?.node_id)
    }

    pub fn advertise_addr(&self) -> Result<String> {
        Ok(self.local_status()?.member.context("the node is in no swarm")?.advertise_addr)
    }

    /// Connects to the daemon's socket.
    pub async fn channel(&self) -> Result<Channel> {
        let path = self.options().socket;
        let connect = tower::service_fn(move |_: tonic::transport::Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        Ok(Endpoint::from_static("http://swarmd").connect_with_connector(connect).await?)
    }

    pub async fn control(&self) -> Result<ControlClient> {
        Ok(ControlClient::new(self.channel().await?))
    }

    /// This node as the control API shows it for the key `self`. Only a running manager answers.
    pub async fn view_as_manager(&self) -> Result<NodeView> {
        let request = GetNodeRequest { key: "self".to_owned() };
        self.control().await?.get_node(request).await?.node.context("no node")
    }

    /// All nodes, as this manager sees them.
    pub async fn nodes(&self) -> Result<Vec<NodeView>> {
        Ok(self.control().await?.list_nodes(ListNodesRequest::default()).await?.nodes)
    }

    /// All tasks of a service, as this manager sees them.
    pub async fn tasks(&self, service: &str) -> Result<Vec<Task>> {
        let request =
            ListTasksRequest { services: vec![service.to_owned()], nodes: vec![], filters: vec![] };
        let tasks = self.control().await?.list_tasks(request).await?.tasks;
        Ok(tasks.into_iter().map(Task::try_from).collect::<Result<_, _>>()?)
    }

    /// Creates a service with simulated containers.
    pub async fn create_service(&self, name: &str, replicas: u64) -> Result<()> {
        let spec = ServiceSpec {
            name: name.to_owned(),
            task: std::sync::Arc::new(TaskSpec {
                container: ContainerSpec { image: "pretended:1".into(), ..Default::default() },
                ..Default::default()
            }),
            mode: ServiceMode::Replicated { replicas },
            ..ServiceSpec::default()
        };
        let request = CreateServiceRequest { spec: Some((&spec).into()), image: None };
        self.control().await?.create_service(request).await?;
        Ok(())
    }

    pub async fn scale(&self, name: &str, replicas: u64) -> Result<()> {
        let control = self.control().await?;
        let request = GetServiceRequest { key: name.to_owned() };
        let view = control.get_service(request).await?.service;
        let service = view.and_then(|view| view.service).context("no service")?;
        let mut spec = service.spec.context("no spec")?;
        spec.mode =
            Some(objects::service_spec::Mode::Replicated(objects::ReplicatedMode { replicas }));
        let version = service.meta.context("no version")?.version;
        let request = UpdateServiceRequest {
            id: service.id,
            version,
            spec: Some(spec),
            rollback: false,
            rollback_to: None,
            image: None,
        };
        control.update_service(request).await?;
        Ok(())
    }

    /// Updates the spec of a node. Retries at once for as long as concurrent changes abort it.
    pub async fn update_node(
        &self,
        node: NodeId,
        change: impl Fn(&mut objects::NodeSpec),
    ) -> Result<()> {
        let control = self.control().await?;
        loop {
            let request = GetNodeRequest { key: node.to_string() };
            let view = control.get_node(request).await?.node;
            let found = view.and_then(|view| view.node).context("no node")?;
            let mut spec = found.spec.context("no spec")?;
            change(&mut spec);
            let version = found.meta.context("no version")?.version;
            let request = UpdateNodeRequest { id: node.to_string(), version, spec: Some(spec) };
            match control.update_node(request).await {
                Ok(_) => return Ok(()),
                Err(status) if status.code() == tonic::Code::Aborted => {}
                Err(status) => return Err(status.into()),
            }
        }
    }

    pub async fn set_role(&self, node: NodeId, role: NodeRole) -> Result<()> {
        self.update_node(node, |spec| spec.role = objects::NodeRole::from(role).into()).await
    }

    pub async fn set_availability(&self, node: NodeId, availability: Availability) -> Result<()> {
        let wire_value = objects::Availability::from(availability).into();
        self.update_node(node, |spec| spec.availability = wire_value).await
    }
}

#[must_use]
pub fn node_state(view: &NodeView) -> NodeState {
    let status = view.node.as_ref().and_then(|node| node.status.as_ref());
    status.map_or(NodeState::Unknown, |status| status.state().into())
}

/// Polls until `check` succeeds. After [`TIMEOUT`], fails with an error that names `what`.
pub async fn eventually<T>(what: &str, check: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(found) => return Ok(found),
            Err(error) if started.elapsed() > TIMEOUT => {
                return Err(error.context(format!("waited {TIMEOUT:?} for {what}")));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL.max(started.elapsed() / 20)).await,
        }
    }
}

/// Like [`eventually`], but panics after the timeout.
pub async fn assert_eventually<T>(what: &str, check: impl AsyncFn() -> Result<T>) {
    eventually(what, check).await.expect("the condition is met in time");
}

/// Like [`assert_eventually`], for a condition that must become true.
pub async fn wait_until(what: &str, condition: impl AsyncFn() -> Result<bool>) {
    assert_eventually(what, async || condition().await?.then_some(()).context("not yet")).await;
}
