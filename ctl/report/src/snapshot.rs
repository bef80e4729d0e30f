//! The state of a swarm as the dashboard and `swarmctl overview` show it.

use std::collections::{BTreeMap, HashSet};

use syntax::{human, natural};
use types::node::NodeState;
use types::route::{Route, RouteStatus};
use types::stack::STACK_LABEL;
use types::{Config, Node, NodeId, Secret, Service, Task, TaskId, TaskState, Timestamp};

/// Problems, each with its subject.
pub type Findings = Vec<findings::NamedFinding>;

/// The objects of the swarm at one time. There are no nodes unless the daemon is a manager.
#[derive(Default)]
pub struct Snapshot {
    /// The name of the client's context, or the socket, which the page header shows.
    pub name: String,
    /// The prefix of displayed commands: `swarmctl` with the flag that selects this daemon.
    pub program: String,
    /// Whether the user is a reader or deployer, and so cannot change anything in the dashboard.
    pub is_reader: bool,
    /// Whether the user only sees some stacks, and no other objects or measurements.
    pub is_confined: bool,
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
    /// The ports of the proxies for HTTP and HTTPS.
    pub route_ports: [u16; 2],
    /// The last scheduled backup of each slot, and of the swarm itself.
    pub backups: Vec<types::backup::BackupView>,
    /// `None` for a deployer, which may not list them.
    pub volumes: Option<Vec<types::volume_view::VolumeView>>,
    pub findings: Findings,
    /// The tasks that wait to replace a failed one. [`Self::prepare`] finds them.
    pub restarting: HashSet<TaskId>,
}

pub struct NodeView {
    pub node: Node,
    /// See [`crate::nodes::names`].
    pub name: String,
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
    /// The number of stored tasks that have crashed within the last hour.
    pub crashes: u64,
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

impl ServiceView {
    #[must_use]
    pub fn name(&self) -> &str {
        &self.service.spec.name
    }

    #[must_use]
    pub fn stack(&self) -> Option<&str> {
        self.service.spec.labels.get(STACK_LABEL).map(String::as_str)
    }

    /// The published ports, such as `8080 → 80/tcp`.
    pub fn ports(&self) -> impl Iterator<Item = String> {
        self.service
            .endpoint
            .ports
            .iter()
            .map(|port| format!("{} → {}/{}", port.published_port, port.target_port, port.protocol))
    }
}

impl NodeView {
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.node.status.state == NodeState::Ready
    }

    #[must_use]
    pub fn role(&self) -> String {
        if self.is_leader { "leader".to_owned() } else { self.node.role.to_string() }
    }
}

impl Snapshot {
    /// Sorts by name. Tasks are sorted by service and slot, newest first, with the ended ones last.
    pub fn prepare(&mut self) {
        self.restarting = crate::tasks::restarting(&self.tasks);
        self.services.sort_by(|left, right| natural::order(left.name(), right.name()));
        self.secrets.sort_by(|left, right| natural::order(&left.spec.name, &right.spec.name));
        self.configs.sort_by(|left, right| natural::order(&left.spec.name, &right.spec.name));
        self.tasks.sort_by_cached_key(|task| {
            let newest_first = std::cmp::Reverse(task.meta.creation());
            (task.status.state.is_terminal(), task.service_name.clone(), task.slot, newest_first)
        });
    }

    /// Whether the daemon is a manager. Only then does the snapshot contain a swarm.
    #[must_use]
    pub fn is_swarm(&self) -> bool {
        !self.nodes.is_empty()
    }

    #[must_use]
    pub fn service(&self, name: &str) -> Option<&ServiceView> {
        let index =
            self.services.partition_point(|service| natural::order(service.name(), name).is_lt());
        self.services.get(index).filter(|service| service.name() == name)
    }

    #[must_use]
    pub fn node_of(&self, task: &Task) -> Option<&NodeView> {
        self.nodes.get(&task.node_id?)
    }

    #[must_use]
    pub fn nodes_by_name(&self) -> Vec<&NodeView> {
        let mut nodes: Vec<_> = self.nodes.values().collect();
        nodes.sort_by(|left, right| natural::order(&left.node.hostname(), &right.node.hostname()));
        nodes
    }

    /// Whether the status of a task may be outdated, because its node is down.
    #[must_use]
    pub fn is_lost(&self, task: &Task) -> bool {
        !task.status.state.is_terminal()
            && self.node_of(task).is_some_and(|node| node.node.status.state == NodeState::Down)
    }

    #[must_use]
    pub fn is_running(&self, task: &Task) -> bool {
        task.status.state == TaskState::Running && !self.is_lost(task)
    }

    /// The numbers of nodes, services, jobs and tasks, in one line.
    #[must_use]
    pub fn totals(&self) -> String {
        let ready = self.nodes.values().filter(|node| node.is_ready()).count();
        let jobs = self.services.iter().filter(|service| service.job.is_some()).count();
        let running = self.tasks.iter().filter(|task| self.is_running(task)).count();
        let parts = [
            Some(format!("{ready} of {} ready", human::count(self.nodes.len(), "node"))),
            Some(human::count(self.services.len() - jobs, "service")),
            (jobs > 0).then(|| human::count(jobs, "job")),
            Some(format!("{} running", human::count(running, "task"))),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" · ")
    }

    /// The address at which a browser reaches a route.
    #[must_use]
    pub fn url(&self, route: &Route) -> String {
        route.url(self.route_ports)
    }

    /// The time at which a node was found to be down. The managers do not store it, but they have
    /// then changed the node and its tasks, and nothing has reported since.
    #[must_use]
    pub fn down_since(&self, node: &Node) -> Option<Timestamp> {
        let lost = self.tasks.iter().filter(|task| {
            task.node_id == Some(node.id) && self.is_lost(task) && !task.is_runnable()
        });
        let earliest = lost.map(|task| task.meta.updated_at).fold(node.meta.updated_at, Ord::min);
        (node.status.state == NodeState::Down).then_some(earliest)
    }
}
