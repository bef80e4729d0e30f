//! Options of the daemon, and opening the engine that they select.

pub mod config_file;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use manager::TaskGroup;
use types::finding::Finding;
use types::{Labels, LogDriver};
use worker::events::Journal;
use worker::{
    Engine, EngineOptions, IdRange, Images, KeyTiming, NodeResources, ProgramSource, VolumeStore,
    Wireguard,
};

use crate::state_dir::StateDir;
use crate::{Error, LogLevels, RecentLog};

pub const STATE_DIR_DEFAULT: &str = "/var/lib/swarmd";
pub const RUN_DIR_DEFAULT: &str = "/run/swarm";
pub const SOCKET_DEFAULT: &str = "/run/swarm/swarmd.sock";

/// Default rotation period for the keys of encrypted networks.
pub const KEY_PERIOD_DEFAULT: Duration = KeyTiming::PERIOD_DEFAULT;

#[derive(Clone)]
pub struct Options {
    /// Directory for persistent state, created with mode 0700.
    pub state_dir: PathBuf,
    /// Directory for runtime state on a tmpfs: survives restarts of the daemon and is lost on
    /// reboot, like the containers. Each daemon needs its own.
    pub run_dir: PathBuf,
    /// Unix socket for local clients, created with mode 0600.
    pub socket: PathBuf,
    /// A second socket for Docker's API, besides the one in `run_dir`.
    pub docker_socket: Option<PathBuf>,
    /// Address on which a manager serves Docker's API to clients with certificates.
    pub docker_listen: Option<SocketAddr>,
    /// Additional host names and addresses by which Docker's clients reach `docker_listen`.
    pub docker_names: Vec<String>,
    /// Group that may access the Unix sockets in addition to root and the daemon's user. They then
    /// have mode 0660.
    pub socket_gid: Option<u32>,
    /// Engine labels for placement constraints.
    pub engine_labels: Labels,
    pub engine: EngineChoice,
    pub raft: RaftTiming,
    /// Shortest permitted certificate lifetime. Only tests lower it.
    pub cert_expiry_min: Duration,
    /// Secret driver programs by name.
    pub secret_drivers: manager::SecretDrivers,
    /// Mirrors and insecure registries for images.
    pub registries: worker::registry::Options,
    /// Address of the monitoring endpoint.
    pub metrics_addr: Option<SocketAddr>,
    pub log_levels: LogLevels,
    /// The latest lines of the daemon's own log.
    pub recent_log: RecentLog,
    /// Problems of the configuration. The status lists them, but they do not affect readiness.
    pub warnings: Vec<Finding>,
}

/// Raft timing. Should be equal on all managers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTiming {
    pub heartbeat_ms: u64,
    /// A follower starts an election after a random time without heartbeats, between these limits.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Default for RaftTiming {
    /// Elects a new leader within a second.
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 250, election_max_ms: 400 }
    }
}

/// Selects the engine: the executor of tasks, together with their networks.
#[derive(Clone)]
pub enum EngineChoice {
    /// Containers on this machine.
    Containers(ContainerOptions),
    /// An engine that a test has prepared.
    Given(Engine),
}

/// Settings of the engine for containers.
#[derive(Clone)]
pub struct ContainerOptions {
    /// The containers' parent process; `None` means `swarm-shim` next to this program.
    pub shim: Option<PathBuf>,
    /// Parent cgroup of the containers. Nodes on the same machine need different ones.
    pub cgroup_parent: String,
    /// Host IDs of the containers' users. `None` means the user namespace of the host.
    pub userns_remap: Option<IdRange>,
    /// Whether containers have SELinux labels, if this machine supports them.
    pub selinux_enabled: bool,
    /// Rotation period for the keys of encrypted networks.
    pub key_period: Duration,
    /// The implementation that encrypts networks.
    pub wireguard: Wireguard,
    /// Whether the daemon adds its interfaces to the firewall of the host.
    pub firewall: worker::FirewallIntegration,
    /// Whether published ports obey that firewall.
    pub port_access: worker::PortAccess,
    /// Default address and options of local bridge networks.
    pub bridge_defaults: worker::BridgeDefaults,
    /// Generic resources of the node, such as GPUs.
    pub resources: NodeResources,
    /// Log driver of tasks without their own.
    pub log_driver: LogDriver,
}

/// The parts of the daemon that an engine for containers uses.
pub(crate) struct EngineParts<'a> {
    pub(crate) state_dir: &'a StateDir,
    pub(crate) images: &'a Images,
    pub(crate) volumes: &'a VolumeStore,
    pub(crate) engine_labels: Labels,
    pub(crate) warnings: Vec<Finding>,
    pub(crate) events: &'a Journal,
    pub(crate) tasks: &'a Arc<TaskGroup>,
}

impl EngineChoice {
    /// The implementation that encrypts networks. `None` if the engine runs no containers.
    pub(crate) fn wireguard(&self) -> Option<Wireguard> {
        match self {
            Self::Containers(chosen) => Some(chosen.wireguard),
            Self::Given(_) => None,
        }
    }

    pub(crate) fn open(self, parts: EngineParts<'_>) -> Result<Engine, Error> {
        let chosen = match self {
            Self::Given(engine) => return Ok(engine),
            Self::Containers(chosen) => chosen,
        };
        let options = EngineOptions {
            state_dir: parts.state_dir.worker(),
            run_dir: parts.state_dir.run_dir().to_owned(),
            shim: chosen.shim.map_or(ProgramSource::BesideExecutable, ProgramSource::Path),
            cgroup_parent: chosen.cgroup_parent,
            userns_remap: chosen.userns_remap,
            selinux_enabled: chosen.selinux_enabled,
            datapath: Some(ProgramSource::BesideExecutable),
            key_timing: KeyTiming::every(chosen.key_period),
            volumes: parts.volumes.clone(),
            wireguard: chosen.wireguard,
            firewall: chosen.firewall,
            port_access: chosen.port_access,
            bridge_defaults: chosen.bridge_defaults,
            engine_labels: parts.engine_labels,
            resources: chosen.resources,
            log_driver: chosen.log_driver,
            events: parts.events.clone(),
            warnings: parts.warnings,
        };
        Ok(Engine::open(options, parts.images, parts.tasks)?)
    }
}
