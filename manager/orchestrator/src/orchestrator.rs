//! The orchestrator's control loop. `observe` *marks* the services or slots that a change affects,
//! and `plan` plans the marked ones from the current state. For example, a failed task marks its
//! slot, whose plan creates a replacement; a new spec marks the complete service.

use std::collections::{BTreeMap, BTreeSet};

use store::{
    Action, Change, Object, Plan, PlanContext, Planner, State, TASKS_PER_PLAN,
    without_delaying_raft,
};
use types::deployment::Stage;
use types::service::ServiceMode;
use types::volume_move::MovePhase;
use types::{Node, NodeId, Service, ServiceId, Task, TaskState, Timestamp, Version};

use crate::batch;
use crate::held::{self, Contexts};
use crate::removal::Removals;
use crate::service_context::{ServiceContext, SlotState, can_keep_tasks, is_misplaced};
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::group_by_slot;
use crate::supervise::{Replacement, supervise};
use crate::update::RunningSince;
use crate::work_queue::{Scope, WorkQueue};
use crate::{global, job, replicated, sequence, trial, update};

/// Creates tasks and sets their desired state.
#[derive(Debug, Default)]
pub struct Orchestrator {
    queue: WorkQueue,
    /// Slots with a task that has begun to run or whose error text has changed. This only needs a
    /// plan during a deployment, or if the slot has several tasks.
    progressed_slots: BTreeSet<(ServiceId, SlotKey)>,
    /// Nodes whose tasks may have to be rescheduled.
    changed_nodes: BTreeSet<NodeId>,
    /// Global services, which are affected by every change of a node.
    global_services: BTreeSet<ServiceId>,
    /// Services whose update waits until a node could run its next task.
    awaiting_node: BTreeSet<ServiceId>,
    /// Services with a stop that waits for a task of another service.
    awaiting_task: BTreeSet<ServiceId>,
    /// Services whose tasks the rebalancer moves. Every change of such a task needs a plan.
    rebalancing: BTreeSet<ServiceId>,
    /// The services that depend on a service, by the lower-case name of that dependency.
    dependents: BTreeMap<String, BTreeSet<ServiceId>>,
    /// Services that wait for their turn in the deployment of a stack.
    waiting: BTreeSet<ServiceId>,
    /// Services with a changed dependency, while any service waits. Waiting services behind them
    /// need a plan too.
    behind_changes: BTreeSet<ServiceId>,
    /// Services that were not planned since the last resync. Each plan takes some of them, up to
    /// [`TASKS_PER_PLAN`] tasks.
    unchecked: BTreeSet<ServiceId>,
    /// Services of the last plan, which are planned again if it is rejected.
    last_planned: Vec<ServiceId>,
    /// The time at which tasks began to run, if a later status has overwritten it.
    running_since: RunningSince,
    removals: Removals,
}

impl Planner for Orchestrator {
    fn observe(&mut self, change: &Change) {
        self.unchecked.append(&mut self.awaiting_task);
        if can_make_room(change) {
            self.unchecked.extend(std::mem::take(&mut self.awaiting_node));
        }
        match change.object() {
            Object::Service(service) => {
                self.queue.mark_service(service.id);
                self.mark_dependents(&service.spec.name);
                if let Some(old) = change.old.as_ref().and_then(Object::as_service) {
                    self.unindex_service(old);
                }
                if change.new.is_none() {
                    self.removals.note(service);
                }
                if let Some(new) = change.new.as_ref().and_then(Object::as_service) {
                    self.index_service(new);
                }
            }
            Object::Task(task) => match (&change.old, &change.new) {
                (Some(Object::Task(old)), Some(_)) => {
                    self.observe_task(old, task);
                    if old.status != task.status || old.desired_state != task.desired_state {
                        self.mark_dependents(&task.service_name);
                    }
                }
                // A new task may need a timer for the end of its restart delay.
                (_, Some(_)) => self.queue.mark_slot(task.service_id, SlotKey::of(task)),
                (_, None) => self.observe_removal(task),
            },
            Object::Node(node) => match (&change.old, &change.new) {
                (Some(Object::Node(old)), Some(_)) => self.observe_node(old, node),
                (_, _) => self.mark_node(node.id),
            },
            Object::Secret(_)
            | Object::Config(_)
            | Object::Network(_)
            | Object::Stack(_)
            | Object::Certificate(_) => {}
            Object::Cluster(cluster) => {
                // Tasks must stop on the source node before their volumes can leave it.
                // The other tasks of a moving stack stop at the switch.
                let stopping = cluster.volume_moves.iter().filter(|volume_move| {
                    matches!(volume_move.phase, MovePhase::Stopping | MovePhase::Switched)
                });
                // The users of a restored path also stop on the target.
                self.changed_nodes.extend(stopping.flat_map(|moving| [moving.from, moving.to]));
            }
        }
    }

    fn resync(&mut self, state: &State) {
        *self = Self {
            running_since: std::mem::take(&mut self.running_since),
            removals: std::mem::take(&mut self.removals),
            ..Self::default()
        };
        self.running_since.retain(|id, _| state.task(*id).is_some());
        // This includes services that no longer exist, whose tasks must be removed.
        self.unchecked.extend(state.services_of_tasks());
        for service in state.services() {
            self.unchecked.insert(service.id);
            self.index_service(service);
        }
    }

    /// Marks the services of a rejected plan, and returns true because that needs no resync.
    fn mark_last_plan(&mut self) -> bool {
        self.unchecked.extend(&self.last_planned);
        true
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        self.removals.update(state, context.now);
        self.mark_affected(state);
        self.mark_indirect_dependents(state);
        let mut task_count = 0;
        while task_count < TASKS_PER_PLAN
            && let Some(id) = self.unchecked.pop_first()
        {
            self.queue.mark_service(id);
            // The service itself counts too, so that those without tasks are also limited.
            task_count += 1 + state.tasks_count_of(id);
        }
        let due = self.queue.take(context.now);
        self.last_planned = due.keys().copied().collect();
        let sizes = due.iter().map(|(id, scope)| match scope {
            Scope::Slots(keys) => keys.len(),
            Scope::Service => plan_size(state, *id),
        });
        // Large plans leave the async thread, which Raft also needs.
        let mut plan = without_delaying_raft(sizes.sum(), || self.plan_due(due, context));
        if !self.unchecked.is_empty() {
            // Further services are unchecked, so the next plan follows at once.
            plan.wake_at_latest(context.now);
        }
        plan
    }
}

impl Orchestrator {
    fn plan_due(&mut self, due: BTreeMap<ServiceId, Scope>, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let now = context.now;
        let mut plan = Plan::default();
        let mut action_groups = Vec::new();
        let mut stopped = BTreeSet::new();
        for (id, mut scope) in due {
            let mut service_plan = ServicePlan::new(context.ids);
            service_plan.stopped = stopped;
            let service = state.service(id);
            let is_done = match (service, &scope) {
                (Some(service), Scope::Slots(keys)) => {
                    try_supervise_slots(state, service, keys, now, &mut service_plan)
                }
                (_, _) => false,
            };
            if !is_done {
                // The complete service can be much larger than the marked slots.
                without_delaying_raft(plan_size(state, id), || match service {
                    Some(service) => self.reconcile(state, service, now, &mut service_plan),
                    None => self.removals.plan(state, id, now, &mut service_plan),
                });
                scope = Scope::Service;
            }
            if service_plan.awaits_node {
                self.awaiting_node.insert(id);
            }
            if service_plan.awaits_task {
                self.awaiting_task.insert(id);
            }
            stopped = service_plan.stopped;
            action_groups.append(&mut service_plan.groups);
            if let Some(service) = service_plan.service {
                // This is a separate transaction, because it requires the current version of the
                // service. A concurrent change by a user must not cancel the changes of tasks.
                plan.transactions.push(vec![Action::Update(service.into())]);
            }
            self.queue.set_timers(id, &scope, &service_plan.timers);
        }
        plan.transactions.extend(batch::pack(action_groups));
        plan.wake_at = self.queue.next_timer();
        plan
    }

    /// Marks the services and slots affected by changes of nodes and by the progress of tasks.
    fn mark_affected(&mut self, state: &State) {
        for node in std::mem::take(&mut self.changed_nodes) {
            for task in state.tasks_on_node(node) {
                self.queue.mark_slot(task.service_id, SlotKey::of(task));
            }
        }
        for (id, key) in std::mem::take(&mut self.progressed_slots) {
            if state.service(id).is_some_and(|service| service.is_changing()) {
                self.queue.mark_service(id);
            } else if has_several_tasks(state, id, key) {
                // The old task of the slot, for example on a drained node, may now be superfluous.
                self.queue.mark_slot(id, key);
            }
        }
    }

    /// Marks the waiting services that depend on a changed one through services that do not wait.
    fn mark_indirect_dependents(&mut self, state: &State) {
        let mut seen = std::mem::take(&mut self.behind_changes);
        let mut to_visit: Vec<ServiceId> = seen.iter().copied().collect();
        while let Some(id) = to_visit.pop() {
            if self.waiting.contains(&id) {
                self.queue.mark_service(id);
            } else if let Some(service) = state.service(id) {
                let dependents = self.dependents.get(&service.spec.name.to_lowercase());
                to_visit
                    .extend(dependents.into_iter().flatten().filter(|next| seen.insert(**next)));
            }
        }
    }

    /// Plans a complete service.
    fn reconcile(
        &self,
        state: &State,
        service: &Service,
        now: Timestamp,
        plan: &mut ServicePlan<'_>,
    ) {
        let tasks: Vec<_> = state.tasks_of_service(service.id).map(|task| &**task).collect();
        let awaits_masking = state.awaits_masking(service);
        // Any change can end that wait, so the next one plans the service again.
        plan.awaits_task |= awaits_masking;
        if service.is_stopped || service.is_turned_off || awaits_masking {
            return stop_tasks(state, service, &tasks, plan);
        }
        let deployed = ServiceContext::new(state, service, &tasks, now);
        if sequence::plan(&deployed, &tasks, plan).is_break() {
            return;
        }
        if let Some(trial) = service.trial {
            return trial::plan(&deployed, trial, &tasks, &self.running_since, plan);
        }
        // In held slots, new tasks get the last spec that worked (`fallback`) if it can still run.
        let working_service = if held::uses_working_spec(service)
            && let Ok(spec) = update::usable_previous(state, service)
        {
            // Its spec version must be lower than that of the deployed spec.
            let index = service.spec_version.index.saturating_sub(1);
            Some(held::working_side(service, spec, Version { index }, &tasks))
        } else {
            None
        };
        let working =
            working_service.as_ref().map(|copy| ServiceContext::new(state, copy, &tasks, now));
        let held = working.as_ref().unwrap_or(&deployed);
        let contexts = Contexts { deployed: &deployed, held, running_since: &self.running_since };
        let slots = group_by_slot(&tasks);
        match service.spec.mode {
            ServiceMode::Replicated { replicas } => {
                replicated::plan(contexts, replicas, slots, plan)
            }
            ServiceMode::Global {} => global::plan(contexts, slots, plan),
            ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob {} => {
                job::plan(state, service, &tasks, now, plan);
            }
        }
    }

    /// Notes for which services this one waits, and whether it is global or being rebalanced.
    fn index_service(&mut self, service: &Service) {
        if service.stage().is_held() {
            self.waiting.insert(service.id);
        }
        if service.rebalancing.is_active() {
            self.rebalancing.insert(service.id);
        }
        if service.spec.mode.is_global() {
            self.global_services.insert(service.id);
        }
        for dependency in &service.spec.depends_on {
            let name = dependency.service.to_lowercase();
            self.dependents.entry(name).or_default().insert(service.id);
        }
    }

    fn unindex_service(&mut self, service: &Service) {
        self.waiting.remove(&service.id);
        self.rebalancing.remove(&service.id);
        self.global_services.remove(&service.id);
        for dependency in &service.spec.depends_on {
            let name = dependency.service.to_lowercase();
            if let Some(dependents) = self.dependents.get_mut(&name) {
                dependents.remove(&service.id);
                if dependents.is_empty() {
                    self.dependents.remove(&name);
                }
            }
        }
    }

    fn mark_dependents(&mut self, name: &str) {
        // Avoids the allocation of the lower-case name for each change of a task.
        if self.dependents.is_empty() {
            return;
        }
        for service in self.dependents.get(&name.to_lowercase()).into_iter().flatten() {
            self.queue.mark_service(*service);
            if !self.waiting.is_empty() {
                self.behind_changes.insert(*service);
            }
        }
    }

    fn observe_task(&mut self, old: &Task, new: &Task) {
        let before = old.status.state;
        let after = new.status.state;
        let key = SlotKey::of(new);
        if before < TaskState::Running && after == TaskState::Running {
            self.progressed_slots.insert((new.service_id, key));
        } else if before == TaskState::Running && old.status.applied_at != new.status.applied_at {
            // The new status overwrites the time at which the task began to run.
            self.running_since.entry(new.id).or_insert(old.status.applied_at);
        }
        let ended = !before.is_terminal() && after.is_terminal();
        // A task is misplaced if the scheduler refuses the node that the rebalancer has selected.
        let is_rebalanced = self.rebalancing.contains(&new.service_id) || is_misplaced(new);
        let has_other_health = old.status.is_unhealthy() != new.status.is_unhealthy();
        if ended || has_other_health || is_rebalanced || old.desired_state != new.desired_state {
            self.queue.mark_slot(new.service_id, key);
        } else if old.status.err != new.status.err {
            self.progressed_slots.insert((new.service_id, key));
        }
    }

    fn observe_removal(&mut self, task: &Task) {
        self.running_since.remove(&task.id);
        // The reaper removes tasks that are no longer needed. Other removals leave an empty slot.
        if task.is_runnable() {
            self.queue.mark_service(task.service_id);
        }
    }

    fn observe_node(&mut self, old: &Node, new: &Node) {
        let health =
            |node: &Node| (can_keep_tasks(node), node.status.state, node.status.is_unreachable);
        if health(old) != health(new) {
            self.mark_node(new.id);
        } else if old.spec != new.spec
            || old.role != new.role
            || old.description != new.description
            || old.status.addr != new.status.addr
        {
            // The constraints of a service may have different results now.
            self.mark_globals();
        }
    }

    fn mark_node(&mut self, node: NodeId) {
        self.changed_nodes.insert(node);
        self.mark_globals();
    }

    fn mark_globals(&mut self) {
        for service in &self.global_services {
            self.queue.mark_service(*service);
        }
    }
}

/// Whether a change can give a node to a task that had none. The cluster has the moves of volumes.
fn can_make_room(change: &Change) -> bool {
    match change.object() {
        Object::Task(task) => change.new.is_none() || !task.is_runnable(),
        other => matches!(other, Object::Node(_) | Object::Service(_) | Object::Cluster(_)),
    }
}

/// Plans individual slots of a replicated service. Returns false without planning anything if the
/// complete service must be planned.
fn try_supervise_slots(
    state: &State,
    service: &Service,
    keys: &BTreeSet<SlotKey>,
    now: Timestamp,
    plan: &mut ServicePlan<'_>,
) -> bool {
    let mode = service.spec.mode;
    // In these services one slot can affect others: the end of a job's task can start the next.
    if mode.is_global()
        || mode.is_job()
        || service.is_changing()
        || service.is_stopped
        || service.is_turned_off
        || state.is_unmasked(&service.spec)
        || service.stage() != Stage::Free
    {
        return false;
    }
    let numbers = keys.iter().filter_map(|key| match key {
        SlotKey::Number(number) => Some(*number),
        SlotKey::Node(_) => None,
    });
    let tasks: Vec<_> = numbers
        .flat_map(|number| state.tasks_in_slot(service.id, number))
        .map(|task| &**task)
        .collect();
    let service_context = ServiceContext::new(state, service, &tasks, now);
    let slots = group_by_slot(&tasks);
    // Whether a vacant slot is filled depends on the number of all other slots.
    if slots.values().any(|slot| service_context.slot_state(slot) == SlotState::Vacant) {
        return false;
    }
    for (key, slot) in &slots {
        supervise(&service_context, *key, slot, Replacement::Allowed, plan);
    }
    true
}

/// Estimates the objects that a complete plan reads or creates: the service and its tasks. Callers
/// only compare the estimate with [`TASKS_PER_PLAN`], so the replicas are capped just above it.
fn plan_size(state: &State, id: ServiceId) -> usize {
    let replicas = match state.service(id).map(|service| service.spec.mode) {
        Some(ServiceMode::Replicated { replicas }) => usize::try_from(replicas).unwrap_or(0),
        Some(_) | None => 0,
    };
    (1 + state.tasks_count_of(id)).max(replicas.min(TASKS_PER_PLAN + 1))
}

/// True if a slot of a replicated service has several tasks that are meant to run.
fn has_several_tasks(state: &State, id: ServiceId, key: SlotKey) -> bool {
    let SlotKey::Number(number) = key else { return false };
    let tasks = state.tasks_in_slot(id, number);
    tasks.filter(|task| task.is_runnable()).nth(1).is_some()
}

/// Removes the tasks of a stopped service, so that the next ones are first starts, which wait for
/// their dependencies. Work that is done keeps its tasks, because it must not run again.
fn stop_tasks(state: &State, service: &Service, tasks: &[&Task], plan: &mut ServicePlan<'_>) {
    let keeps_ended =
        service.spec.mode.is_job() || service.is_migration() || state.has_completed(service);
    let stays = |task: &Task| keeps_ended && task.status.state.is_terminal();
    let removed =
        tasks.iter().filter(|task| task.desired_state < TaskState::Remove && !stays(task));
    for task in removed {
        if scheduler::awaits_dependents(state, task) {
            plan.awaits_task = true;
        } else {
            plan.add(vec![set_desired(task, TaskState::Remove)]);
        }
    }
}

#[cfg(test)]
mod tests;
