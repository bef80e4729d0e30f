//! Resources that all parts of the daemon share, whether or not this machine is in a swarm.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use background::blocking;
use manager::control_api::ControlApi;
use manager::{ManagerMonitor, TaskGroup};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use transport::Tls;
use transport::identity::NodeFiles;
use transport::tls::{Connections, Registry};
use types::finding::Finding;
use types::{Activity, Timestamp};
use worker::{Engine, ImageTransferService};
use worker_api::MachineApi;

use crate::events::EventSource;
use crate::local_socket::control_proxy::ControlProxy;
use crate::local_status::health;
use crate::options::RaftTiming;
use crate::peers::Peers;
use crate::router::ContainerRouter;
use crate::state_dir::StateDir;
use crate::{Error, LocalNodeStatus, LogLevels, RecentLog};

/// The resources of the daemon. They outlive its node, which changes with each join and leave.
pub(crate) struct Environment {
    pub(crate) state_dir: StateDir,
    /// The certificates and keys of the node.
    pub(crate) files: NodeFiles,
    pub(crate) engine: Engine,
    pub(crate) volumes: worker::VolumeStore,
    /// The API for the containers, images, volumes and networks of this machine.
    pub(crate) machine: MachineApi,
    /// Access to the control API, while this node is a manager.
    pub(crate) control: ControlProxy,
    /// Routes requests to the containers of all nodes.
    pub(crate) containers: ContainerRouter,
    pub(crate) events: EventSource,
    /// Publishes the status of the node.
    pub(crate) status: watch::Sender<LocalNodeStatus>,
    pub(crate) raft_timing: RaftTiming,
    pub(crate) cert_expiry_min: Duration,
    pub(crate) secret_drivers: Arc<manager::SecretDrivers>,
    /// Resolves image tags to digests. `None` in tests with an engine that runs no containers.
    pub(crate) image_registry: Option<worker::registry::Client>,
    /// The implementation that encrypts networks. `None` in the same tests.
    pub(crate) wireguard: Option<worker::Wireguard>,
    pub(crate) peers: Peers,
    /// Locked while this daemon saves or fetches the swarm, which share one directory.
    pub(crate) swarm_backup: tokio::sync::Mutex<()>,
    pub(crate) image_service: ImageTransferService,
    /// Status of the manager, while this node is one.
    pub(crate) monitor: Arc<ArcSwapOption<ManagerMonitor>>,
    /// `None` while this node is not a manager.
    pub(crate) manager_access: watch::Sender<Option<ManagerAccess>>,
    /// Whether the agent has a session with the leader.
    pub(crate) connected: watch::Sender<bool>,
    /// Shows whether the main loop of the node hangs.
    pub(crate) node_activity: Activity,
    /// Shows whether the agent hangs.
    pub(crate) agent_activity: Activity,
    pub(crate) log_levels: LogLevels,
    pub(crate) recent_log: RecentLog,
    pub(crate) config_warnings: Vec<Finding>,
    /// Tasks without which the daemon must restart.
    pub(crate) tasks: Arc<TaskGroup>,
}

/// The parts of a running manager that authenticate clients of Docker's API.
#[derive(Clone)]
pub(crate) struct ManagerAccess {
    pub(crate) api: ControlApi,
    pub(crate) tls: Tls,
    /// Looks up whether a certificate is still valid in the cluster.
    pub(crate) certificate_lookup: Registry,
    /// The open connections. The manager closes one when its client is revoked.
    pub(crate) connections: Connections,
    pub(crate) stopping: CancellationToken,
}

impl Environment {
    /// The present health problems of the node, which do not include `config_warnings`.
    pub(crate) fn problems(&self) -> Vec<Finding> {
        let raft = self.monitor.load().as_ref().map(|monitor| monitor.raft_status());
        let status = self.status.borrow().clone();
        let is_connected = *self.connected.borrow();
        let defect = self.engine.disk().and_then(|disk| disk.defect());
        health::problems(health::Facts {
            status: &status,
            is_connected,
            has_leader: raft.is_some_and(|raft| raft.leader.is_some()),
            disk: defect.or_else(|| worker::host_check::disk::check(self.state_dir.path())),
            now: Timestamp::now(),
        })
    }

    /// Removes the containers and, even if some remain, the state of the swarm. No node may run.
    pub(crate) async fn erase(self: &Arc<Self>) -> Result<(), Error> {
        let clear_result = self.engine.clear().await;
        self.remove_swarm_state().await?;
        clear_result.map_err(Error::ContainersRemain)
    }

    /// Removes the state of the swarm. The identity goes first, so that after a crash in between,
    /// the daemon is in no swarm and ignores the remaining files.
    pub(crate) async fn remove_swarm_state(self: &Arc<Self>) -> Result<(), Error> {
        let environment = self.clone();
        let removal = blocking(move || -> Result<_, Error> {
            environment.files.remove()?;
            Ok(environment.state_dir.remove_membership()?)
        });
        // A concurrent save of events could make the removal of their directory fail.
        self.events.outgoing.without_saving(removal).await
    }
}
