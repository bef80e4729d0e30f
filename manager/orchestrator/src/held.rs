//! Held slots, which no update replaces now: those of a paused deployment, and those of a trial (a
//! canary or blue-green deployment, which runs the old and the new version side by side).
//!
//! New tasks in these slots get the *working* spec, which is the last one known to work. For that,
//! [`working_side`] makes a copy of the service with this spec, which is planned like any service.
//! Forced restarts and new versions of secrets still replace tasks, within the parallelism of that
//! spec and until a task fails. Such a replacement is called a *refresh*.
//!
//! ```text
//! web.1  web:1 runs      the update to web:2 is paused, so the task stays
//! web.2  web:2 failed    its replacement gets web:1
//! web.3  web:2 failed    but it has started on a named volume: its replacement gets web:2
//! ```

use std::collections::{BTreeMap, BTreeSet};

use types::deployment::Working;
use types::rebalance::Rebalancing;
use types::{Service, ServiceSpec, Task, TaskState, Version};

use crate::revision::is_on_ingress;
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey};
use crate::slot::{Slot, has_ended_badly, has_no_node};
use crate::supervise::{Replacement, supervise};
use crate::update::{self, RunningSince};

/// A copy of the service with the working `spec`, and a spec version of at most `max_version`.
pub(crate) fn working_side(
    service: &Service,
    spec: ServiceSpec,
    max_version: Version,
    tasks: &[&Task],
) -> Service {
    // Tasks with the same spec version must have the same spec, but the working spec can have
    // received a new secret. If no task has this spec, it gets a version that no task uses.
    let routes = spec.routes();
    let tasks_with_spec = tasks.iter().filter(|task| {
        task.spec_version <= max_version
            && task.spec == spec.task
            && task.routes == routes
            && (!spec.needs_ingress() || task.status.state == TaskState::New || is_on_ingress(task))
    });
    let spec_version = tasks_with_spec.map(|task| task.spec_version).max().unwrap_or_else(|| {
        let used: BTreeSet<u64> = tasks.iter().map(|task| task.spec_version.index).collect();
        let index = (0..=max_version.index).rfind(|index| !used.contains(index));
        index.map_or(max_version, |index| Version { index })
    });
    Service {
        spec,
        spec_version,
        previous_spec: None,
        trial: None,
        rollout: Some(service.rollout().succeeded()),
        rebalancing: Rebalancing::default(),
        ..service.clone()
    }
}

fn has_started(task: &Task) -> bool {
    task.desired_state != TaskState::Ready && task.status.container_status.is_some()
}

/// Whether the task has started with a named volume or a writable bind mount.
pub(crate) fn has_started_on_data(task: &Task) -> bool {
    has_started(task) && task.spec.lasting_data().is_some()
}

/// Two contexts of a service: `deployed` has its stored spec, and `held` the working spec, for new
/// tasks. They only differ while a deployment is paused.
#[derive(Clone, Copy)]
pub(crate) struct Contexts<'v, 's> {
    pub(crate) deployed: &'v ServiceContext<'s>,
    pub(crate) held: &'v ServiceContext<'s>,
    pub(crate) running_since: &'v RunningSince,
}

impl<'v, 's> Contexts<'v, 's> {
    pub(crate) fn single(context: &'v ServiceContext<'s>, running_since: &'v RunningSince) -> Self {
        Self { deployed: context, held: context, running_since }
    }

    /// The context with which a slot is planned. A slot keeps the deployed version once that has
    /// run on its volumes or bind mounts, whose data the working version may no longer understand.
    /// Only a rollback returns such a slot to the working version.
    pub(crate) fn for_slot(self, slot: &Slot<'_>) -> &'v ServiceContext<'s> {
        let is_other_version = |task: &Task| self.held.is_other_version(task);
        let has_written = match slot.tasks.iter().rfind(|task| has_started(task)) {
            Some(last) => has_started_on_data(last) && is_other_version(last),
            // No task of the slot has started, but a removed slot with this key may have left data.
            None => self.deployed.service.rollout().has_touched_data,
        };
        if has_written && slot.live().all(is_other_version) { self.deployed } else { self.held }
    }

    /// Plans the filled slots of a service without a trial.
    pub(crate) fn plan(self, filled: &BTreeMap<SlotKey, Slot<'_>>, plan: &mut ServicePlan<'_>) {
        if self.deployed.service.is_paused() {
            self.maintain(filled, plan);
        } else {
            update::plan(self.deployed, filled, self.running_since, plan);
        }
    }

    /// Keeps these slots running without an update, but with refreshes.
    pub(crate) fn maintain(self, slots: &BTreeMap<SlotKey, Slot<'_>>, plan: &mut ServicePlan<'_>) {
        let refreshed = self.slots_to_refresh(slots, plan);
        let postponed = update::postponed_stops(self.held, slots);
        for (key, slot) in slots {
            let context = self.for_slot(slot);
            // A task of the failed version that has not started yet must not start.
            let is_unwanted = |task: &Task| {
                context.working == Working::Spec
                    && task.status.state < TaskState::Starting
                    && context.is_other_version(task)
            };
            // If the failed version is not restarted, the slot still gets the version that works.
            let is_given_up = |task: &Task| {
                context.working == Working::Spec
                    && has_ended_badly(task)
                    && context.is_other_version(task)
            };
            let returns_to_working_spec = match slot.live().next() {
                Some(_) => slot.live().all(is_unwanted),
                None => slot.newest().is_some_and(is_given_up),
            };
            if refreshed.contains(key) || returns_to_working_spec {
                update::replace(context, *key, slot, plan);
            } else if !postponed.contains(key) {
                supervise(context, *key, slot, Replacement::Allowed, plan);
            }
        }
    }

    /// Whether a task predates a forced restart, a new secret or the need for the ingress network.
    fn needs_refresh(self, task: &Task) -> bool {
        let is_behind =
            |context: &ServiceContext<'_>| task.spec.is_behind(&context.service.spec.task);
        self.held.revision.lacks_ingress(task)
            || is_behind(self.held)
            || (is_behind(self.deployed) && self.held.is_other_version(task))
    }

    /// The slots whose tasks are refreshed now, within the parallelism of the spec that works.
    fn slots_to_refresh(
        self,
        slots: &BTreeMap<SlotKey, Slot<'_>>,
        plan: &mut ServicePlan<'_>,
    ) -> BTreeSet<SlotKey> {
        let is_due = |slot: &Slot<'_>| {
            let context = self.for_slot(slot);
            let mut live = slot.live().peekable();
            live.peek().is_some()
                && live.all(|task| self.needs_refresh(task) && context.is_outdated(task))
        };
        // If a paused update has no working version, old tasks wait for it and are not refreshed.
        let is_held = self.held.working == Working::Spec || self.held.service.trial.is_some();
        if !is_held || !slots.values().any(is_due) || self.held.has_restart_obstacle() {
            return BTreeSet::new();
        }
        let mut due = vec![];
        let mut busy_slots = 0;
        for (key, slot) in slots {
            let context = self.for_slot(slot);
            // After the failure of a refreshed task, no further slot is refreshed until its
            // successor has run for the monitoring period.
            let has_failed = |task: &&Task| {
                !context.is_outdated(task) && update::has_failed(context, task, self.running_since)
            };
            if slot.tasks.iter().any(has_failed) {
                let Some(at) = update::monitoring_ends_at(context, slot, self.running_since) else {
                    return BTreeSet::new();
                };
                if at > context.now {
                    plan.wake(at);
                    return BTreeSet::new();
                }
            }
            if is_due(slot) {
                let is_running = slot.live().any(|task| context.runs(task));
                due.push((is_running, *key));
            } else {
                // A task that finds no node only counts as busy if it is part of a refresh.
                // Otherwise no running task was stopped for it.
                let refreshes = slot.tasks.iter().any(|task| self.needs_refresh(task));
                let starts = |task: &Task| !context.runs(task) && (refreshes || !has_no_node(task));
                busy_slots += usize::from(slot.live().any(starts));
            }
        }
        // Slots without a running task come first.
        due.sort_unstable();
        let free_parallelism = self.held.parallelism().saturating_sub(busy_slots);
        due.into_iter().take(free_parallelism).map(|(_, key)| key).collect()
    }
}
