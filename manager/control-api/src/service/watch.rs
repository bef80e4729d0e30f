//! Watches a service: reports its progress now and after each change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use orchestrator::{has_slot_on, is_up_to_date};
use store::{Change, Event, Object, State, Watch};
use tokio::time::Instant;
use types::deployment::Stage;
use types::node::{Availability, NodeState};
use types::service::ServiceMode;
use types::{NodeId, Service, ServiceId, Task, TaskId, TaskState};

use super::ServiceView;
use crate::task::with_wait_reason;
use crate::{ControlApi, Error, key};

/// Minimum time between two reports. A service with hundreds of tasks changes thousands of times
/// while it starts, and users can only read a few reports per second.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Progress of a service.
#[derive(Clone, Debug, Default)]
pub struct ServiceProgress {
    /// The service. `None` after it was removed.
    pub service: Option<ServiceView>,
    /// The live tasks, which are those meant to run, sorted by slot. Also contains the newest ended
    /// task of a slot if no task is live, or if it has failed with the current spec.
    pub tasks: Vec<TaskProgress>,
    /// The number of tasks of removed slots whose containers have not ended yet.
    pub stopping_tasks: u64,
    /// The hostnames of nodes that have further such tasks, but cannot report their end.
    pub silent_nodes: BTreeSet<String>,
}

/// Progress of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskProgress {
    pub id: TaskId,
    /// Slot of the task. 0 in a global service.
    pub slot: u64,
    /// ID of the node, if the task is assigned.
    pub node_id: Option<NodeId>,
    pub state: TaskState,
    pub desired_state: TaskState,
    pub message: String,
    /// The error message; empty if there is none.
    pub err: String,
    /// True if the task runs the current task spec of the service, or if updates skip it.
    pub current: bool,
}

/// A watch of one service.
#[derive(Debug)]
pub struct ServiceWatch {
    id: ServiceId,
    store: store::Store,
    watch: Watch,
    next_report_at: Instant,
    has_unreported_change: bool,
    has_reported_removal: bool,
}

impl ControlApi {
    /// Watches the service with this name, ID or ID prefix. The first report is due at once.
    pub fn watch_service(&self, key: &str) -> Result<ServiceWatch, Error> {
        // The watch begins before the state is read, so that no change is missed.
        let watch = self.store.watch();
        let id = key::service(&self.state(), key)?.id;
        Ok(ServiceWatch {
            id,
            store: self.store.clone(),
            watch,
            next_report_at: Instant::now(),
            has_unreported_change: true,
            has_reported_removal: false,
        })
    }
}

impl ServiceWatch {
    /// Returns the current progress first, then the progress after each change. Returns `None`
    /// after the removal was reported.
    ///
    /// This method is cancel-safe.
    pub async fn next(&mut self) -> Option<ServiceProgress> {
        if self.has_reported_removal {
            return None;
        }
        while !self.has_unreported_change {
            let event = self.watch.next().await;
            self.has_unreported_change = self.is_relevant(&event);
        }
        tokio::time::sleep_until(self.next_report_at).await;
        // The report reads the newest state, which includes all events that have arrived since.
        while self.watch.try_next().is_some() {}
        self.next_report_at = Instant::now() + REPORT_INTERVAL_MIN;
        self.has_unreported_change = false;
        let report = progress(&self.store.state(), self.id);
        self.has_reported_removal = report.service.is_none();
        Some(report)
    }

    fn is_relevant(&self, event: &Event) -> bool {
        match event {
            Event::Resync => true,
            Event::Commit(commit) => {
                commit.changes.iter().any(|change| self.affects_service(change))
            }
        }
    }

    fn affects_service(&self, change: &Change) -> bool {
        match change.object() {
            Object::Service(service) => service.id == self.id,
            Object::Task(task) => task.service_id == self.id,
            // The state of a node affects the number of running tasks. A new node has none yet.
            Object::Node(node) => {
                let Some(Object::Node(old)) = &change.old else { return false };
                old.status.state != node.status.state
                    || old.spec.availability != node.spec.availability
            }
            Object::Cluster(_)
            | Object::Secret(_)
            | Object::Config(_)
            | Object::Network(_)
            | Object::Stack(_)
            | Object::Certificate(_) => false,
        }
    }
}

fn progress(state: &State, id: ServiceId) -> ServiceProgress {
    let Some(service) = state.service(id) else {
        return ServiceProgress::default();
    };
    let describe = |task| task_progress(state, service, &with_wait_reason(state, task));
    let tasks = shown_tasks(state, service).into_iter().map(describe).collect();
    let mut stopping_tasks = 0;
    let mut silent_nodes = BTreeSet::new();
    let removed = state
        .tasks_of_service(id)
        .filter(|task| task.desired_state >= TaskState::Remove && task.holds_resources());
    for node in removed.filter_map(|task| state.node(task.node_id?)) {
        match node.status.state {
            // An unknown node soon registers with a new leader, or counts as down.
            NodeState::Ready | NodeState::Unknown => stopping_tasks += 1,
            NodeState::Disconnected | NodeState::Down => {
                silent_nodes.insert(node.hostname());
            }
        }
    }
    ServiceProgress {
        service: Some(ServiceView::new(state, service)),
        tasks,
        stopping_tasks,
        silent_nodes,
    }
}

/// Returns the tasks for [`ServiceProgress::tasks`], except those that are about to be removed.
fn shown_tasks<'a>(state: &'a State, service: &Service) -> Vec<&'a Arc<Task>> {
    if service.stage() == Stage::Skipped {
        return vec![];
    }
    // All tasks of a global service have slot 0, so their node tells their slots apart.
    let slot_key = |task: &Task| (task.slot, if task.slot == 0 { task.node_id } else { None });
    let mut live = vec![];
    let mut ended: BTreeMap<_, &Arc<Task>> = BTreeMap::new();
    let tasks = state.tasks_of_service(service.id);
    for task in tasks.filter(|task| task.job_iteration == service.job_iteration()) {
        let is_being_removed = task.desired_state >= TaskState::Remove;
        if task.is_runnable() {
            live.push(task);
        } else if !is_being_removed {
            let newest = ended.entry(slot_key(task)).or_insert(task);
            if task.meta.creation() >= newest.meta.creation() {
                *newest = task;
            }
        }
    }
    let live_slots: BTreeSet<_> = live.iter().map(|task| slot_key(task)).collect();
    let mut shown = live;
    for (slot, task) in ended {
        // Beside a live task, an ended one only explains why the current spec has failed.
        let is_shown = if live_slots.contains(&slot) {
            !task.status.err.is_empty() && is_up_to_date(state, service, task)
        } else {
            has_slot(state, service, task)
        };
        if is_shown {
            shown.push(task);
        }
    }
    shown.sort_by_key(|task| (slot_key(task), task.meta.creation()));
    shown
}

/// Whether the slot of a task still exists. In the mode `global`, that depends on its node.
fn has_slot(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    !matches!(service.spec.mode, ServiceMode::Global {})
        || node.is_some_and(|node| has_slot_on(service, node))
}

/// True if updates skip the task, because it belongs to a global service and its node is paused.
fn is_skipped(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    let is_paused = node.is_some_and(|node| node.spec.availability == Availability::Pause);
    is_paused && service.spec.mode.is_global()
}

fn task_progress(state: &State, service: &Service, task: &Task) -> TaskProgress {
    TaskProgress {
        id: task.id,
        slot: task.slot,
        node_id: task.node_id,
        state: task.status.state,
        desired_state: task.desired_state,
        message: task.status.message.clone(),
        err: task.status.err.clone(),
        current: is_up_to_date(state, service, task) || is_skipped(state, service, task),
    }
}
