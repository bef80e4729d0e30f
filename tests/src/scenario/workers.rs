//! Simulated workers. Each step advances a task by one state toward its desired state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use store::{Action, State};
use types::task::{ContainerStatus, TaskCause};
use types::{NodeId, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp};

use super::{EXIT_ERROR, values};

const PORT_DEFAULT: u16 = 80;

/// Behavior of a container, encoded in suffixes of its image (`web:2+fail@3s+stop@1s`) or of an
/// environment variable (`DOES=+fail@3s`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Behavior {
    /// The port on which it listens.
    pub port: u16,
    /// It leaves requests unanswered.
    pub hangs: bool,
    /// It fails before it is ready.
    crashes: bool,
    /// Preparing the container fails.
    is_rejected: bool,
    start_time: Duration,
    stop_time: Duration,
    regular_check_after: Duration,
    /// The time of high CPU usage after the start.
    pub(super) busy_time: Duration,
    fails_after: Option<Duration>,
    exits_after: Option<Duration>,
}

impl Behavior {
    pub fn of(spec: &TaskSpec) -> Self {
        let mut behavior = Self { port: PORT_DEFAULT, ..Self::default() };
        let variables = spec.container.env.iter().filter_map(|entry| entry.strip_prefix("DOES="));
        let sources = variables.chain([&*spec.container.image]);
        // The text before the first `+` is the name of the image, or empty.
        for suffix in sources.flat_map(|source| source.split('+').skip(1)) {
            if let Some(port) = suffix.strip_prefix("port@") {
                behavior.port = port.parse().unwrap_or_else(|_| panic!("invalid port {port:?}"));
                continue;
            }
            // Suffixes such as `crash` need no time.
            let (word, time_text) = suffix.split_once('@').unwrap_or((suffix, "0s"));
            let time = values::duration(time_text).unwrap_or_else(|error| panic!("{error:#}"));
            match word {
                "crash" => behavior.crashes = true,
                "hang" => behavior.hangs = true,
                "reject" => behavior.is_rejected = true,
                "start" => behavior.start_time = time,
                "busy" => behavior.busy_time = time,
                "stop" => behavior.stop_time = time,
                "early" => behavior.regular_check_after = time,
                "fail" => behavior.fails_after = Some(time),
                "exit" => behavior.exits_after = Some(time),
                _ => panic!("unknown behavior {word:?}"),
            }
        }
        behavior
    }
}

/// The node's record of a task.
#[derive(Clone, Debug)]
struct TaskRecord {
    /// The task as the node has first received it.
    task: Arc<Task>,
    behavior: Behavior,
    /// Whether a route leads to a port on which the container does not listen.
    has_wrong_port: bool,
    /// Its service and slot, if it has volumes. Tasks with the same value share those volumes.
    volume_slot: Option<(String, u64)>,
    /// The time after which a task with a wrong port fails; `None` if it waits forever.
    listen_timeout: Option<Duration>,
    desired: TaskState,
    state: TaskState,
    /// When it entered `state`.
    since: Timestamp,
    stopping_since: Option<Timestamp>,
    error: String,
    cause: Option<TaskCause>,
    has_container: bool,
    is_unhealthy: bool,
    /// Whether its health has changed since the last report.
    has_news: bool,
    /// Whether it stays in PREPARING, as while a move locks its volume.
    is_held: bool,
}

#[derive(Clone, Debug)]
struct Worker {
    is_reachable: bool,
    tasks: BTreeMap<TaskId, TaskRecord>,
}

/// The workers of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Workers {
    nodes: BTreeMap<NodeId, Worker>,
}

impl Workers {
    /// Adds a node that is connected to the managers.
    pub fn add(&mut self, node: NodeId) {
        self.nodes.insert(node, Worker { is_reachable: true, tasks: BTreeMap::new() });
    }

    pub fn remove(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Disconnects or reconnects a node. Its containers keep running.
    pub fn set_reachable(&mut self, node: NodeId, is_reachable: bool) {
        if let Some(worker) = self.nodes.get_mut(&node) {
            worker.is_reachable = is_reachable;
        }
    }

    /// Ends a container. Returns false if it is not running.
    pub fn end(&mut self, task: TaskId, state: TaskState, error: &str, now: Timestamp) -> bool {
        let mut records = self.nodes.values_mut().filter_map(|worker| worker.tasks.get_mut(&task));
        let Some(record) = records.find(|record| record.state == TaskState::Running) else {
            return false;
        };
        record.end(state, error, now);
        true
    }

    /// Sets what the health checks of a task have found. `error` is empty if the latest has passed.
    pub fn set_health(&mut self, task: TaskId, error: &str, is_unhealthy: bool) {
        for record in self.nodes.values_mut().filter_map(|worker| worker.tasks.get_mut(&task)) {
            error.clone_into(&mut record.error);
            record.is_unhealthy = is_unhealthy;
            record.has_news = true;
        }
    }

    /// Ends all containers of a node at once.
    pub fn reboot(&mut self, node: NodeId, now: Timestamp) {
        let Some(worker) = self.nodes.get_mut(&node) else { return };
        for record in worker.tasks.values_mut() {
            if record.has_container && !record.state.is_terminal() {
                record.lose_container(now);
            }
        }
    }

    /// Advances each task by at most one state, and returns the status reports.
    pub fn step(&mut self, store: &State, now: Timestamp) -> Vec<Action> {
        let mut reports = Vec::new();
        for (node, worker) in &mut self.nodes {
            if worker.is_reachable {
                worker.receive_assignments(*node, store, now);
            }
            // A task waits in READY while a stopping task of its slot still uses the volumes.
            let stopping = worker.tasks.values().filter(|record| {
                record.desired >= TaskState::Shutdown && !record.state.is_terminal()
            });
            let slots_in_use: Vec<_> =
                stopping.filter_map(|record| record.volume_slot.clone()).collect();
            for record in worker.tasks.values_mut() {
                let is_in_use =
                    record.volume_slot.as_ref().is_some_and(|slot| slots_in_use.contains(slot));
                let is_about_to_start =
                    record.state == TaskState::Ready && record.desired == TaskState::Running;
                if !(is_in_use && is_about_to_start) {
                    record.step(now);
                }
            }
            if worker.is_reachable {
                worker.report(*node, store, now, &mut reports);
            }
        }
        reports
    }

    /// Time of the next event after `now`.
    pub fn next_event(&self, now: Timestamp) -> Option<Timestamp> {
        let records = self.nodes.values().flat_map(|worker| worker.tasks.values());
        records.flat_map(TaskRecord::timers).filter(|at| *at > now).min()
    }

    pub fn running(&self) -> Vec<(NodeId, TaskId)> {
        let mut running = Vec::new();
        for (node, worker) in &self.nodes {
            let records =
                worker.tasks.iter().filter(|(_, record)| record.state == TaskState::Running);
            running.extend(records.map(|(task, _)| (*node, *task)));
        }
        running
    }

    /// The tasks of a node that have not ended, with their states, whatever the managers know.
    pub fn live_tasks(&self, node: NodeId) -> impl Iterator<Item = (&Arc<Task>, TaskState)> {
        let records = self.nodes.get(&node).into_iter().flat_map(|worker| worker.tasks.values());
        let live = records.filter(|record| !record.state.is_terminal());
        live.map(|record| (&record.task, record.state))
    }

    /// Offers each task of a node that is in PREPARING to `prepare`. It stays there if that fails.
    pub fn prepare_with(&mut self, node: NodeId, mut prepare: impl FnMut(&Task) -> bool) {
        let Some(worker) = self.nodes.get_mut(&node) else { return };
        for record in worker.tasks.values_mut() {
            if record.state == TaskState::Preparing {
                record.is_held = !prepare(&record.task);
            }
        }
    }

    /// Whether the program of a task has started and not ended, whatever the managers know.
    pub fn has_process(&self, task: TaskId) -> bool {
        let mut records = self.nodes.values().filter_map(|worker| worker.tasks.get(&task));
        records.any(|record| matches!(record.state, TaskState::Starting | TaskState::Running))
    }
}

impl Worker {
    fn receive_assignments(&mut self, node: NodeId, store: &State, now: Timestamp) {
        for task in store.tasks_on_node(node) {
            if task.status.state < TaskState::Assigned {
                continue;
            }
            if task.status.state.is_terminal() {
                // The managers consider the task ended, so its container must stop.
                if let Some(record) = self.tasks.get_mut(&task.id) {
                    record.desired = TaskState::Remove;
                }
                continue;
            }
            let record = self.tasks.entry(task.id).or_insert_with(|| TaskRecord::new(task, now));
            record.desired = record.desired.max(task.desired_state);
        }
        for (id, record) in &mut self.tasks {
            if assigned_task(store, node, *id).is_none() {
                record.desired = TaskState::Remove;
            }
        }
        self.tasks.retain(|id, record| {
            assigned_task(store, node, *id).is_some() || !record.state.is_terminal()
        });
    }

    fn report(&mut self, node: NodeId, store: &State, now: Timestamp, reports: &mut Vec<Action>) {
        for (id, record) in &mut self.tasks {
            let has_news = std::mem::take(&mut record.has_news);
            let task = assigned_task(store, node, *id);
            if task.is_some_and(|task| has_news || task.status.state < record.state) {
                reports.push(Action::TaskStatus {
                    task: *id,
                    status: TaskStatus {
                        state: record.state,
                        timestamp: now,
                        message: record.state.to_string(),
                        err: record.error.clone(),
                        cause: record.cause,
                        container_status: record.has_container.then(|| ContainerStatus {
                            regular_check_after: record.behavior.regular_check_after,
                            is_unhealthy: record.is_unhealthy,
                            ..ContainerStatus::default()
                        }),
                        ..TaskStatus::default()
                    },
                });
            }
        }
    }
}

/// A task that the managers assign to this node. Restored managers may have given it to another one.
fn assigned_task(store: &State, node: NodeId, id: TaskId) -> Option<&Arc<Task>> {
    store.task(id).filter(|task| task.node_id == Some(node))
}

impl TaskRecord {
    fn new(task: &Arc<Task>, now: Timestamp) -> Self {
        let behavior = Behavior::of(&task.spec);
        let has_volumes = task.spec.lasting_data().is_some();
        let mut record = Self {
            task: Arc::clone(task),
            behavior,
            has_wrong_port: task.routes.iter().any(|route| route.port != behavior.port),
            listen_timeout: task.listen_timeout,
            volume_slot: has_volumes.then(|| (task.service_name.clone(), task.slot)),
            desired: task.desired_state,
            state: TaskState::Assigned,
            since: now,
            stopping_since: None,
            error: String::new(),
            cause: None,
            has_container: task.status.container_status.is_some(),
            is_unhealthy: false,
            has_news: false,
            is_held: false,
        };
        // Restored managers can assign a task whose container the node has removed since.
        if record.has_container {
            record.lose_container(now);
        }
        record
    }

    fn enter(&mut self, state: TaskState, now: Timestamp) {
        self.state = state;
        self.since = now;
        self.has_container |= state == TaskState::Ready; // The container exists from READY on.
    }

    fn end(&mut self, state: TaskState, error: &str, now: Timestamp) {
        self.enter(state, now);
        error.clone_into(&mut self.error);
    }

    fn lose_container(&mut self, now: Timestamp) {
        self.end(TaskState::Failed, &TaskCause::Lost.error(""), now);
        self.cause = Some(TaskCause::Lost);
    }

    fn step(&mut self, now: Timestamp) {
        if self.state.is_terminal() {
            return;
        }
        if self.desired >= TaskState::Shutdown {
            let began = *self.stopping_since.get_or_insert(now);
            let has_started = self.state >= TaskState::Starting;
            if !has_started || now >= began.plus(self.behavior.stop_time) {
                self.enter(TaskState::Shutdown, now);
            }
            return;
        }
        match self.state {
            TaskState::Assigned => self.enter(TaskState::Accepted, now),
            TaskState::Accepted => self.enter(TaskState::Preparing, now),
            TaskState::Preparing if self.behavior.is_rejected => {
                self.end(TaskState::Rejected, "no such image", now);
            }
            TaskState::Preparing if self.is_held => {}
            TaskState::Preparing => self.enter(TaskState::Ready, now),
            TaskState::Ready if self.desired > TaskState::Ready => {
                self.enter(TaskState::Starting, now);
            }
            TaskState::Starting if self.behavior.crashes => {
                self.end(TaskState::Failed, EXIT_ERROR, now);
            }
            TaskState::Starting if self.has_wrong_port => {
                if self.listen_timeout.is_some_and(|limit| now >= self.since.plus(limit)) {
                    self.end(TaskState::Failed, "no program in the container listens", now);
                }
            }
            TaskState::Starting if now >= self.since.plus(self.behavior.start_time) => {
                self.enter(TaskState::Running, now);
            }
            TaskState::Running => self.end_if_due(now),
            TaskState::New
            | TaskState::Pending
            | TaskState::Ready
            | TaskState::Starting
            | TaskState::Complete
            | TaskState::Shutdown
            | TaskState::Failed
            | TaskState::Rejected
            | TaskState::Remove
            | TaskState::Orphaned => {}
        }
    }

    fn end_if_due(&mut self, now: Timestamp) {
        if self.behavior.fails_after.is_some_and(|after| now >= self.since.plus(after)) {
            self.end(TaskState::Failed, EXIT_ERROR, now);
        } else if self.behavior.exits_after.is_some_and(|after| now >= self.since.plus(after)) {
            self.enter(TaskState::Complete, now);
        }
    }

    /// The times at which the task can change its state on its own.
    fn timers(&self) -> Vec<Timestamp> {
        let mut delays: Vec<Duration> = Vec::new();
        if self.state == TaskState::Starting && self.has_wrong_port {
            delays.extend(self.listen_timeout);
        } else if self.state == TaskState::Starting {
            delays.push(self.behavior.start_time);
        } else if self.state == TaskState::Running {
            delays.extend(self.behavior.fails_after);
            delays.extend(self.behavior.exits_after);
        }
        let mut timers: Vec<_> = delays.into_iter().map(|delay| self.since.plus(delay)).collect();
        if !self.state.is_terminal() {
            timers.extend(self.stopping_since.map(|began| began.plus(self.behavior.stop_time)));
        }
        timers
    }
}
