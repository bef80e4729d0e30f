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
    Containers {
        /// The containers' parent process; `None` means `swarm-shim` next to this program.
        shim: Option<PathBuf>,
        /// Parent cgroup of the containers. Nodes on the same machine need different ones.
        cgroup_parent: String,
        /// Host IDs of the containers' users. `None` means the user namespace of the host.
        userns_remap: Option<IdRange>,
        /// Whether containers have SELinux labels, if this machine supports them.
        selinux_enabled: bool,
        /// Rotation period for the keys of encrypted networks.
        key_period: Duration,
        /// The implementation that encrypts networks.
        wireguard: Wireguard,
        /// Whether the daemon adds its interfaces to the firewall of the host.
        firewall: worker::FirewallIntegration,
        /// Whether published ports obey that firewall.
        port_access: worker::PortAccess,
        /// Default address and options of local bridge networks.
        bridge_defaults: worker::BridgeDefaults,
        /// Generic resources of the node, such as GPUs.
        resources: NodeResources,
        /// Log driver of tasks without their own.
        log_driver: LogDriver,
    },
    /// An engine that a test has prepared.
    Given(Engine),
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
            Self::Containers { wireguard, .. } => Some(*wireguard),
            Self::Given(_) => None,
        }
    }

    pub(crate) fn open(self, parts: EngineParts<'_>) -> Result<Engine, Error> {
        let EngineParts { state_dir, images, volumes, engine_labels, warnings, events, tasks } =
            parts;
        let options = match self {
            Self::Given(engine) => return Ok(engine),
            Self::Containers {
                shim,
                cgroup_parent,
                userns_remap,
                selinux_enabled,
                key_period,
                wireguard,
                firewall,
                port_access,
                bridge_defaults,
                resources,
                log_driver,
            } => EngineOptions {
                state_dir: state_dir.worker(),
                run_dir: state_dir.run_dir().to_owned(),
                shim: shim.map_or(ProgramSource::BesideExecutable, ProgramSource::Path),
                cgroup_parent,
                userns_remap,
                selinux_enabled,
                datapath: Some(ProgramSource::BesideExecutable),
                key_timing: KeyTiming::every(key_period),
                volumes: volumes.clone(),
                wireguard,
                firewall,
                port_access,
                bridge_defaults,
                engine_labels,
                resources,
                log_driver,
                events: events.clone(),
                warnings,
            },
        };
        Ok(Engine::open(options, images, tasks)?)
    }
}
