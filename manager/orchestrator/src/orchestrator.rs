//! The orchestrator's control loop: marks changed services, and plans each of them based on the
//! state.

use std::collections::{BTreeMap, BTreeSet};

use store::{
    Action, Change, Object, Plan, PlanContext, Planner, State, TASKS_PER_PLAN,
    without_delaying_raft,
};
use types::service::ServiceMode;
use types::volume_move::MovePhase;
use types::{Node, NodeId, Service, ServiceId, Task, TaskState, Timestamp, Version};

use crate::batch;
use crate::held::{self, Contexts};
use crate::service_context::{ServiceContext, SlotState, can_keep_tasks, is_misplaced};
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::supervise::{Replacement, supervise};
use crate::update::RunningSince;
use crate::work_queue::{Scope, WorkQueue};
use crate::{global, job, replicated, slot, trial, update};

/// Creates tasks and sets their desired state.
#[derive(Debug, Default)]
pub struct Orchestrator {
    queue: WorkQueue,
    /// Slots with a task that has begun to run or reports another error. This only needs a plan
    /// during a deployment, or if the slot has several tasks.
    progressed_slots: BTreeSet<(ServiceId, SlotKey)>,
    /// Nodes whose tasks may have to be rescheduled.
    nodes: BTreeSet<NodeId>,
    /// Global services, which are affected by every change of a node.
    globals: BTreeSet<ServiceId>,
    /// Services whose tasks the rebalancer moves. Every change of such a task needs a plan.
    rebalancing: BTreeSet<ServiceId>,
    /// The services that depend on a service, by the lower-case name of that dependency.
    dependents: BTreeMap<String, BTreeSet<ServiceId>>,
    /// Services that were not planned since the last resync. Each plan takes some of them, up to
    /// [`TASKS_PER_PLAN`] tasks.
    unchecked: BTreeSet<ServiceId>,
    /// Services of the last plan, which are planned again if it is rejected.
    last_planned: Vec<ServiceId>,
    /// The time at which tasks began to run, if a later status has overwritten it.
    running_since: RunningSince,
}

impl Planner for Orchestrator {
    fn observe(&mut self, change: &Change) {
        match change.object() {
            Object::Service(service) => {
                self.queue.mark_service(service.id);
                self.mark_dependents(&service.spec.name);
                if let Some(old) = change.old.as_ref().and_then(Object::as_service) {
                    self.remove_dependent(old);
                }
                if let Some(new) = change.new.as_ref().and_then(Object::as_service) {
                    self.add_dependent(new);
                }
                if change.new.is_some() && service.rebalancing.is_active() {
                    self.rebalancing.insert(service.id);
                } else {
                    self.rebalancing.remove(&service.id);
                }
                if change.new.is_some() && service.spec.mode.is_global() {
                    self.globals.insert(service.id);
                } else {
                    self.globals.remove(&service.id);
                }
            }
            Object::Task(task) => match (&change.old, &change.new) {
                (Some(Object::Task(old)), Some(_)) => {
                    self.observe_task(old, task);
                    if old.status != task.status {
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
                let moves = cluster.volume_moves.iter();
                let stopping = moves.filter(|volume_move| volume_move.phase == MovePhase::Stopping);
                self.nodes.extend(stopping.map(|volume_move| volume_move.from));
            }
        }
    }

    fn resync(&mut self, state: &State) {
        let running_since = std::mem::take(&mut self.running_since);
        *self = Self::default();
        self.running_since = running_since;
        self.running_since.retain(|id, _| state.task(*id).is_some());
        // This includes services that no longer exist, whose tasks must be removed.
        self.unchecked.extend(state.services_of_tasks());
        for service in state.services() {
            self.unchecked.insert(service.id);
            self.add_dependent(service);
            if service.rebalancing.is_active() {
                self.rebalancing.insert(service.id);
            }
            if service.spec.mode.is_global() {
                self.globals.insert(service.id);
            }
        }
    }

    fn mark_last_plan(&mut self) -> bool {
        self.unchecked.extend(&self.last_planned);
        true
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        self.mark_affected(state);
        let mut task_count = 0;
        while task_count < TASKS_PER_PLAN
            && let Some(id) = self.unchecked.pop_first()
        {
            self.queue.mark_service(id);
            task_count += 1 + state.tasks_count_of(id);
        }
        let due = self.queue.take(context.now);
        self.last_planned = due.keys().copied().collect();
        let sizes = due.iter().map(|(id, scope)| match scope {
            Scope::Slots(keys) => keys.len(),
            Scope::Service => plan_size(state, *id),
        });
        let mut plan = without_delaying_raft(sizes.sum(), || self.plan_due(due, context));
        if !self.unchecked.is_empty() {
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
        let mut groups = Vec::new();
        for (id, scope) in due {
            let mut service_plan = ServicePlan::new(context.ids);
            let scope = match (state.service(id), scope) {
                (Some(service), Scope::Slots(keys))
                    if try_supervise_slots(state, service, &keys, now, &mut service_plan) =>
                {
                    Scope::Slots(keys)
                }
                (service, _) => {
                    without_delaying_raft(plan_size(state, id), || match service {
                        Some(service) => self.reconcile(state, service, now, &mut service_plan),
                        None => remove_tasks(state, id, &mut service_plan),
                    });
                    Scope::Service
                }
            };
            groups.append(&mut service_plan.groups);
            if let Some(service) = service_plan.service {
                // This is a separate transaction, because it requires the current version of the
                // service. A concurrent change by a user must not cancel the changes of tasks.
                plan.transactions.push(vec![Action::Update(service.into())]);
            }
            self.queue.set_timers(id, &scope, &service_plan.timers);
        }
        plan.transactions.extend(batch::pack(groups));
        plan.wake_at = self.queue.next_timer();
        plan
    }

    /// Marks the services and slots affected by changes of nodes and by the progress of tasks.
    fn mark_affected(&mut self, state: &State) {
        for node in std::mem::take(&mut self.nodes) {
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

    /// Plans a complete service.
    fn reconcile(
        &self,
        state: &State,
        service: &Service,
        now: Timestamp,
        plan: &mut ServicePlan<'_>,
    ) {
        let tasks: Vec<_> = state.tasks_of_service(service.id).map(|task| &**task).collect();
        let deployed = ServiceContext::new(state, service, &tasks, now);
        if let Some(trial) = service.trial {
            return trial::plan(&deployed, trial, &tasks, &self.running_since, plan);
        }
        // During a pause, new tasks get the spec that works, if that spec can still run.
        let working_service = if service.is_paused()
            && service.fallback().is_some()
            && let Ok(spec) = update::usable_previous(state, service)
        {
            let index = service.spec_version.index.saturating_sub(1);
            Some(held::working_side(service, spec, Version { index }, &tasks))
        } else {
            None
        };
        let working =
            working_service.as_ref().map(|copy| ServiceContext::new(state, copy, &tasks, now));
        let held = working.as_ref().unwrap_or(&deployed);
        let contexts = Contexts { deployed: &deployed, held, running_since: &self.running_since };
        let slots = slot::group(&tasks);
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

    /// Registers a service as a dependent of each service for which it waits.
    fn add_dependent(&mut self, service: &Service) {
        for dependency in &service.spec.depends_on {
            let name = dependency.service.to_lowercase();
            self.dependents.entry(name).or_default().insert(service.id);
        }
    }

    fn remove_dependent(&mut self, service: &Service) {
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
        if self.dependents.is_empty() {
            return;
        }
        for service in self.dependents.get(&name.to_lowercase()).into_iter().flatten() {
            self.queue.mark_service(*service);
        }
    }

    fn observe_task(&mut self, old: &Task, new: &Task) {
        let before = old.status.state;
        let after = new.status.state;
        let service_slot = (new.service_id, SlotKey::of(new));
        if before < TaskState::Running && after == TaskState::Running {
            self.progressed_slots.insert(service_slot);
        } else if before == TaskState::Running && old.status.applied_at != new.status.applied_at {
            // The new status overwrites the time at which the task began to run.
            let since = self.running_since.entry(new.id);
            since.or_insert(old.status.applied_at);
        }
        let ended = !before.is_terminal() && after.is_terminal();
        let continues_move = self.rebalancing.contains(&new.service_id) || is_misplaced(new);
        if ended || continues_move || old.desired_state != new.desired_state {
            self.queue.mark_slot(new.service_id, SlotKey::of(new));
        } else if old.status.err != new.status.err {
            self.progressed_slots.insert(service_slot);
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
        let condition =
            |node: &Node| (can_keep_tasks(node), node.status.state, node.status.is_unreachable);
        if condition(old) != condition(new) {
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
        self.nodes.insert(node);
        self.mark_globals();
    }

    fn mark_globals(&mut self) {
        for service in &self.globals {
            self.queue.mark_service(*service);
        }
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
    // Here one slot can affect others: for example, the end of a task lets a job start the next.
    if mode.is_global() || mode.is_job() || service.is_changing() {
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
    let slots = slot::group(&tasks);
    if slots.values().any(|slot| service_context.slot_state(slot) == SlotState::Vacant) {
        return false;
    }
    for (key, slot) in &slots {
        supervise(&service_context, *key, slot, Replacement::Allowed, plan);
    }
    true
}

/// Estimates the tasks that a plan of the complete service reads or creates. Callers only need to
/// know whether they exceed [`TASKS_PER_PLAN`].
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

/// Removes all tasks of a removed service. Those of local containers have no service, and stay.
fn remove_tasks(state: &State, id: ServiceId, plan: &mut ServicePlan<'_>) {
    for task in state.tasks_of_service(id) {
        if task.desired_state < TaskState::Remove && !task.is_local() {
            plan.add(vec![desire(task, TaskState::Remove)]);
        }
    }
}

#[cfg(test)]
mod tests;
