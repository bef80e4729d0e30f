//! A service with its spec, nodes and tasks at a certain time.

use store::{Action, State};
use types::deployment::{Stage, Working};
use types::node::{Availability, NodeState};
use types::update::{UpdateConfig, UpdateOrder, UpdateState};
use types::{Node, Service, Task, TaskState, Timestamp};

use crate::restart;
use crate::revision::SpecComparison;
use crate::service_plan::{TaskTemplate, set_desired};
use crate::slot::{Slot, has_ended, has_ended_badly, has_ended_on_its_own};

/// Everything that is needed to evaluate the tasks of a service. The service can be a copy with
/// another spec, such as the old version during a trial (a canary or blue-green deployment).
pub(crate) struct ServiceContext<'s> {
    pub(crate) state: &'s State,
    pub(crate) service: &'s Service,
    pub(crate) comparison: SpecComparison,
    /// Which spec is known to work: the current one (`Spec`), the `Previous` one, or `Neither`.
    pub(crate) working: Working,
    pub(crate) now: Timestamp,
    /// The reason why updates and first starts wait for another service.
    pub(crate) unmet_dependency: Option<String>,
}

/// State of a slot, as in Swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotState {
    /// It contains a live task, which is one that is meant to run.
    Live,
    /// Its last task ended on its own, and the restart policy does not allow a replacement. The
    /// slot counts as filled.
    Dead,
    /// It needs a new task.
    Vacant,
}

impl<'s> ServiceContext<'s> {
    pub(crate) fn new(
        state: &'s State,
        service: &'s Service,
        tasks: &[&'s Task],
        now: Timestamp,
    ) -> Self {
        Self {
            state,
            service,
            comparison: SpecComparison::new(service, tasks.iter().copied()),
            working: service.rollout().working,
            now,
            unmet_dependency: state.unmet_dependency(service),
        }
    }

    pub(crate) fn is_spec_proven(&self) -> bool {
        self.working == Working::Spec
    }

    /// The current spec for new tasks.
    pub(crate) fn task_template(&self) -> TaskTemplate {
        TaskTemplate::of_service(self.service).among_stack(self.state, self.service)
    }

    /// The spec for the replacement of a task. An outdated task keeps its own spec, because only
    /// the update may use the new one. But if its version has failed, as a paused deployment or its
    /// own failure shows, it gets the version that works.
    pub(crate) fn replacement_template(&self, task: &Task) -> TaskTemplate {
        let returns_to_working_spec = self.is_spec_proven()
            && (self.service.is_paused() || has_ended_badly(task))
            && self.is_other_version(task);
        if self.is_outdated(task) && !returns_to_working_spec {
            TaskTemplate::of_task(task)
        } else {
            self.task_template()
        }
    }

    pub(crate) fn node_of(&self, task: &Task) -> Option<&'s Node> {
        self.state.node(task.node_id?).map(|node| &**node)
    }

    /// True if the task is outdated: the spec of the service requires its replacement.
    pub(crate) fn is_outdated(&self, task: &Task) -> bool {
        self.comparison.is_outdated(task, || self.node_of(task))
    }

    /// True if the task is outdated because of a real change of the spec. It is false if the task
    /// only predates a forced restart or a new version of a secret, or lacks the ingress network.
    pub(crate) fn is_other_version(&self, task: &Task) -> bool {
        self.is_outdated(task)
            && !task.spec.is_only_behind(&self.service.spec.task)
            && !self.comparison.only_lacks_ingress(task)
    }

    /// True if the task runs, and can continue to do so.
    pub(crate) fn runs(&self, task: &Task) -> bool {
        task.status.state == TaskState::Running && self.can_continue(task)
    }

    /// True if the task's node is drained, down or removed, or lost its daemon before the task
    /// started.
    pub(crate) fn has_lost_node(&self, task: &Task) -> bool {
        let Some(node) = self.node_of(task) else { return task.node_id.is_some() };
        let cannot_start =
            task.status.state < TaskState::Starting && node.status.state == NodeState::Disconnected;
        cannot_start || !(can_keep_tasks(node) || self.outlasts_drain(task))
    }

    /// True if the task stays on its drained node until a migration or its dependents have ended.
    /// With start-first, it outlasts them anyway.
    pub(crate) fn outlasts_drain(&self, task: &Task) -> bool {
        let stops_first = self.service.spec.update_config.order == UpdateOrder::StopFirst;
        self.node_of(task).is_some_and(is_drained)
            && (scheduler::awaits_migration(self.state, task)
                || (stops_first && scheduler::awaits_dependents(self.state, task)))
    }

    /// True if the volumes of the task leave its node, but its dependents have not ended yet.
    pub(crate) fn outlasts_eviction(&self, task: &Task) -> bool {
        volumes::is_evicted(self.state, task) && scheduler::awaits_dependents(self.state, task)
    }

    /// True if nothing forces the task to be replaced, apart from an update.
    pub(crate) fn can_continue(&self, task: &Task) -> bool {
        !has_ended(task)
            && !self.has_lost_node(task)
            && (!volumes::is_evicted(self.state, task) || self.outlasts_eviction(task))
            && !is_misplaced(task)
    }

    /// True if the task still serves on a drained node until its replacement runs. That needs the
    /// order start-first, which permits two tasks at a time, and volumes that stay on the node.
    pub(crate) fn is_draining(&self, task: &Task) -> bool {
        self.service.spec.update_config.order == UpdateOrder::StartFirst
            && task.status.state == TaskState::Running
            && self.node_of(task).is_some_and(is_drained)
            && !self.outlasts_drain(task)
            && !volumes::is_evicted(self.state, task)
    }

    /// True if the node of a canceled task is about to stop it, so that its replacement must wait.
    pub(crate) fn is_stopping(&self, task: &Task) -> bool {
        // Without a daemon, nothing stops the task, however long its replacement waits.
        let can_stop =
            |node: &Node| !matches!(node.status.state, NodeState::Down | NodeState::Disconnected);
        !has_ended(task)
            && task.status.state >= TaskState::Assigned
            && self.node_of(task).is_some_and(can_stop)
    }

    /// Canceled tasks in this slot that may still be running.
    pub(crate) fn stopping<'t>(&self, slot: &Slot<'t>) -> impl Iterator<Item = &'t Task> {
        let tasks = slot.tasks.iter().copied();
        tasks.filter(move |task| !task.is_runnable() && self.is_stopping(task))
    }

    pub(crate) fn has_stopping(&self, slot: &Slot<'_>) -> bool {
        self.stopping(slot).next().is_some()
    }

    /// True if the next task of the slot has to wait for another service.
    pub(crate) fn awaits_dependency(&self, slot: &Slot<'_>) -> bool {
        self.unmet_dependency.is_some()
            && store::is_first_start(slot.tasks.iter().copied(), self.service.job_iteration())
    }

    /// The reason why a rolling update waits: an unmet dependency, or an open trial of this service
    /// or of a dependency with the option `restart`. A rollback does not wait for trials.
    pub(crate) fn update_obstacle(&self) -> Option<String> {
        let on_trial = self.state.trial_before(self.service).filter(|_| !self.is_rolling_back());
        let waiting = on_trial.map(|other| format!("waiting for the trial of {}", other.spec.name));
        self.unmet_dependency.clone().or(waiting)
    }

    /// Whether forced restarts and new secrets must wait: a dependency is unmet, or one with the
    /// option `restart` is in a trial or waits for one. A trial of this service is no obstacle.
    pub(crate) fn has_restart_obstacle(&self) -> bool {
        let dependencies = self.service.spec.depends_on.iter();
        let mut restart_dependencies = dependencies
            .filter(|dependency| dependency.restart)
            .filter_map(|dependency| self.state.service_by_name(&dependency.service));
        self.unmet_dependency.is_some()
            || self.service.stage() == Stage::Waiting
            || restart_dependencies.any(|other| self.state.trial_before(other).is_some())
    }

    /// Stops a task. A task that still waits for another service is removed instead. If it stayed
    /// in the history, its successor would no longer be the first start, and would not wait.
    pub(crate) fn cancel(&self, slot: &Slot<'_>, task: &Task) -> Action {
        if self.awaits_dependency(slot) && !has_ended_on_its_own(task) {
            set_desired(task, TaskState::Remove)
        } else {
            set_desired(task, TaskState::Shutdown)
        }
    }

    pub(crate) fn slot_state(&self, slot: &Slot<'_>) -> SlotState {
        if slot.live().next().is_some() {
            return SlotState::Live;
        }
        match slot.newest() {
            Some(task) if has_ended_on_its_own(task) && !restart::is_allowed(slot, task) => {
                SlotState::Dead
            }
            Some(_) | None => SlotState::Vacant,
        }
    }

    /// Settings of the current update or rollback.
    pub(crate) fn update_config(&self) -> &'s UpdateConfig {
        if self.is_rolling_back() {
            &self.service.spec.rollback_config
        } else {
            &self.service.spec.update_config
        }
    }

    /// Maximum number of slots that are replaced at the same time. The setting 0 means no limit.
    pub(crate) fn parallelism(&self) -> usize {
        match self.update_config().parallelism {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        }
    }

    pub(crate) fn is_rolling_back(&self) -> bool {
        self.service.update_status.as_ref().is_some_and(|status| {
            matches!(status.state, UpdateState::RollbackStarted | UpdateState::RollbackPaused)
        })
    }

    pub(crate) fn starts_new_first(&self) -> bool {
        self.update_config().order == UpdateOrder::StartFirst
    }

    /// Whether this old task runs until its successor does. A rollback can include a forced restart
    /// or a new secret that has never worked, so for these the order of updates also applies.
    pub(crate) fn awaits_successor(&self, old: &Task) -> bool {
        let spec = &self.service.spec;
        self.starts_new_first()
            || (spec.update_config.order == UpdateOrder::StartFirst
                && old.spec.is_only_behind(&spec.task))
    }
}

fn is_drained(node: &Node) -> bool {
    node.status.state != NodeState::Down && node.spec.availability == Availability::Drain
}

/// True if the node can keep its tasks: it is neither down nor drained.
pub(crate) fn can_keep_tasks(node: &Node) -> bool {
    node.status.state != NodeState::Down && node.spec.availability != Availability::Drain
}

/// True if the scheduler refuses the node for which a task was created, by the rebalancer or after
/// a reboot. Global tasks, which have slot 0, have no other node and wait.
pub(crate) fn is_misplaced(task: &Task) -> bool {
    let is_refused = task.status.state == TaskState::Pending && !task.status.err.is_empty();
    is_refused && task.slot != 0 && task.node_id.is_some()
}
