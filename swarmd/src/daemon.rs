//! The daemon: opens its directories, and starts and stops its parts.

use std::sync::Arc;
use std::time::Duration;

use manager::TaskGroup;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use transport::identity::NodeFiles;
use types::{Activity, NodeId, Timestamp};
use worker::events::Journal;
use worker::{Files, Images, NodeEvents, PluginOptions, VolumeStore};

use crate::address::advertise::bind_listener;
use crate::docker_api::Listener;
use crate::environment::Environment;
use crate::events::EventSource;
use crate::expiry::remove_expired_stacks;
use crate::local_socket::control_proxy::ControlProxy;
use crate::maintenance::MaintenanceService;
use crate::membership::{Init, Initialized, Join, Membership};
use crate::options::EngineParts;
use crate::peers::Peers;
use crate::process::watchdog;
use crate::router::{ContainerRouter, NodeServices};
use crate::state_dir::StateDir;
use crate::{Error, LocalNodeStatus, Options, docker_api, local_socket, monitoring};

/// How long a stopping daemon waits for a running join or leave.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the tasks of a stopping daemon.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running daemon, with or without a node in a swarm.
pub struct Daemon {
    membership: Arc<Membership>,
    stop: CancellationToken,
}

impl Daemon {
    /// Locks the directory, resumes the node of an earlier start, and serves the socket. The daemon
    /// also starts if the node cannot be resumed.
    #[boxed::future]
    pub async fn start(options: Options) -> Result<Self, Error> {
        let (monitoring_listener, docker_listener) = listeners(&options).await?;
        let state_dir = StateDir::open(&options.state_dir, &options.run_dir)?;
        let files = NodeFiles::open(state_dir.certificates())?;
        let tasks = Arc::new(TaskGroup::default());
        // Objects report to the journal, whose events go to the leader and to users who watch.
        let events_for_leader = NodeEvents::restore(state_dir.agent(), Timestamp::now());
        let journal = events_for_leader.journal();
        let wireguard = options.engine.wireguard();
        let peers = Peers::default();
        let images = open_images(&state_dir, options.registries, &peers, &tasks, &journal)?;
        let volumes = open_volumes(&state_dir, &tasks, &journal)?;
        let engine = options.engine.open(EngineParts {
            state_dir: &state_dir,
            images: &images,
            volumes: &volumes,
            engine_labels: options.engine_labels,
            warnings: options.warnings.clone(),
            events: &journal,
            tasks: &tasks,
        })?;
        let records = Files::in_dir(state_dir.task_records());
        let machine = engine.api(&images, volumes.clone(), records, journal);
        let status = watch::Sender::new(LocalNodeStatus::default());
        let control = ControlProxy::new(status.subscribe());
        let events = EventSource::start(&control, events_for_leader, &tasks);
        let maintenance = MaintenanceService::new(&options.socket, &engine);
        let own_node = NodeServices::new(&machine, maintenance, &events.journal);
        let containers = ContainerRouter::new(own_node, &control, &peers, &events, &tasks);
        tasks.spawn_endless("expiry", remove_expired_stacks(control.clone(), containers.clone()));
        let environment = Arc::new(Environment {
            state_dir,
            files,
            engine,
            volumes,
            machine,
            events,
            control,
            containers,
            status,
            raft_timing: options.raft,
            cert_expiry_min: options.cert_expiry_min,
            secret_drivers: Arc::new(options.secret_drivers),
            peers,
            swarm_backup: tokio::sync::Mutex::default(),
            image_service: images.service_for_nodes(),
            image_registry: wireguard.is_some().then(|| images.registry().clone()),
            wireguard,
            monitor: Arc::default(),
            manager_access: watch::Sender::default(),
            connected: watch::Sender::default(),
            node_activity: Activity::default(),
            agent_activity: Activity::default(),
            log_levels: options.log_levels,
            recent_log: options.recent_log,
            config_warnings: options.warnings,
            tasks,
        });
        if let Some(listener) = monitoring_listener {
            monitoring::serve(&environment, listener);
        }
        let membership = Arc::new(Membership::new(environment));
        let stop = CancellationToken::new();
        // While the node starts, users can read its status, but joins and leaves must wait.
        let mut node = membership.node.lock().await;
        membership.set_pending_if_member();
        let gid = options.socket_gid;
        local_socket::serve(&membership, &options.socket, gid, &stop)?;
        docker_api::serve(&membership, options.docker_socket, docker_listener, gid, &stop)?;
        // `Box::pin`, here and in the methods below, keeps large futures out of the caller's.
        Box::pin(membership.resume_into(&mut node)).await;
        membership.has_resumed.send_replace(true);
        drop(node);
        Ok(Self { membership, stop })
    }

    /// Creates a swarm with this machine as its first manager.
    ///
    /// # Errors
    /// If the node is already in a swarm, an address is invalid or writing fails.
    #[boxed::future]
    pub async fn init(&self, request: Init) -> Result<Initialized, Error> {
        Box::pin(self.membership.init(request)).await
    }

    /// Joins a swarm.
    ///
    /// # Errors
    /// If the node is already in a swarm, the token or an address is invalid, or no manager accepts
    /// it.
    #[boxed::future]
    pub async fn join(&self, request: Join) -> Result<NodeId, Error> {
        let never_canceled = CancellationToken::new();
        Ok(Box::pin(self.membership.join(request, &never_canceled)).await?.node_id)
    }

    /// Leaves the swarm. A manager requires `force`.
    #[boxed::future]
    pub async fn leave(&self, force: bool) -> Result<(), Error> {
        Box::pin(self.membership.leave(force, manager::control_api::Stopping::IfSafe)).await
    }

    /// Subscribes to the status of this node.
    pub fn view(&self) -> watch::Receiver<LocalNodeStatus> {
        self.membership.status()
    }

    /// Notifies the watchdog of systemd while the daemon works, until dropped.
    pub fn feed_watchdog(&self) -> impl Future<Output = ()> + Send + 'static {
        let environment = &self.membership.environment;
        watchdog::run(
            environment.node_activity.clone(),
            environment.agent_activity.clone(),
            environment.monitor.clone(),
        )
    }

    /// Waits until the daemon no longer works, and returns the reason. It must restart then;
    /// containers keep running.
    pub async fn failed(&self) -> String {
        self.membership.environment.tasks.failed().await
    }

    /// Transfers leadership and stops everything except containers. The directory is unlocked
    /// afterwards.
    #[boxed::future]
    pub async fn shutdown(self) {
        // A join that holds the lock for longer is abandoned: it has not started anything yet.
        let locked = tokio::time::timeout(BUSY_TIMEOUT, self.membership.node.lock()).await;
        if let Ok(Some(node)) = locked.map(|mut guard| guard.take()) {
            node.stop().await;
        }
        self.stop.cancel();
        let environment = &self.membership.environment;
        environment.tasks.stop(STOP_TIMEOUT).await;
        environment.events.outgoing.close().await;
        environment.state_dir.unlock();
    }
}

/// Opens the ports for monitoring and for Docker's clients, before anything else has started.
async fn listeners(options: &Options) -> Result<(Option<TcpListener>, Option<Listener>), Error> {
    let monitoring = match options.metrics_addr {
        Some(addr) => Some(bind_listener(&addr.to_string())?),
        None => None,
    };
    let docker = match options.docker_listen {
        Some(addr) => Some(Listener::bind(addr, options.docker_names.clone()).await?),
        None => None,
    };
    Ok((monitoring, docker))
}

fn open_images(
    state_dir: &StateDir,
    registries: worker::registry::Options,
    peers: &Peers,
    tasks: &TaskGroup,
    journal: &Journal,
) -> Result<Images, Error> {
    let dialer = Arc::new(peers.clone());
    Ok(Images::open(&state_dir.images(), registries, dialer, tasks, journal.clone())?)
}

fn open_volumes(
    state_dir: &StateDir,
    tasks: &TaskGroup,
    journal: &Journal,
) -> Result<VolumeStore, Error> {
    let volumes = VolumeStore::open(&state_dir.volumes(), PluginOptions::default())
        .map_err(worker::Error::from)?;
    tasks.spawn_endless("watching the disk of the volumes", volumes.clone().watch_disk());
    Ok(volumes.with_events(journal.clone()))
}
