//! A service's plan while it is being built, the template for its new tasks, and keys of slots.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use store::{Action, State};
use types::deployment::{Outcome, Working};
use types::id::RandomSource;
use types::route::Route;
use types::service::ServiceMode;
use types::task::TaskCause;
use types::update::UpdateState;
use types::{
    Labels, NodeId, Service, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};

use crate::exposed::ignores_exposed_ports;
use crate::restart;
use crate::slot::has_ended_badly;

/// The planned actions, and the times at which to process the service again.
pub(crate) struct ServicePlan<'a> {
    random: &'a mut dyn RandomSource,
    /// Groups of actions that are applied atomically.
    pub(crate) groups: Vec<Vec<Action>>,
    /// The service to store, if its update status or spec changes.
    pub(crate) service: Option<Service>,
    /// Whether an update waits until a node could run its next task.
    pub(crate) awaits_node: bool,
    /// Whether a stop waits for a task of another service: a member of its set, or a migration.
    pub(crate) awaits_task: bool,
    /// The running tasks that updates replace in this plan, and in those that are stored with it.
    pub(crate) stopped: BTreeSet<TaskId>,
    /// Timers for processing the service again, even if nothing changes.
    pub(crate) timers: Vec<Timer>,
}

/// A timer for a slot, or for the complete service if `slot` is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) slot: Option<SlotKey>,
    pub(crate) at: Timestamp,
}

/// The spec and the other settings with which tasks are created.
#[derive(Clone, Debug)]
pub(crate) struct TaskTemplate {
    spec: Arc<TaskSpec>,
    spec_version: Version,
    /// The labels for placeholders such as `{{.Service.Labels.tier}}`; empty if none needs them.
    service_labels: Labels,
    routes: Vec<Route>,
    /// Time in which the task must listen on the ports of its routes; `None` skips the check.
    listen_timeout: Option<Duration>,
    start_period_min: Duration,
    /// The node of a task in a numbered slot; `None` lets the scheduler select it.
    node: Option<NodeId>,
    quick_failures: u32,
    /// Whether its deployment has not succeeded, so that each failure counts as a quick one.
    lacks_success: bool,
    ignores_exposed_ports: bool,
}

impl TaskTemplate {
    pub(crate) fn of_service(service: &Service) -> Self {
        let spec = &service.spec;
        let needs_labels = !spec.labels.is_empty() && spec.task.may_use_service_labels();
        let routes = spec.task_routes();
        // Only the tasks of a version that has not worked yet must prove that they listen. If no
        // version has worked, that is only checked in an update, and not for a new service.
        let is_unproven = match service.rollout().working {
            Working::Neither => service.is_changing(),
            Working::Previous => true,
            Working::Spec => false,
        };
        let has_completed = service
            .update_status
            .as_ref()
            .is_some_and(|status| status.state == UpdateState::Completed);
        Self {
            listen_timeout: (is_unproven && !routes.is_empty()).then(|| spec.listen_timeout()),
            // A faulty update must fail early, so that the version that works can return. If the
            // update continues regardless, stopping each slow task would keep the service down.
            start_period_min: match service.rollout().working {
                Working::Previous if !has_completed || service.may_return() => Duration::ZERO,
                _ => spec.task.rules().start_period_min(),
            },
            routes,
            spec: spec.task.clone(),
            spec_version: service.spec_version,
            node: None,
            quick_failures: 0,
            lacks_success: service.rollout().outcome != Outcome::Succeeded,
            ignores_exposed_ports: false,
            service_labels: if needs_labels { spec.labels.clone() } else { Labels::new() },
        }
    }

    /// The template that repeats an outdated task, which is not being deployed and needs no check.
    pub(crate) fn of_task(task: &Task) -> Self {
        Self {
            spec: task.spec.clone(),
            spec_version: task.spec_version,
            service_labels: task.service_labels.clone(),
            routes: task.routes.clone(),
            listen_timeout: None,
            start_period_min: task.spec.rules().start_period_min(),
            node: None,
            quick_failures: 0,
            lacks_success: false,
            ignores_exposed_ports: task.ignores_exposed_ports,
        }
    }

    /// The same template with what follows from earlier tasks, and the other services of its stack.
    pub(crate) fn among_stack(self, state: &State, service: &Service) -> Self {
        // Even a version that must fail early may start as slowly as its predecessors have.
        let tasks = state.tasks_of_service(service.id);
        let starts = tasks.filter_map(|task| task.status.container_status.as_ref());
        let period_max = self.spec.rules().start_period_min() / 2;
        let start_period_min = if self.start_period_min < period_max {
            let slowest = starts.map(|container| container.healthy_after).max();
            slowest.map_or(Duration::ZERO, |time| time.saturating_mul(2).min(period_max))
        } else {
            self.start_period_min
        };
        Self {
            ignores_exposed_ports: ignores_exposed_ports(state, service),
            start_period_min,
            ..self
        }
    }

    /// The same template for the restart of `ended`, whose quick failures it continues to count.
    pub(crate) fn after(mut self, ended: &Task) -> Self {
        if !self.spec.is_same_work(&ended.spec) {
            return self;
        }
        // The failure is known by now. A program that only starts slowly must not be stopped again.
        if ended.status.cause == Some(TaskCause::Unhealthy) {
            self.start_period_min = self.spec.rules().start_period_min();
        }
        if self.lacks_success && has_ended_badly(ended) {
            // A download or a health check that never passes can make each attempt take minutes.
            Self { quick_failures: ended.quick_failures.saturating_add(1), ..self }
        } else {
            Self { quick_failures: restart::quick_failures(ended), ..self }
        }
    }

    /// The same template for a task that must run on this node.
    pub(crate) fn on_node(self, node: NodeId) -> Self {
        Self { node: Some(node), ..self }
    }
}

/// Identifies a slot: by number in a replicated service, by node in a global one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SlotKey {
    Number(u64),
    Node(NodeId),
}

impl SlotKey {
    /// The upper bound for ranges: nodes sort after numbers.
    pub(crate) const MAX: Self = Self::Node(NodeId::MAX);

    /// The slot of a task. Tasks of global services have the slot number 0.
    pub(crate) fn of(task: &Task) -> Self {
        match (task.slot, task.node_id) {
            (0, Some(node)) => Self::Node(node),
            (number, _) => Self::Number(number),
        }
    }
}

impl<'a> ServicePlan<'a> {
    pub(crate) fn new(random: &'a mut dyn RandomSource) -> Self {
        Self {
            random,
            groups: vec![],
            service: None,
            awaits_node: false,
            awaits_task: false,
            stopped: BTreeSet::new(),
            timers: vec![],
        }
    }

    /// Adds a group of actions that belong together.
    pub(crate) fn add(&mut self, group: Vec<Action>) {
        if !group.is_empty() {
            self.groups.push(group);
        }
    }

    /// Processes the complete service again at `at`.
    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.timers.push(Timer { slot: None, at });
    }

    pub(crate) fn wake_slot(&mut self, key: SlotKey, at: Timestamp) {
        self.timers.push(Timer { slot: Some(key), at });
    }

    /// Returns the action that creates a task in this slot. The caller adds it to the plan.
    pub(crate) fn new_task(
        &mut self,
        service: &Service,
        key: SlotKey,
        template: TaskTemplate,
        desired_state: TaskState,
        now: Timestamp,
    ) -> Action {
        let (slot, node_id) = match key {
            SlotKey::Number(number) => (number, template.node),
            SlotKey::Node(node) => (0, Some(node)),
        };
        let is_single = service.spec.mode == ServiceMode::Replicated { replicas: 1 };
        let task = Task {
            node_id,
            has_service_names: is_single && template.spec.rules().has_own_names_in_hosts(),
            start_period_min: template.start_period_min,
            spec: template.spec,
            spec_version: template.spec_version,
            service_labels: template.service_labels,
            routes: template.routes,
            quick_failures: template.quick_failures,
            ignores_exposed_ports: template.ignores_exposed_ports,
            listen_timeout: template.listen_timeout,
            status: TaskStatus {
                state: TaskState::New,
                timestamp: now,
                message: "created".to_owned(),
                applied_at: now,
                ..TaskStatus::default()
            },
            desired_state,
            ..Task::new(TaskId::generate(self.random), service, slot)
        };
        Action::Create(task.into())
    }
}

/// Returns the action that sets the desired state of a task.
pub(crate) fn set_desired(task: &Task, desired: TaskState) -> Action {
    Action::TaskDesired { task: task.id, desired }
}

#[cfg(test)]
mod tests {
    use types::deployment::Rollout;
    use types::stack::Rules;
    use types::update::UpdateStatus;

    use super::*;

    const COMPOSE_START_PERIOD: Duration = Duration::from_mins(15);

    #[test]
    fn slow_failures_only_count_until_the_deployment_has_succeeded() {
        let mut service = types::testing::service(1);
        let mut ended = Task { quick_failures: 2, ..Task::new(TaskId::MIN, &service, 1) };
        ended.status.state = TaskState::Failed;
        ended.status.applied_at = Timestamp::from_secs(600);
        let count =
            |service: &Service| TaskTemplate::of_service(service).after(&ended).quick_failures;
        assert_eq!(count(&service), 3);
        service.rollout = Some(service.rollout().succeeded());
        assert_eq!(count(&service), 0);
    }

    #[test]
    fn tasks_of_compose_may_start_slowly_except_in_an_update() {
        for (rules, working, update, expected) in [
            (Rules::Compose, Working::Neither, None, COMPOSE_START_PERIOD),
            (Rules::Compose, Working::Spec, None, COMPOSE_START_PERIOD),
            (Rules::Compose, Working::Previous, Some(UpdateState::Updating), Duration::ZERO),
            (Rules::Compose, Working::Previous, Some(UpdateState::Completed), COMPOSE_START_PERIOD),
            (Rules::Docker, Working::Neither, None, Duration::ZERO),
        ] {
            let mut service = types::testing::service(1);
            Arc::make_mut(&mut service.spec.task).compose =
                (rules == Rules::Compose).then(Default::default);
            service.rollout = Some(Rollout { working, ..Rollout::default() });
            service.update_status =
                update.map(|state| UpdateStatus { state, ..UpdateStatus::default() });
            let template = TaskTemplate::of_service(&service);
            assert_eq!(template.start_period_min, expected, "{rules:?} {working:?} {update:?}");
        }
    }
}
