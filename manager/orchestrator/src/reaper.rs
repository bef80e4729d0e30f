//! The task reaper: a control loop that deletes removed tasks, and those beyond the history limit.
//! Changes *mark* tasks and slots. Marks are gathered for a moment, and then checked together.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use store::{
    Action, Change, Object, ObjectId, Plan, PlanContext, Planner, State, TASKS_PER_PLAN,
    without_delaying_raft,
};
use types::update::UpdateState;
use types::{ClusterSpec, NodeId, Service, ServiceId, Task, TaskId, TaskState, Timestamp};

use crate::held::has_started;
use crate::service_plan::SlotKey;
use crate::slot::has_ended_badly;

/// Time in which changed tasks and slots are gathered, to delete many tasks at once, as in Swarm.
const GATHER_DELAY: Duration = Duration::from_millis(250);

/// Number of marked tasks and slots from which they are processed immediately, as in Swarm.
const GATHERED_MAX: usize = 1000;

/// Number of reboots over which the restart attempts of a slot are remembered.
const LOST_KEPT_MAX: usize = 10;

/// Deletes tasks that are no longer needed.
#[derive(Debug, Default)]
pub struct Reaper {
    /// Slots whose history may exceed the limit.
    slots: BTreeSet<(ServiceId, SlotKey)>,
    /// Tasks that may be deleted regardless of the limit.
    tasks: BTreeSet<TaskId>,
    /// Removed nodes. They will not report the end of their tasks.
    removed_nodes: BTreeSet<NodeId>,
    /// Services whose slots must all be checked.
    services: BTreeSet<ServiceId>,
    /// During a scan of all tasks, which is spread over several plans: where the next part starts.
    scan_position: Option<Bound<TaskId>>,
    /// The end of the current [`GATHER_DELAY`].
    due_at: Option<Timestamp>,
}

impl Planner for Reaper {
    fn observe(&mut self, change: &Change) {
        match (&change.old, &change.new) {
            (old, Some(Object::Task(task))) => {
                self.observe_task(old.as_ref().and_then(Object::as_task), task);
            }
            (Some(Object::Node(node)), None) => {
                self.removed_nodes.insert(node.id);
            }
            // A lower limit also applies to existing tasks. During an update more tasks are kept,
            // so their number is checked again when it ends.
            (Some(Object::Cluster(old)), Some(Object::Cluster(new))) => {
                if old.spec.task_history_limit != new.spec.task_history_limit {
                    self.scan_position = Some(Bound::Unbounded);
                }
            }
            (Some(Object::Service(old)), Some(Object::Service(new))) => {
                if is_updating(old) && !is_updating(new) {
                    self.services.insert(new.id);
                }
            }
            (_, _) => {}
        }
    }

    fn resync(&mut self, _: &State) {
        // The earliest time means at once: the tasks may have been waiting for a new leader.
        *self = Self {
            scan_position: Some(Bound::Unbounded),
            due_at: Some(Timestamp::default()),
            ..Self::default()
        };
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        let mark_count = self.slots.len() + self.tasks.len();
        let is_idle = mark_count == 0 && self.removed_nodes.is_empty() && self.services.is_empty();
        if is_idle && self.scan_position.is_none() {
            return plan;
        }
        let due_at = *self.due_at.get_or_insert_with(|| context.now.plus(GATHER_DELAY));
        if context.now < due_at && mark_count < GATHERED_MAX {
            plan.wake_at_latest(due_at);
            return plan;
        }
        self.expand_marks(context.state);
        // An unfinished scan continues at once.
        self.due_at = self.scan_position.is_some().then_some(context.now);
        plan.wake_at = self.due_at;
        // Large batches leave the async thread, which Raft also needs.
        let batch_size = self.slots.len() + self.tasks.len();
        let ids = without_delaying_raft(batch_size, || self.take_deletable(context.state));
        let removals =
            ids.into_iter().map(|id| Action::Remove { id: ObjectId::Task(id), version: None });
        plan.add_independent(removals.collect());
        plan
    }
}

impl Reaper {
    /// Marks the tasks of removed nodes, the slots of marked services, and the next part of a scan.
    fn expand_marks(&mut self, state: &State) {
        for node in std::mem::take(&mut self.removed_nodes) {
            self.tasks.extend(state.tasks_on_node(node).map(|task| task.id));
        }
        for service in std::mem::take(&mut self.services) {
            let tasks = state.tasks_of_service(service);
            let slots = tasks.map(|task| (service, SlotKey::of(task)));
            without_delaying_raft(state.tasks_count_of(service), || self.slots.extend(slots));
        }
        let Some(scan_start) = self.scan_position.take() else { return };
        for (count, task) in (1..=TASKS_PER_PLAN).zip(state.tasks_after(scan_start)) {
            if is_unwanted(task) {
                self.tasks.insert(task.id);
            }
            // Only tasks that no longer run can exceed the history limit.
            if is_history(task) {
                self.slots.insert((task.service_id, SlotKey::of(task)));
            }
            self.scan_position = (count == TASKS_PER_PLAN).then_some(Bound::Excluded(task.id));
        }
    }

    fn take_deletable(&mut self, state: &State) -> BTreeSet<TaskId> {
        let mut ids = std::mem::take(&mut self.tasks);
        ids.retain(|id| state.task(*id).is_some_and(|task| is_deletable_at_once(state, task)));
        for (service, key) in std::mem::take(&mut self.slots) {
            if let Some(service) = state.service(service) {
                ids.extend(beyond_limit(state, service, key));
            }
        }
        ids
    }

    fn observe_task(&mut self, old: Option<&Task>, new: &Task) {
        if is_unwanted(new) {
            self.tasks.insert(new.id);
            return;
        }
        let has_ended = |task: &Task| task.status.state.is_terminal();
        let is_running = |task: &Task| task.status.state == TaskState::Running;
        let has_become = |holds: fn(&Task) -> bool| holds(new) && !old.is_some_and(holds);
        // Once a task runs, its predecessor is no longer needed.
        if old.is_none() || has_become(has_ended) || has_become(is_running) {
            self.slots.insert((new.service_id, SlotKey::of(new)));
        }
    }
}

/// True if the orchestrator wants the task removed, or its node is lost.
fn is_unwanted(task: &Task) -> bool {
    task.desired_state == TaskState::Remove || task.status.state == TaskState::Orphaned
}

/// True if a task can be deleted regardless of the history limit, as in Swarm.
fn is_deletable_at_once(state: &State, task: &Task) -> bool {
    if task.status.state == TaskState::Orphaned && state.service(task.service_id).is_none() {
        return true;
    }
    let is_node_removed = task.node_id.is_some_and(|node| state.node(node).is_none());
    let task_state = task.status.state;
    task.desired_state == TaskState::Remove
        && (task_state < TaskState::Assigned || task_state.is_terminal() || is_node_removed)
}

/// The oldest tasks of a slot that exceed the limit.
fn beyond_limit(state: &State, service: &Service, key: SlotKey) -> Vec<TaskId> {
    let mut tasks: Vec<&Task> = match key {
        SlotKey::Number(number) => {
            state.tasks_in_slot(service.id, number).map(|task| &**task).collect()
        }
        SlotKey::Node(node) => state
            .tasks_on_node(node)
            .map(|task| &**task)
            .filter(|task| task.service_id == service.id && SlotKey::of(task) == key)
            .collect(),
    };
    tasks.retain(|task| task.desired_state < TaskState::Remove);
    tasks.sort_by_key(|task| (task.meta.creation(), task.id));
    // Active runs of a job have separate histories, by their age. All other tasks have the age 0.
    let mut runs: BTreeMap<u64, Vec<&Task>> = BTreeMap::new();
    for task in tasks {
        runs.entry(service.active_run(task)).or_default().push(task);
    }
    runs.into_values().flat_map(|tasks| surplus_of(state, service, tasks)).collect()
}

/// The oldest `tasks` of one history that exceed the limit and are not needed otherwise.
fn surplus_of(state: &State, service: &Service, mut tasks: Vec<&Task>) -> Vec<TaskId> {
    let Some(limit) = history_limit(state, service, &tasks) else { return vec![] };
    let surplus = tasks.len().saturating_sub(limit);
    // The first replacement of a live task (one that is meant to run) is kept, because its age
    // limits how long that task waits for a replacement.
    let live_indexes = (0..tasks.len()).filter(|index| tasks[*index].is_runnable());
    let first_replacement = |index: usize| {
        let later = &tasks[index + 1..];
        let newest = later.last()?;
        later.iter().find(|task| task.spec.is_same_work(&newest.spec))
    };
    let replacements: BTreeSet<TaskId> =
        live_indexes.filter_map(first_replacement).map(|task| task.id).collect();
    let kept_start = last_start(service, &tasks);
    // The newest task is always kept: without restarts, it shows that the slot is complete.
    tasks.pop();
    tasks
        .into_iter()
        .filter(|task| is_history(task) && !replacements.contains(&task.id))
        .take(surplus)
        .map(|task| task.id)
        // The last start is kept in addition to the limit, because the newer tasks are needed to
        // determine restart delays and attempts.
        .filter(|id| Some(*id) != kept_start)
        .collect()
}

/// The last task with a container, if its successors depend on it: it shows where the volumes of
/// the slot are, and that the slot no longer waits for other services.
fn last_start(service: &Service, tasks: &[&Task]) -> Option<TaskId> {
    let has_volumes = store::volume_mounts(&service.spec.task).next().is_some();
    if !has_volumes && service.spec.depends_on.is_empty() {
        return None;
    }
    tasks.iter().rfind(|task| has_started(task)).map(|task| task.id)
}

/// Maximum number of tasks to keep per slot; `None` means unlimited.
fn history_limit(state: &State, service: &Service, tasks: &[&Task]) -> Option<usize> {
    let default = ClusterSpec::default().task_history_limit;
    let configured = state.cluster().map_or(default, |cluster| cluster.spec.task_history_limit);
    // A negative limit keeps all tasks.
    let configured = usize::try_from(configured).ok()?;
    let attempts = service.spec.task.restart_policy.max_attempts;
    let is_retried_migration = service.is_migration()
        && tasks.iter().any(|task| task.is_runnable())
        && tasks.iter().any(|task| has_ended_badly(task));
    // Limited restarts are counted from the stored tasks. The maximum 0 means no limit.
    let for_attempts = match usize::try_from(attempts).unwrap_or(usize::MAX) {
        0 if is_retried_migration => {
            store::MIGRATION_FAILURES_MAX + tasks.iter().filter(|task| !is_history(task)).count()
        }
        0 => 0,
        // Lost tasks are no attempts. Those after the first failure must not displace it.
        attempts => {
            let since_failure = tasks.iter().skip_while(|task| !has_ended_badly(task));
            let lost = since_failure.filter(|task| task.was_lost()).count();
            attempts.saturating_add(1 + lost.min(LOST_KEPT_MAX))
        }
    };
    // Until the newest task is running, its restart delay and the state of its predecessor depend
    // on the previous task. During an update, that task also shows that the slot was updated.
    let is_starting =
        tasks.iter().any(|task| task.is_runnable() && task.status.state != TaskState::Running);
    let for_successor = if is_starting || is_updating(service) { 2 } else { 0 };
    let needed = for_attempts.max(for_successor);
    // A canary or blue-green trial needs this history for both versions, plus the first new task.
    let for_trial = needed.saturating_mul(2).saturating_add(1);
    Some(configured.max(if service.trial.is_some() { for_trial } else { needed }))
}

/// True if the task is only history: it has ended, or was canceled before it was assigned.
fn is_history(task: &Task) -> bool {
    let task_state = task.status.state;
    !task.is_runnable() && (task_state.is_terminal() || task_state < TaskState::Assigned)
}

fn is_updating(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(|status| {
        matches!(status.state, UpdateState::Updating | UpdateState::RollbackStarted)
    })
}

#[cfg(test)]
mod tests;
