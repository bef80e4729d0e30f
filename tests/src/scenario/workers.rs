//! Simulated workers. Each step advances a task by one state toward its desired state.

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, State};
use types::task::CONTAINER_LOST;
use types::{NodeId, ServiceId, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp};

use super::values;

/// Behavior of a container, encoded in the image name: `web:2+fail@3s+stop@1s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Behavior {
    /// The port on which it listens.
    pub port: u16,
    pub hangs: bool,
    crashes: bool,
    /// Preparing the container fails.
    is_rejected: bool,
    start: Duration,
    stop: Duration,
    busy: Duration,
    fails_after: Option<Duration>,
    exits_after: Option<Duration>,
}

impl Behavior {
    pub fn of(spec: &TaskSpec) -> Self {
        let mut behavior = Self { port: 80, ..Self::default() };
        let variables = spec.container.env.iter();
        let texts = variables
            .filter_map(|variable| variable.strip_prefix("DOES="))
            .chain([&*spec.container.image]);
        for part in texts.flat_map(|text| text.split('+').skip(1)) {
            if let Some(port) = part.strip_prefix("port@") {
                behavior.port = port.parse().expect("images of scenarios name ports");
                continue;
            }
            let (word, time) = part.split_once('@').unwrap_or((part, "0s"));
            let time = values::duration(time).expect("images of scenarios name times");
            match word {
                "crash" => behavior.crashes = true,
                "hang" => behavior.hangs = true,
                "reject" => behavior.is_rejected = true,
                "start" => behavior.start = time,
                "busy" => behavior.busy = time,
                "stop" => behavior.stop = time,
                "fail" => behavior.fails_after = Some(time),
                "exit" => behavior.exits_after = Some(time),
                _ => panic!("images of scenarios know no behavior {word:?}"),
            }
        }
        behavior
    }
}

/// The time for which the start of a container keeps processors busy.
pub(super) fn busy_time(task: &Task) -> Duration {
    Behavior::of(&task.spec).busy
}

/// The node's record of a task.
#[derive(Clone, Debug)]
struct Local {
    behavior: Behavior,
    /// Whether it never listens on the port of a route.
    is_deaf: bool,
    /// Its service and slot, if it has volumes.
    data: Option<(ServiceId, u64)>,
    listen_timeout: Option<Duration>,
    desired: TaskState,
    state: TaskState,
    since: Timestamp,
    stopping_since: Option<Timestamp>,
    err: String,
    has_container: bool,
}

/// A node with its containers.
#[derive(Clone, Debug)]
struct Worker {
    is_reachable: bool,
    tasks: BTreeMap<TaskId, Local>,
}

#[derive(Clone, Debug, Default)]
pub struct Workers {
    nodes: BTreeMap<NodeId, Worker>,
}

impl Workers {
    /// Adds a node with a session.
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
    pub fn end(&mut self, task: TaskId, state: TaskState, err: &str, now: Timestamp) -> bool {
        let mut locals = self.nodes.values_mut().filter_map(|worker| worker.tasks.get_mut(&task));
        let Some(local) = locals.find(|local| local.state == TaskState::Running) else {
            return false;
        };
        local.enter(state, now);
        err.clone_into(&mut local.err);
        true
    }

    /// Ends all containers of a node at once.
    pub fn reboot(&mut self, node: NodeId, now: Timestamp) {
        let worker = self.nodes.get_mut(&node).into_iter();
        for local in worker.flat_map(|worker| worker.tasks.values_mut()) {
            if local.has_container && !local.state.is_terminal() {
                local.fail(TaskState::Failed, CONTAINER_LOST, now);
            }
        }
    }

    /// Advances each task by at most one state, and returns the status reports.
    pub fn step(&mut self, state: &State, now: Timestamp) -> Vec<Action> {
        let mut reports = Vec::new();
        for (node, worker) in &mut self.nodes {
            if worker.is_reachable {
                worker.take_assignments(*node, state, now);
            }
            // A node starts no task on the volumes of its stopping predecessor.
            let stopping = worker
                .tasks
                .values()
                .filter(|local| local.desired >= TaskState::Shutdown && !local.state.is_terminal());
            let held: Vec<_> = stopping.filter_map(|local| local.data).collect();
            for local in worker.tasks.values_mut() {
                let is_held = local.data.is_some_and(|data| held.contains(&data));
                if !(is_held
                    && local.state == TaskState::Ready
                    && local.desired == TaskState::Running)
                {
                    local.step(now);
                }
            }
            if worker.is_reachable {
                worker.report(state, now, &mut reports);
            }
        }
        reports
    }

    /// Time of the next event after `now`.
    pub fn next_event(&self, now: Timestamp) -> Option<Timestamp> {
        let locals = self.nodes.values().flat_map(|worker| worker.tasks.values());
        locals.flat_map(Local::timers).filter(|at| *at > now).min()
    }

    /// Running containers on all nodes.
    pub fn running(&self) -> Vec<(NodeId, TaskId)> {
        let all = self.nodes.iter().flat_map(|(node, worker)| {
            worker.tasks.iter().map(move |(task, local)| (*node, *task, local.state))
        });
        all.filter(|(_, _, state)| *state == TaskState::Running)
            .map(|(node, task, _)| (node, task))
            .collect()
    }

    /// Whether the program of a task has started and not ended, whatever the managers know.
    pub fn has_process(&self, task: TaskId) -> bool {
        let mut locals = self.nodes.values().filter_map(|worker| worker.tasks.get(&task));
        locals.any(|local| matches!(local.state, TaskState::Starting | TaskState::Running))
    }
}

impl Worker {
    fn take_assignments(&mut self, node: NodeId, state: &State, now: Timestamp) {
        for task in state.tasks_on_node(node) {
            if task.status.state < TaskState::Assigned {
                continue;
            }
            if task.status.state.is_terminal() {
                // The managers have removed the task, so the container must stop.
                if let Some(local) = self.tasks.get_mut(&task.id) {
                    local.desired = TaskState::Remove;
                }
                continue;
            }
            let local = self.tasks.entry(task.id).or_insert_with(|| Local {
                behavior: Behavior::of(&task.spec),
                is_deaf: task
                    .routes
                    .iter()
                    .any(|route| route.port != Behavior::of(&task.spec).port),
                listen_timeout: task.listen_timeout,
                data: task.spec.lasting_data().map(|_| (task.service_id, task.slot)),
                desired: task.desired_state,
                state: TaskState::Assigned,
                since: now,
                stopping_since: None,
                err: String::new(),
                has_container: false,
            });
            local.desired = local.desired.max(task.desired_state);
        }
        for (id, local) in &mut self.tasks {
            if state.task(*id).is_none() {
                local.desired = TaskState::Remove;
            }
        }
        self.tasks.retain(|id, local| state.task(*id).is_some() || !local.state.is_terminal());
    }

    fn report(&self, state: &State, now: Timestamp, reports: &mut Vec<Action>) {
        for (id, local) in &self.tasks {
            if state.task(*id).is_some_and(|task| task.status.state < local.state) {
                reports.push(Action::TaskStatus {
                    task: *id,
                    status: TaskStatus {
                        state: local.state,
                        timestamp: now,
                        message: local.state.to_string(),
                        err: local.err.clone(),
                        container_status: local.has_container.then(Default::default),
                        ..TaskStatus::default()
                    },
                });
            }
        }
    }
}

impl Local {
    fn enter(&mut self, state: TaskState, now: Timestamp) {
        self.state = state;
        self.since = now;
        self.has_container |= state == TaskState::Ready;
    }

    fn fail(&mut self, state: TaskState, err: &str, now: Timestamp) {
        self.enter(state, now);
        err.clone_into(&mut self.err);
    }

    fn step(&mut self, now: Timestamp) {
        if self.state.is_terminal() {
            return;
        }
        if self.desired >= TaskState::Shutdown {
            let began = *self.stopping_since.get_or_insert(now);
            let has_container = self.state >= TaskState::Starting;
            if !has_container || now >= began.plus(self.behavior.stop) {
                self.enter(TaskState::Shutdown, now);
            }
            return;
        }
        match self.state {
            TaskState::Assigned => self.enter(TaskState::Accepted, now),
            TaskState::Accepted => self.enter(TaskState::Preparing, now),
            TaskState::Preparing if self.behavior.is_rejected => {
                self.fail(TaskState::Rejected, "no such image", now);
            }
            TaskState::Preparing => self.enter(TaskState::Ready, now),
            TaskState::Ready if self.desired > TaskState::Ready => {
                self.enter(TaskState::Starting, now);
            }
            TaskState::Starting if self.behavior.crashes => {
                self.fail(TaskState::Failed, "task: non-zero exit (1)", now);
            }
            TaskState::Starting if self.is_deaf => {
                if self.listen_timeout.is_some_and(|limit| now >= self.since.plus(limit)) {
                    self.fail(TaskState::Failed, "no program in the container listens", now);
                }
            }
            TaskState::Starting if now >= self.since.plus(self.behavior.start) => {
                self.enter(TaskState::Running, now);
            }
            TaskState::Running => self.run(now),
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

    fn run(&mut self, now: Timestamp) {
        if self.behavior.fails_after.is_some_and(|after| now >= self.since.plus(after)) {
            self.fail(TaskState::Failed, "task: non-zero exit (1)", now);
        } else if self.behavior.exits_after.is_some_and(|after| now >= self.since.plus(after)) {
            self.enter(TaskState::Complete, now);
        }
    }

    /// Times of future events.
    fn timers(&self) -> impl Iterator<Item = Timestamp> {
        let stopping = self.stopping_since.map(|began| began.plus(self.behavior.stop));
        let start = if self.is_deaf { self.listen_timeout } else { Some(self.behavior.start) };
        let starting =
            start.filter(|_| self.state == TaskState::Starting).map(|time| self.since.plus(time));
        let running = self.state == TaskState::Running;
        let ends = [self.behavior.fails_after, self.behavior.exits_after]
            .map(|after| after.filter(|_| running).map(|after| self.since.plus(after)));
        let over = self.state.is_terminal();
        [stopping, starting].into_iter().chain(ends).flatten().filter(move |_| !over)
    }
}
