//! Held slots, whose tasks an update must not replace at the moment: those of a paused or waiting
//! deployment, and those of a trial (canary or blue-green), whose two versions are its *sides*.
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

use std::collections::BTreeSet;

use types::rebalance::Rebalancing;
use types::{Service, ServiceSpec, Task, TaskState, Version};

use crate::revision::is_on_ingress;
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey};
use crate::slot::{Slot, Slots, has_ended_badly, is_unschedulable};
use crate::supervise::{Replacement, supervise};
use crate::turns;
use crate::update::{self, RunningSince};

/// Whether new tasks of a service without a trial get the working spec. A version that a user has
/// scaled to 0 before a deployment must not start during the migration.
pub(crate) fn uses_working_spec(service: &Service) -> bool {
    let Some(working) = service.fallback().filter(|_| !service.is_migration()) else {
        return false;
    };
    service.is_paused() || (service.stage().is_held() && working.mode.replicas() != Some(0))
}

/// A copy of the service with the working `spec`. Its spec version is the newest one up to
/// `max_version` under which `tasks` have this spec, or else an unused one if that exists.
pub(crate) fn working_side(
    service: &Service,
    spec: ServiceSpec,
    max_version: Version,
    tasks: &[&Task],
) -> Service {
    // Tasks with the same spec version must have the same spec, but the working spec can have
    // received a new secret. It can also need the ingress network, which older tasks lack.
    let routes = spec.task_routes();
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
    // The copy is not being deployed, so nothing in it starts an update, trial or move.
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

/// A READY task only has a prepared container, which has not run.
pub(crate) fn has_started(task: &Task) -> bool {
    task.desired_state != TaskState::Ready && task.status.container_status.is_some()
}

/// Whether the task has started with a named volume or a writable bind mount.
pub(crate) fn has_started_with_data(task: &Task) -> bool {
    has_started(task) && task.spec.lasting_data().is_some()
}

/// Like [`has_started_with_data`], unless its node has found that data unchanged after its end.
pub(crate) fn may_have_changed_data(task: &Task) -> bool {
    let container = task.status.container_status.as_ref();
    has_started_with_data(task) && !container.is_some_and(|container| container.has_kept_data)
}

/// Two contexts of a service: `deployed` has its stored spec, and `held` the spec for held slots,
/// which during a paused deployment is the working one.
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
        let may_hold_data = match slot.tasks.iter().rfind(|task| has_started(task)) {
            Some(last) => has_started_with_data(last) && is_other_version(last),
            // No task has started here, but the failed version may have left data in any slot.
            None => self.deployed.service.rollout().has_touched_data,
        };
        // A slot that already has a live task of the working version keeps that version.
        if may_hold_data && slot.live().all(is_other_version) { self.deployed } else { self.held }
    }

    /// Plans the slots that have a task, for a service without a trial.
    pub(crate) fn plan_updates(self, filled: &Slots<'_>, plan: &mut ServicePlan<'_>) {
        if self.deployed.service.is_paused() || self.deployed.service.stage().is_held() {
            self.maintain(filled, plan);
        } else {
            update::plan(self.deployed, filled, self.running_since, plan);
        }
    }

    /// Keeps these slots running without an update, but with refreshes.
    pub(crate) fn maintain(self, slots: &Slots<'_>, plan: &mut ServicePlan<'_>) {
        let to_refresh = self.slots_to_refresh(slots, plan);
        let must_keep_old_task = update::postponed_stops(self.held, slots);
        for (key, slot) in slots {
            let context = self.for_slot(slot);
            let has_failed_version =
                |task: &Task| context.is_spec_proven() && context.is_other_version(task);
            // A task of the failed version must not start. If one has failed, the slot gets the
            // working version even if the restart policy allows no restart.
            let returns_to_working_spec = if slot.live().next().is_some() {
                slot.live()
                    .all(|task| task.status.state < TaskState::Starting && has_failed_version(task))
            } else {
                slot.newest().is_some_and(|task| has_ended_badly(task) && has_failed_version(task))
            };
            if to_refresh.contains(key) || returns_to_working_spec {
                update::replace(context, *key, slot, plan);
            } else if !must_keep_old_task.contains(key) {
                supervise(context, *key, slot, Replacement::Allowed, plan);
            }
        }
    }

    /// Whether a task predates the need for the ingress network, or a forced restart or a new
    /// secret of its own version, which is the working or the deployed one.
    fn needs_refresh(self, task: &Task) -> bool {
        let is_behind =
            |context: &ServiceContext<'_>| task.spec.is_behind(&context.service.spec.task);
        self.held.comparison.lacks_ingress(task)
            || is_behind(self.held)
            || (is_behind(self.deployed) && self.held.is_other_version(task))
    }

    /// The slots to refresh now, within the parallelism. Sets a timer if a failure delays them.
    fn slots_to_refresh(self, slots: &Slots<'_>, plan: &mut ServicePlan<'_>) -> BTreeSet<SlotKey> {
        let is_due = |slot: &Slot<'_>| {
            let context = self.for_slot(slot);
            let mut live = slot.live().peekable();
            live.peek().is_some()
                && live.all(|task| self.needs_refresh(task) && context.is_outdated(task))
        };
        // If a paused update has no working version, old tasks wait for it and are not refreshed.
        let may_refresh = self.held.is_spec_proven() || self.held.service.trial.is_some();
        if !may_refresh || !slots.values().any(is_due) || self.held.has_restart_obstacle() {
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
                let monitoring_end = update::monitoring_ends_at(context, slot, self.running_since);
                // There is no such time until the successor runs.
                let Some(end) = monitoring_end else { return BTreeSet::new() };
                if end > context.now {
                    plan.wake(end);
                    return BTreeSet::new();
                }
            }
            if is_due(slot) {
                let is_running = slot.live().any(|task| context.runs(task));
                due.push((is_running, *key));
            } else {
                // A task that finds no node only counts as busy if it is part of a refresh.
                // Otherwise no running task was stopped for it.
                let is_in_refresh = slot.tasks.iter().any(|task| self.needs_refresh(task));
                let is_starting =
                    |task: &Task| !context.runs(task) && (is_in_refresh || !is_unschedulable(task));
                busy_slots += usize::from(slot.live().any(is_starting));
            }
        }
        // Slots without a running task come first.
        due.sort_unstable();
        let free_parallelism = self.held.parallelism().saturating_sub(busy_slots);
        let has_turn = |key: &SlotKey| {
            let running = slots[key].live().find(|task| self.held.runs(task));
            running.is_none_or(|old| turns::take(self.deployed, old, None, plan).is_ok())
        };
        due.into_iter().map(|(_, key)| key).filter(has_turn).take(free_parallelism).collect()
    }
}
