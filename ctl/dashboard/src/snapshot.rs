//! The state of a swarm as the pages show it.

use std::collections::BTreeMap;

use syntax::natural;
use types::deployment::DeploymentView;
use types::host_check::Finding;
use types::node::NodeState;
use types::route::RouteStatus;
use types::stack::STACK_LABEL;
use types::{Config, Node, NodeId, Secret, Service, Task, TaskState};

/// Problems, each with the name of its node, service or host.
pub type Findings = Vec<(String, Finding)>;

/// The objects of the swarm at one time. There are no nodes unless the daemon is a manager.
#[derive(Default)]
pub struct Snapshot {
    /// The name of the client's context, or the socket, which the page header shows.
    pub name: String,
    /// The prefix of displayed commands: `swarmctl` with the flag that selects this daemon.
    pub program: String,
    /// Whether the user has the role reader, and so cannot change anything.
    pub is_reader: bool,
    /// The node of the daemon, unless the user is remote.
    pub own_node: Option<NodeId>,
    pub nodes: BTreeMap<NodeId, NodeView>,
    pub services: Vec<ServiceView>,
    pub tasks: Vec<Task>,
    pub secrets: Vec<Secret>,
    pub configs: Vec<Config>,
    pub networks: Vec<types::Network>,
    pub routes: Vec<RouteView>,
    /// The addresses of the proxies as one text. The DNS records of routes must point to them.
    pub proxies: String,
    /// The last scheduled backup of each slot, and of the swarm itself.
    pub backups: Vec<types::backup::BackupView>,
    pub findings: Findings,
}

pub struct NodeView {
    pub node: Node,
    pub is_leader: bool,
    /// Whether the node runs the proxy that serves the routes of the swarm.
    pub has_proxy: bool,
}

pub struct ServiceView {
    pub service: Service,
    // `running`, `desired` and `updated` are numbers of tasks.
    pub running: u64,
    pub desired: u64,
    /// Running tasks with the present spec, during an update.
    pub updated: u64,
    pub job: Option<Job>,
}

/// A service that runs to its end, with the texts that `swarmctl job ls` shows.
pub struct Job {
    pub schedule: String,
    pub status: String,
    /// The active runs, the outcome of the last one, and the time of the next.
    pub runs: proto::control::JobView,
}

pub struct RouteView {
    pub status: RouteStatus,
    /// The state of the certificate, as text for the user.
    pub certificate: String,
}

/// An entry in the history of a service or stack.
pub struct Deployment {
    pub view: DeploymentView,
    /// The changes in a few words.
    pub summary: String,
}

/// The objects that only their machine knows.
#[derive(Default)]
pub struct Machine {
    pub containers: Vec<proto::local::Container>,
    pub volumes: Vec<proto::daemon::Volume>,
}

impl ServiceView {
    pub(crate) fn name(&self) -> &str {
        &self.service.spec.name
    }

    pub(crate) fn stack(&self) -> Option<&str> {
        self.service.spec.labels.get(STACK_LABEL).map(String::as_str)
    }
}

impl NodeView {
    pub(crate) fn is_ready(&self) -> bool {
        self.node.status.state == NodeState::Ready
    }
}

impl Snapshot {
    /// Sorts by name. Tasks are sorted by service and slot, newest first, with the ended ones last.
    pub(crate) fn sort(&mut self) {
        self.services.sort_by(|left, right| natural::order(left.name(), right.name()));
        self.secrets.sort_by(|left, right| natural::order(&left.spec.name, &right.spec.name));
        self.configs.sort_by(|left, right| natural::order(&left.spec.name, &right.spec.name));
        self.tasks.sort_by_cached_key(|task| {
            let newest_first = std::cmp::Reverse(task.meta.created_at);
            (task.status.state.is_terminal(), task.service_name.clone(), task.slot, newest_first)
        });
    }

    /// Whether the daemon is a manager. Only then does the snapshot contain a swarm.
    pub(crate) fn is_swarm(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub(crate) fn service(&self, name: &str) -> Option<&ServiceView> {
        self.services.iter().find(|service| service.name() == name)
    }

    pub(crate) fn node_of(&self, task: &Task) -> Option<&NodeView> {
        self.nodes.get(&task.node_id?)
    }

    pub(crate) fn nodes_by_name(&self) -> Vec<&NodeView> {
        let mut nodes: Vec<_> = self.nodes.values().collect();
        nodes.sort_by(|left, right| natural::order(&left.node.hostname(), &right.node.hostname()));
        nodes
    }

    /// Whether the status of a task may be outdated, because its node is down.
    pub(crate) fn is_lost(&self, task: &Task) -> bool {
        !task.status.state.is_terminal()
            && self.node_of(task).is_some_and(|node| node.node.status.state == NodeState::Down)
    }

    pub(crate) fn is_running(&self, task: &Task) -> bool {
        task.status.state == TaskState::Running && !self.is_lost(task)
    }
}
