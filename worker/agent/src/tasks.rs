//! The node's tasks. Each has a desired state and a runner, the async task that advances it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use background::{TaskGroup, caught};
use executor::{Contents, Controller, Executor, LogReader, RETRY_DELAY, RemovedTask};
use parking_lot::Mutex;
use tokio::sync::watch;
use types::endpoint_table::EndpointTable;
use types::logs::LogSelector;
use types::{
    Meta, NodeId, ServiceId, System, Task, TaskId, TaskState, TaskStatus, Timestamp, TraceContext,
};

use crate::assignments::{ApplyMode, Changes};
use crate::outbox::Outbox;
use crate::task_records::{Record, TaskRecords};
use crate::task_runner::{DesiredTask, TaskRunner};

/// Time limit for runners to end when the agent stops. Dropping them at any await point is safe.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The tasks of a node. Clones share all state; dropping the last one ends all runners.
#[derive(Clone)]
pub(crate) struct Tasks {
    pub(crate) shared: Arc<Shared>,
    runners: Arc<TaskGroup>,
}

pub(crate) struct Shared {
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) outbox: Outbox,
    /// The files from which a restarted agent resumes its tasks.
    pub(crate) records: TaskRecords,
    /// The networks, and the addresses of tasks and services, that this node knows.
    pub(crate) endpoints: watch::Receiver<Arc<EndpointTable>>,
    /// Secrets and configs, in memory only.
    pub(crate) contents: Contents,
    pub(crate) system: System,
    entries: Mutex<BTreeMap<TaskId, Entry>>,
    added: watch::Sender<()>,
}

struct Entry {
    desired: watch::Sender<DesiredTask>,
    observed: watch::Receiver<TaskStatus>,
    controller: Arc<dyn Controller>,
}

/// A task with a log.
#[derive(Clone)]
pub(crate) struct LogSource {
    pub(crate) id: TaskId,
    pub(crate) service: ServiceId,
    pub(crate) slot: u64,
    /// It has no earlier lines, if all clocks are right.
    pub(crate) created_at: Timestamp,
    /// `None` for a removed task.
    pub(crate) observed: Option<watch::Receiver<TaskStatus>>,
    pub(crate) logs: LogReader,
}

impl Shared {
    /// Removes a task and its unsent status after its runner has ended.
    pub(crate) fn remove_entry(&self, task: TaskId) {
        self.entries.lock().remove(&task);
        self.outbox.forget(task);
    }
}

impl Tasks {
    /// Starts a runner for each of the `recorded` tasks, which belong to no trace.
    pub(crate) fn resume(
        executor: Arc<dyn Executor>,
        records: TaskRecords,
        recorded: BTreeMap<TaskId, Record>,
        endpoints: watch::Receiver<Arc<EndpointTable>>,
        system: System,
    ) -> Self {
        let contents = Contents::new();
        executor.set_contents(contents.clone());
        let shared = Shared {
            executor,
            endpoints,
            contents,
            outbox: Outbox::default(),
            records,
            system,
            entries: Mutex::default(),
            added: watch::Sender::new(()),
        };
        let tasks = Self { shared: Arc::new(shared), runners: Arc::default() };
        for record in recorded.into_values() {
            tasks.start_runner(record, None);
        }
        tasks
    }

    /// Whether this node has a task that changed after the store index `leader_version` (0 if
    /// unknown). If so, the managers run on an old copy, and a task that they lack was not removed.
    /// Tasks from before `recovered_at` do not count: a recovery, in which one manager replaces all
    /// others, returns to an old state on purpose.
    pub(crate) fn are_newer_than(&self, leader_version: u64, recovered_at: Timestamp) -> bool {
        let entries = self.shared.entries.lock();
        let mut assigned = entries.values().map(|entry| entry.desired.borrow().task.meta);
        let is_newer =
            |meta: Meta| meta.version.index > leader_version && meta.updated_at >= recovered_at;
        leader_version > 0 && assigned.any(is_newer)
    }

    /// The tasks that run, and have no order to stop.
    pub(crate) fn running(&self) -> Vec<TaskId> {
        let keeps_running = |entry: &Entry| {
            let state = entry.observed.borrow().state;
            let desired = entry.desired.borrow();
            state == TaskState::Running && desired.task.is_runnable() && !desired.is_unassigned
        };
        let entries = self.shared.entries.lock();
        entries.iter().filter(|(_, entry)| keeps_running(entry)).map(|(id, _)| *id).collect()
    }

    /// Applies the changes from one message of the leader: starts, updates and unassigns tasks. A
    /// complete set only has the mode `Replace`, which removes the rest, if it is not outdated.
    pub(crate) fn apply(&self, changes: Changes) {
        // Secrets and configs must be there before the tasks that use them.
        changes.contents.apply(changes.mode, &self.shared.contents);
        for (id, error) in changes.unreadable {
            tracing::error!(task = %id, %error, "rejected task with unsupported fields");
            self.shared.outbox.put(id, rejected_status(&error, &self.shared.system));
        }
        if changes.mode == ApplyMode::Replace {
            let assigned: BTreeSet<_> = changes.updated_tasks.iter().map(|task| task.id).collect();
            for (id, entry) in &*self.shared.entries.lock() {
                if !assigned.contains(id) {
                    unassign(entry);
                }
            }
        }
        for id in &changes.removed_tasks {
            match self.shared.entries.lock().get(id) {
                Some(entry) => unassign(entry),
                // A task that was rejected as unreadable has no runner, but can have a report.
                None => self.shared.outbox.forget(*id),
            }
        }
        let mut new: Vec<Record> = vec![];
        for task in changes.updated_tasks {
            let unknown = self.update_if_known(task, changes.is_complete);
            new.extend(unknown.map(|task| Record { task, is_unassigned: false }));
        }
        if new.is_empty() {
            return;
        }
        // Tasks are recorded before any resource is created, because a restart removes resources
        // without a record.
        for record in &new {
            self.shared.records.save(record);
        }
        for record in new {
            let trace = changes.traces.get(&record.task.id).copied();
            self.start_runner(record, trace);
        }
        self.shared.added.send_replace(());
    }

    /// Stops and removes all tasks.
    pub(crate) fn unassign_all(&self) {
        self.shared.entries.lock().values().for_each(unassign);
    }

    /// Passes a task to its runner, or returns it if it is new and so has no runner yet.
    fn update_if_known(&self, task: Task, is_complete: bool) -> Option<Task> {
        let entries = self.shared.entries.lock();
        let Some(entry) = entries.get(&task.id) else { return Some(task) };
        // A complete set contains the statuses that the managers have stored. If one differs from
        // the observed status, a report was lost, so it is sent again.
        if is_complete {
            let observed = entry.observed.borrow();
            if needs_report(&observed, &task.status) {
                self.shared.outbox.put(task.id, observed.clone());
            }
        }
        entry.desired.send_if_modified(|desired| desired.merge(task));
        None
    }

    /// Starts the runner of a task. `trace` is the trace of the request that caused the task.
    fn start_runner(&self, record: Record, trace: Option<TraceContext>) {
        let id = record.task.id;
        let task = Arc::new(record.task);
        let controller = self.shared.executor.controller(task.clone());
        let (observed, observed_receiver) = watch::channel(task.status.clone());
        let (desired_sender, desired) =
            watch::channel(DesiredTask { task: task.clone(), is_unassigned: record.is_unassigned });
        let entry = Entry {
            desired: desired_sender,
            observed: observed_receiver,
            controller: controller.clone(),
        };
        self.shared.entries.lock().insert(id, entry);
        let shared = self.shared.clone();
        let stopping = self.runners.stopping();
        let supervise = async move {
            let new_runner = || TaskRunner::new(&shared, &controller, &desired, &observed, trace);
            // `caught` returns `None` after a panic. The next runner resumes from the last status.
            while caught(new_runner().run()).await.is_none() {
                tracing::error!(task = %id, "task runner panicked, starting another one");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        self.runners.spawn("task runner", async move {
            stopping.run_until_cancelled(supervise).await;
            Ok(())
        });
    }

    /// The tasks that the selector matches on the node `node_id`, sorted by ID.
    pub(crate) fn log_sources(&self, selector: &LogSelector, node_id: NodeId) -> Vec<LogSource> {
        let mut sources = vec![];
        for (id, entry) in &*self.shared.entries.lock() {
            let task = entry.desired.borrow().task.clone();
            if selector.tasks.contains(id)
                || selector.services.contains(&task.service_id)
                || selector.nodes.contains(&node_id)
            {
                let controller = entry.controller.clone();
                sources.push(LogSource {
                    id: *id,
                    service: task.service_id,
                    slot: task.slot,
                    created_at: task.meta.created_at,
                    observed: Some(entry.observed.clone()),
                    logs: Arc::new(move |options| controller.logs(options)),
                });
            }
        }
        sources
    }

    /// The removed tasks that the selector matches, and whose logs this node has kept.
    pub(crate) async fn removed_log_sources(&self, selector: &LogSelector) -> Vec<LogSource> {
        let source = |RemovedTask { id, service, slot, first_line_at, logs }| LogSource {
            id,
            service,
            slot,
            created_at: first_line_at,
            observed: None,
            logs,
        };
        let removed = self.shared.executor.removed_tasks(selector.clone()).await;
        removed.into_iter().map(source).collect()
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.shared.system.now()
    }

    /// Notified when tasks are added.
    pub(crate) fn added(&self) -> watch::Receiver<()> {
        self.shared.added.subscribe()
    }

    /// Stops all runners. Containers keep running.
    pub(crate) async fn stop(&self) {
        self.runners.stop(STOP_TIMEOUT).await;
    }
}

/// Marks a task as no longer assigned, so that its runner stops and removes it.
fn unassign(entry: &Entry) {
    entry.desired.send_if_modified(|desired| !std::mem::replace(&mut desired.is_unassigned, true));
}

fn rejected_status(error: &proto::ConvertError, system: &System) -> TaskStatus {
    TaskStatus {
        state: TaskState::Rejected,
        timestamp: system.now(),
        // The message of a failed status names the failed step, which is here the acceptance.
        message: "accepted".to_owned(),
        err: format!("the node does not support the task: {error}"),
        ..TaskStatus::default()
    }
}

/// Whether the stored status differs from the observed one, apart from the manager's timestamp
/// and the cause, which the store derives from the error if it is missing.
fn needs_report(observed: &TaskStatus, stored: &TaskStatus) -> bool {
    // Before the agent has accepted a task, its status belongs to the managers.
    observed.state > TaskState::Assigned
        && TaskStatus { applied_at: stored.applied_at, cause: stored.cause, ..observed.clone() }
            != *stored
}
