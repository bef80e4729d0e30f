//! A running worker: the agent with everything it needs.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use agent::{
    Agent, Announcement, ContainerPermissions, Files, ManagerDialer, NodeEvents, NodeNotice,
};
use background::TaskGroup;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use types::node::TlsInfo;
use types::reboot::BootId;
use types::{Activity, NodeId, System};

use crate::{Engine, volume_owners};

/// Time for the background tasks to end after a stop, before they are dropped.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a worker. None of them requires a socket or a directory.
pub struct Parts {
    pub node_id: NodeId,
    /// Lets the leader recognize a reboot, and a second machine with this node's identity.
    pub boot_id: Option<BootId>,
    /// Canceled by the worker if another machine is connected as this node.
    pub refused_as_copy: CancellationToken,
    /// Addresses for container traffic, at most one per address family.
    pub data_path: Vec<IpAddr>,
    /// TCP port of this node while it is a manager.
    pub manager_port: u16,
    /// `host:port` of known managers.
    pub managers: Vec<String>,
    /// Managers that have announced themselves to this node. The worker also records here when the
    /// swarm was last recovered, that is, when a single manager replaced all others.
    pub announcements: watch::Sender<Announcement>,
    pub dialer: Arc<dyn ManagerDialer>,
    pub engine: Engine,
    /// Files that survive a reboot.
    pub state: Files,
    /// Records of tasks, which contain secrets. They are lost on reboot like the containers.
    pub records: Files,
    /// Receives the latest notice from the managers, with this node's object and its volume moves.
    pub notices: watch::Sender<Option<NodeNotice>>,
    /// Receives the managers' permissions for requests such as exec, attach and copy on this node.
    pub permissions: ContainerPermissions,
    /// Events of this node for the leader.
    pub events: NodeEvents,
    /// Receives whether the agent has a session with the leader.
    pub connected: watch::Sender<bool>,
    /// Records the progress of the agent, so that the daemon can detect a hang.
    pub activity: Activity,
    /// Trusted root CA and certificate issuer, which are reported to the managers.
    pub tls: watch::Receiver<TlsInfo>,
    /// The clock and the source of random numbers.
    pub system: System,
}

/// A running worker. Dropping it stops it without notifying the managers; containers keep running.
pub struct Worker {
    tasks: TaskGroup,
    /// Canceled before the stop, to make the agent report that the node leaves the swarm.
    leaving: CancellationToken,
}

impl Worker {
    /// Starts a worker. It resumes the recorded tasks, with or without managers.
    #[must_use]
    pub fn start(parts: Parts) -> Self {
        let Engine { executor, networks, containers, .. } = parts.engine;
        let tasks = TaskGroup::default();
        if let Some(containers) = containers {
            let volumes = containers.executor.volumes().clone();
            let following = volume_owners::follow(parts.notices.subscribe(), volumes);
            tasks.spawn_endless("owners of volumes", following);
        }
        networks.set_node_addresses(parts.node_id, parts.data_path, parts.manager_port);
        let agent = Agent::new(agent::Options {
            node_id: parts.node_id,
            boot_id: parts.boot_id,
            refused_as_copy: parts.refused_as_copy,
            state: parts.state,
            records: parts.records,
            dialer: parts.dialer,
            managers: parts.managers,
            announcements: parts.announcements,
            executor,
            networks,
            notices: parts.notices,
            permissions: parts.permissions,
            events: parts.events,
            connected: parts.connected,
            activity: parts.activity,
            tls: parts.tls,
            system: parts.system,
        });
        let leaving = agent.leaving();
        let running = agent.run(tasks.stopping());
        tasks.spawn("agent", async move { running.await.map_err(|error| failure::chain(&error)) });
        Self { tasks, leaving }
    }

    /// The background tasks, to which front ends add theirs. The worker fails if one of them fails.
    pub fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    /// Waits until the worker no longer works, and returns the reason. The caller must stop it.
    pub async fn failed(&self) -> String {
        self.tasks.failed().await
    }

    /// Stops the worker. Containers keep running. With `is_leaving`, it notifies the managers that
    /// the node will not return.
    pub async fn stop(&self, is_leaving: bool) {
        if is_leaving {
            self.leaving.cancel();
        }
        self.tasks.stop(STOP_TIMEOUT).await;
    }
}
