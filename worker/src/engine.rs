//! Runs containers on this machine.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use agent::Files;
use background::TaskGroup;
use backup::restic::Restic;
use builder::{Builder, ProgramOptions};
use containers::{ContainerExecutor, Disk, NodeResources};
use events::Journal;
use executor::{Executor, NodeNetworks};
use local::LocalContainers;
use network_services::{KeyTiming, Networks, Wireguard};
use plugin::Plugins;
use runtime::ProgramSource;
use runtime::user_namespace::IdRange;
use tools::Tools;
use types::finding::Finding;
use types::id::OsRandom;
use types::network::MANAGER_PORT_DEFAULT;
use types::{Labels, LogDriver, NodeId};
use volume::VolumeStore;
use worker_api::volumes::schedules::Schedules;
use worker_api::{ContainerParts, MachineApi};

use crate::collector::Collector;
use crate::{Error, Images};

/// The file with the random ID that identifies this installation of the operating system.
const MACHINE_ID_PATH: &str = "/etc/machine-id";

/// Runs tasks and connects them to networks. Clones share all state.
#[derive(Clone)]
pub struct Engine {
    pub executor: Arc<dyn Executor>,
    pub networks: Arc<dyn NodeNetworks>,
    /// Local containers, builds and plugins. `None` without real containers, as in simulations.
    pub containers: Option<ContainerParts>,
    /// Saves and restores backups. `None` in the same case.
    pub restic: Option<Restic>,
    /// Runs restic, and lego for a manager. `None` in the same case.
    pub tools: Option<Tools>,
}

/// Options for an [`Engine`] that runs containers.
pub struct EngineOptions {
    /// Directory for container state, created with mode 0700. Its file system must support
    /// overlayfs upper layers.
    pub state_dir: PathBuf,
    /// Existing directory on a tmpfs, for data that is only needed while containers run.
    pub run_dir: PathBuf,
    /// Program of the parent process of each container.
    pub shim: ProgramSource,
    /// Parent cgroup of the containers, relative to the root of each hierarchy. Nodes on the same
    /// machine need different ones.
    pub cgroup_parent: String,
    /// Host IDs of the containers' users. Without them, containers use the user namespace of the
    /// host.
    pub userns_remap: Option<IdRange>,
    /// Whether containers have SELinux labels, if the node supports them.
    pub selinux_enabled: bool,
    /// Program of the process for DNS, gossip and encryption. Without it there is no DNS, and
    /// encrypted networks do not leave the node.
    pub datapath: Option<ProgramSource>,
    /// Rotation of the keys for encrypted networks.
    pub key_timing: KeyTiming,
    pub volumes: VolumeStore,
    /// The implementation that encrypts networks.
    pub wireguard: Wireguard,
    pub firewall: network_services::FirewallIntegration,
    pub port_access: network_services::PortAccess,
    pub bridge_defaults: network_services::BridgeDefaults,
    pub engine_labels: Labels,
    /// Generic resources of the node, such as GPUs.
    pub resources: NodeResources,
    /// Log driver of tasks that specify none.
    pub log_driver: LogDriver,
    /// Receives the events of containers and networks.
    pub events: Journal,
    /// Problems of the daemon's configuration, which each check of the host reports.
    pub warnings: Vec<Finding>,
}

impl Engine {
    /// Opens the container runtime and the node's networks. Existing containers keep running, and
    /// local ones start if their restart policy requires it. Blocks for some milliseconds. The
    /// engine no longer works if one of the background `tasks` fails.
    ///
    /// # Errors
    /// If a directory, the cgroups or the networks are unusable, or the shim is missing.
    pub fn open(
        options: EngineOptions,
        images: &Images,
        tasks: &Arc<TaskGroup>,
    ) -> Result<Self, Error> {
        // Plugins are opened first, so that containers wait for the plugins of their volumes.
        let plugins = open_plugins(&options, images, tasks)?;
        let tools = open_tools(&options, images);
        let network_options = network_services::Options {
            state_dir: options.state_dir.join("network"),
            run_dir: options.run_dir.clone(),
            datapath: options.datapath,
            key_timing: options.key_timing,
            wireguard: options.wireguard,
            firewall: options.firewall,
            port_access: options.port_access,
            bridge_defaults: options.bridge_defaults,
            events: options.events.clone(),
        };
        let networks = Networks::open(network_options, tasks)
            .map(Arc::new)
            .map_err(|error| Error::Network(Box::new(error)))?;
        let build_step_options = ProgramOptions {
            shim: options.shim.clone(),
            cgroup_parent: format!("{}-builds", options.cgroup_parent),
            userns_remap: options.userns_remap,
            selinux_enabled: options.selinux_enabled,
            networks: Some(networks.clone()),
        };
        let builds_dir = options.state_dir.join("builds");
        let puller = images.puller.clone();
        let builder = Builder::open(&builds_dir, images.store.clone(), puller, build_step_options)?;
        let local_dir = options.state_dir.join("local");
        let executor = ContainerExecutor::open(containers::Options {
            state_dir: options.state_dir,
            run_dir: options.run_dir,
            shim: options.shim,
            cgroup_parent: options.cgroup_parent,
            userns_remap: options.userns_remap,
            selinux_enabled: options.selinux_enabled,
            networks: networks.clone(),
            images: images.store.clone(),
            puller: Some(images.puller.clone()),
            image_permissions: images.permissions.clone(),
            volumes: options.volumes,
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            engine_labels: options.engine_labels,
            resources: options.resources,
            log_driver: options.log_driver,
            events: options.events,
            warnings: options.warnings,
        })?;
        let local = LocalContainers::open(&local_dir, executor.clone(), tasks)?;
        local.resume();
        Collector::start(images, &builder, &executor, tasks);
        record_usage(executor.clone(), tasks);
        Ok(Self {
            executor: Arc::new(executor.clone()),
            networks: networks.clone(),
            containers: Some(ContainerParts {
                executor,
                local,
                builder,
                plugins,
                networks,
                schedules: Schedules::default(),
            }),
            restic: Some(Restic::new(tools.clone())),
            tools: Some(tools),
        })
    }

    /// The disk of the containers; `None` without real ones.
    pub fn disk(&self) -> Option<&Disk> {
        self.containers.as_ref().map(|parts| parts.executor.disk())
    }

    /// Creates the API for users of this machine. `records` are the agent's files about its tasks.
    pub fn api(
        &self,
        images: &Images,
        volumes: VolumeStore,
        records: Files,
        events: Journal,
    ) -> MachineApi {
        MachineApi::new(worker_api::Parts {
            containers: self.containers.clone(),
            records,
            images: images.store.clone(),
            puller: images.puller.clone(),
            registry: images.registry.clone(),
            volumes,
            events,
        })
    }

    /// Drops the endpoints, image signing keys and volume moves of any swarm, and gives the
    /// networks a node ID that is derived from the machine's ID, or else a random one.
    fn configure_without_swarm(&self) {
        self.networks.set_endpoints(Arc::default());
        self.executor.set_local_keys(vec![]);
        if let Some(parts) = &self.containers {
            parts.executor.volumes().set_moves(&BTreeSet::new());
            parts.executor.set_standalone();
        }
        let node = node_id_of_machine().unwrap_or_else(|| NodeId::generate(&mut OsRandom));
        let data_path = Vec::new();
        self.networks.set_node_addresses(node, data_path, MANAGER_PORT_DEFAULT);
    }

    /// Configures a machine that is in no swarm, and restores DNS in its running containers.
    ///
    /// # Errors
    /// If DNS cannot be restored in the containers that already run.
    pub async fn resume_without_swarm(&self) -> Result<(), executor::Error> {
        self.configure_without_swarm();
        match &self.containers {
            Some(parts) => parts.executor.resume_networks().await,
            None => Ok(()),
        }
    }

    /// Configures the networks from the agent's saved endpoint table without waiting for the agent,
    /// which can start much later: a locked manager waits for its unlock key. `data_path` has this
    /// node's addresses for container traffic, and `state` the agent's files.
    pub fn use_with_saved_networks(
        &self,
        node: NodeId,
        data_path: Vec<IpAddr>,
        manager_port: u16,
        state: &Files,
    ) {
        self.networks.set_node_addresses(node, data_path, manager_port);
        if let Some(endpoints) = agent::saved_endpoints(state) {
            self.networks.set_endpoints(Arc::new(endpoints));
        }
    }

    /// Removes all containers, logs and networks of the swarm that the node has left. The volumes
    /// stay, and prunes keep those that services have owned.
    ///
    /// # Errors
    /// If a container cannot be removed. The other containers are still removed.
    pub async fn clear(&self) -> Result<(), executor::Error> {
        if let Some(parts) = &self.containers {
            parts.local.leave_swarm().await;
            let volumes = parts.executor.volumes().clone();
            background::blocking(move || volumes.clear_owners()).await;
        }
        self.configure_without_swarm();
        if let (Some(parts), Some(restic)) = (&self.containers, &self.restic) {
            let removed = backup::remove_leftovers(restic, parts.executor.volumes()).await;
            if let Err(error) = removed {
                tracing::warn!(error = failure::chain(&error), "failed to clean up after backups");
            }
        }
        // No image and no task needs to be kept.
        self.executor.keep_images(vec![]);
        let removed = self.executor.retain(&BTreeSet::new()).await;
        if let Some(parts) = &self.containers {
            let executor = parts.executor.clone();
            background::blocking(move || executor.kept_logs().clear()).await;
        }
        removed
    }
}

fn record_usage(executor: ContainerExecutor, tasks: &TaskGroup) {
    let stop = tasks.stopping();
    tasks.spawn("recording the usage", async move {
        executor.record_usage(stop).await;
        Ok(())
    });
}

/// The directories and the cgroup never change their names, because containers outlive upgrades.
fn open_tools(options: &EngineOptions, images: &Images) -> Tools {
    let options = tools::Options {
        shim: options.shim.clone(),
        state_dir: options.state_dir.join("restic"),
        run_dir: options.run_dir.join("restic"),
        cgroup_parent: format!("{}-backups", options.cgroup_parent),
        images: images.store.clone(),
        puller: images.puller.clone(),
    };
    Tools::new(options)
}

fn open_plugins(
    options: &EngineOptions,
    images: &Images,
    tasks: &Arc<TaskGroup>,
) -> Result<Plugins, plugin::Error> {
    let plugin_options = plugin::Options {
        dir: options.state_dir.join("plugins"),
        run_dir: options.run_dir.join("plugins"),
        shim: options.shim.clone(),
        cgroup_parent: format!("{}-plugins", options.cgroup_parent),
        puller: images.puller.clone(),
        volumes: options.volumes.clone(),
    };
    Plugins::open(plugin_options, tasks)
}

/// Derives a node ID from `/etc/machine-id`; `None` if that is missing or invalid.
fn node_id_of_machine() -> Option<NodeId> {
    let machine_id = std::fs::read_to_string(MACHINE_ID_PATH).ok()?;
    u128::from_str_radix(machine_id.trim(), 16).ok().map(NodeId::from_number)
}
