//! Dependencies between services: what a task has to wait for before it starts. A *trial* is a
//! canary or blue-green deployment. Tasks of global services have slot 0, and their node identifies
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::dependency::{Dependency, DependencyCondition};
use types::deployment::{Outcome, Stage, Working};
use types::node::NodeState;
use types::service::{JobIteration, ServiceMode};
use types::stack::STACK_LABEL;
use types::task::RestartCondition;
use types::update::UpdateState;
use types::{NodeId, Service, Task, TaskState};

use crate::State;
use crate::sequence::is_halted;

/// Number of failures after which a migration with unlimited attempts fails its deployment.
pub const MIGRATION_FAILURES_MAX: usize = 5;

impl State {
    /// The reason why a prepared task (READY, without an error) waits for another service, if any.
    pub fn awaited_dependency(&self, task: &Task) -> Option<String> {
        let service = self.service(task.service_id)?;
        let is_prepared = task.status.state == TaskState::Ready && task.status.err.is_empty();
        if !is_prepared
            || task.desired_state != TaskState::Ready
            || service.spec.depends_on.is_empty()
        {
            return None;
        }
        let same_slot = self
            .tasks_in_slot(service.id, task.slot)
            .map(|other| &**other)
            .filter(|other| position(other) == position(task));
        let is_first = is_first_start(same_slot, task.job_iteration);
        if is_first { self.unmet_dependency(service) } else { None }
    }

    /// The reason why updates and first starts of the service have to wait, such as `waiting for db
    /// to be healthy`. The orchestrator relies on the prefix "waiting for " to replace the reason
    /// in the status of an update. Removed services and those without replicas are not awaited.
    pub fn unmet_dependency(&self, service: &Service) -> Option<String> {
        let is_rolling_back = matches!(
            service.update_state(),
            Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused)
        );
        if self.awaits_masking(service) {
            return Some("waiting until the copied data is masked".to_owned());
        } else if service.spec.depends_on.is_empty() {
            return None;
        } else if is_rolling_back {
            let awaited = self.rollback_before(service)?;
            return Some(format!("waiting for the rollback of {}", awaited.spec.name));
        }
        let working = service.rollout().working;
        if service.stage().is_held() && working != Working::Spec {
            return self.obstacle(service).map(|obstacle| obstacle.to_string());
        }
        // The run of a migration in a sequence only concerns the versions in that sequence, and no
        // run concerns a version that works.
        self.unmet_condition(service, |dependency, needed| {
            if self.is_returned_peer(service, needed) {
                return false;
            }
            let is_in_sequence = needed.is_migration() && needed.rollout().queued_at.is_set();
            dependency.condition != DependencyCondition::Completed
                || match working {
                    Working::Neither => true,
                    Working::Previous => !is_in_sequence,
                    Working::Spec => !is_in_sequence && dependency.restart,
                }
        })
    }

    /// Whether both services are members of a set whose data has returned. As after a power cut, none
    /// of them may become healthy without the others.
    fn is_returned_peer(&self, service: &Service, other: &Service) -> bool {
        let stack = service.spec.labels.get(STACK_LABEL).and_then(|name| self.stack_by_name(name));
        stack.and_then(|stack| stack.deployment.as_ref()).is_some_and(|last| last.data.is_some())
            && self.set_of(service).iter().any(|member| member.id == other.id)
    }

    /// A direct or indirect dependency that still returns in the same rollback. One that has failed
    /// is not awaited, so that it cannot keep a bad version of this service running.
    fn rollback_before<'s>(&'s self, service: &'s Service) -> Option<&'s Service> {
        let moment = service.present_deployment().moment();
        let mut to_visit = Vec::from_iter(&service.spec.depends_on);
        let mut seen = BTreeSet::from([service.id]);
        while let Some(dependency) = to_visit.pop() {
            let found = self.service_by_name(&dependency.service);
            let Some(needed) = found.filter(|needed| seen.insert(needed.id)) else { continue };
            let deployment = needed.present_deployment();
            if needed.update_state() == Some(UpdateState::RollbackStarted)
                && deployment.moment() == moment
                && (!deployment.is_automatic || needed.spec.task.rules().returns_together())
                && !needed.is_turned_off
                && !self.has_missed(needed, DependencyCondition::Healthy)
            {
                return Some(needed);
            }
            to_visit.extend(&needed.spec.depends_on);
        }
        None
    }

    /// The first of the selected dependencies whose tasks do not meet its condition.
    pub(crate) fn unmet_condition(
        &self,
        service: &Service,
        applies: impl Fn(&Dependency, &Service) -> bool,
    ) -> Option<String> {
        service.spec.depends_on.iter().find_map(|dependency| {
            let needed = self.service_by_name(&dependency.service)?;
            if needed.stage() == Stage::Skipped
                || !applies(dependency, needed)
                || (!dependency.required && self.has_missed(needed, dependency.condition))
            {
                return None;
            }
            let name = &needed.spec.name;
            // With `restart`, an update of the dependency replaces the tasks of this service too. A
            // trial is not awaited: it can last for days, and the stable tasks serve meanwhile.
            if dependency.restart
                && self.is_being_updated(needed)
                && self.trial_before(needed).is_none()
            {
                return Some(format!("waiting for the update of {name}"));
            }
            let (is_met, goal) = match dependency.condition {
                DependencyCondition::Started => (self.is_up(needed, has_started), "to start"),
                DependencyCondition::Healthy => {
                    (self.is_up(needed, Task::is_healthy), "to be healthy")
                }
                DependencyCondition::Completed => (self.has_completed(needed), "to complete"),
            };
            (!is_met).then(|| format!("waiting for {name} {goal}"))
        })
    }

    /// Whether the present version of a service has failed to meet a condition. As in Docker Compose,
    /// that ends the wait for an optional dependency, although later attempts may succeed.
    pub(crate) fn has_missed(&self, service: &Service, condition: DependencyCondition) -> bool {
        let tasks = || {
            let all = self.tasks_of_service(service.id);
            all.filter(|task| is_of_present_run(service, task))
        };
        let lacks_node = tasks().any(|task| {
            task.is_runnable()
                && task.status.state == TaskState::Pending
                && !task.status.err.is_empty()
        });
        let has_failed = if condition == DependencyCondition::Completed {
            self.has_failed_run(service) || self.keeps_failing(service)
        } else {
            let ends = [TaskState::Complete, TaskState::Failed, TaskState::Rejected];
            // The result outlasts the failed tasks, which a short history does not keep.
            service.rollout().outcome == Outcome::Failed
                || tasks()
                    .any(|task| ends.contains(&task.status.state) || task.status.is_unhealthy())
        };
        lacks_node || has_failed || is_halted(service)
    }

    /// The service whose open trial must end before the rolling update of `service`: that service
    /// itself, or a direct or indirect dependency with the option `restart`.
    pub fn trial_before<'s>(&'s self, service: &'s Service) -> Option<&'s Service> {
        let mut to_visit = vec![service];
        let mut seen = BTreeSet::new();
        while let Some(visited) = to_visit.pop() {
            if visited.open_trial().is_some() {
                return Some(visited);
            }
            let followed = visited
                .spec
                .depends_on
                .iter()
                .filter(|dependency| dependency.restart)
                .filter_map(|dependency| Some(&**self.service_by_name(&dependency.service)?));
            to_visit.extend(followed.filter(|needed| seen.insert(needed.id)));
        }
        None
    }

    /// Whether a task of the service is up or has done its work, or there are no tasks to wait for.
    fn is_up(&self, service: &Service, is_task_up: fn(&Task) -> bool) -> bool {
        // The state of tasks on nodes that are down is unknown.
        let is_known = |task: &Task| {
            let node = task.node_id.and_then(|id| self.node(id));
            node.is_some_and(|node| node.status.state != NodeState::Down)
        };
        let mut tasks = self.tasks_of_service(service.id);
        service.is_meant_to_rest()
            || tasks.any(|task| task.is_runnable() && is_task_up(task) && is_known(task))
            || self.finished_slots(service) > 0
            || (service.is_migration() && self.has_completed(service))
    }

    /// The number of slots that have done their work, although the service is no job. Under
    /// Compose's rules, a migration is an ordinary service that is not restarted after a success.
    pub fn finished_slots(&self, service: &Service) -> u64 {
        if service.stage() == Stage::Skipped && !service.spec.mode.is_job() {
            return service.spec.mode.replicas().unwrap_or(0);
        }
        let task = &service.spec.task;
        if !task.rules().completes_without_job()
            || task.restart_policy.condition == RestartCondition::Any
            || service.spec.mode.is_job()
        {
            return 0;
        }
        count_completed(service, &self.last_tasks(service))
    }

    /// The last task of each slot; for a job, in its current run.
    fn last_tasks(&self, service: &Service) -> Vec<&Arc<Task>> {
        let mut slots: BTreeMap<_, &Arc<Task>> = BTreeMap::new();
        let run = service.job_iteration();
        let is_of_run =
            |task: &Task| task.job_iteration == run && task.desired_state < TaskState::Remove;
        for task in self.tasks_of_service(service.id).filter(|task| is_of_run(task)) {
            let last = slots.entry(position(task)).or_insert(task);
            if (task.meta.creation(), task.is_runnable())
                >= (last.meta.creation(), last.is_runnable())
            {
                *last = task;
            }
        }
        slots.into_values().collect()
    }

    /// Whether the last task of each slot has completed.
    pub fn has_completed(&self, service: &Service) -> bool {
        let slots = self.last_tasks(service);
        let required_count = match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::ReplicatedJob { total_completions, .. } => total_completions,
            // A global service without any task has not completed.
            ServiceMode::Global {} | ServiceMode::GlobalJob {} => slots.len().max(1) as u64,
        };
        count_completed(service, &slots) >= required_count
    }

    /// Whether a task of its present run has failed, and was not replaced. The orchestrator creates
    /// a replacement in the transaction in which it gives up the failed task.
    pub fn has_failed_run(&self, service: &Service) -> bool {
        service.stage() != Stage::Skipped
            && self.last_tasks(service).iter().any(|task| {
                matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
                    && !task.is_runnable()
                    && is_of_present_run(service, task)
            })
    }

    /// Whether a migration with unlimited attempts has failed too often in its present run.
    pub fn keeps_failing(&self, service: &Service) -> bool {
        let has_failed_too_often = |last: &&Arc<Task>| {
            let failures = self.tasks_in_slot(service.id, last.slot).filter(|task| {
                position(task) == position(last)
                    && task.job_iteration == last.job_iteration
                    && task.spec_version == last.spec_version
                    && matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
            });
            last.status.state != TaskState::Complete
                && is_of_present_run(service, last)
                && failures.count() >= MIGRATION_FAILURES_MAX
        };
        service.is_migration()
            && service.stage() == Stage::Free
            && service.spec.task.restart_policy.max_attempts == 0
            && self.last_tasks(service).iter().any(has_failed_too_often)
    }

    /// The tasks of a migration that are at work. Other services have none.
    pub fn migrating_tasks(&self, service: &Service) -> Vec<&Task> {
        if !service.is_migration() {
            return vec![];
        }
        let is_at_work = |task: &&Task| {
            task.is_runnable()
                && matches!(task.status.state, TaskState::Starting | TaskState::Running)
        };
        self.tasks_of_service(service.id).map(|task| &**task).filter(is_at_work).collect()
    }

    /// Whether a migration is still at work for an earlier deployment.
    pub fn has_earlier_run(&self, service: &Service) -> bool {
        self.migrating_tasks(service).iter().any(|task| !is_of_present_run(service, task))
    }

    /// Whether tasks with an earlier spec remain, and the update continues.
    pub(crate) fn is_being_updated(&self, service: &Service) -> bool {
        let status = service.update_status.as_ref().map(|status| status.state);
        let is_paused = matches!(status, Some(UpdateState::Paused | UpdateState::RollbackPaused));
        let mut tasks = self.tasks_of_service(service.id);
        !is_paused && tasks.any(|task| task.is_runnable() && !is_current(service, task))
    }
}

/// Whether no task of a slot was started yet, in this run if it belongs to a job. Only a first
/// start waits for other services. If restarts waited too, the outage of one service would spread.
///
/// A canceled task does not show whether its container was started or only prepared. So tasks that
/// are canceled while they wait get the desired state REMOVE, and do not count here. The cleanup of
/// old tasks keeps the last one that had a container, as evidence of the start.
pub fn is_first_start<'t>(
    tasks: impl IntoIterator<Item = &'t Task>,
    run: Option<JobIteration>,
) -> bool {
    let was_started = |task: &Task| match task.desired_state {
        TaskState::Ready | TaskState::Remove => false,
        _ => task.is_runnable() || task.status.container_status.is_some(),
    };
    !tasks.into_iter().any(|task| task.job_iteration == run && was_started(task))
}

/// The spec of a job can change without a new run, as with a new version of a secret.
fn is_of_present_run(service: &Service, task: &Task) -> bool {
    match service.job_iteration() {
        Some(run) => task.job_iteration == Some(run),
        None => is_current(service, task),
    }
}

fn count_completed(service: &Service, tasks: &[&Arc<Task>]) -> u64 {
    let completed = tasks.iter().filter(|task| task.status.state == TaskState::Complete);
    completed.filter(|task| is_of_present_run(service, task)).count() as u64
}

/// The slot of a task, and its node if it belongs to a global service.
fn position(task: &Task) -> (u64, Option<NodeId>) {
    (task.slot, if task.slot == 0 { task.node_id } else { None })
}

/// Whether the task has the spec of its service, or one that differs only in the placement.
fn is_current(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version
        || Arc::ptr_eq(&task.spec, &service.spec.task)
        || task.spec.is_same_work(&service.spec.task)
}

/// True if the container runs, even if its health check did not succeed yet.
fn has_started(task: &Task) -> bool {
    let container = task.status.container_status.as_ref();
    let has_process = container.is_some_and(|container| container.pid != 0);
    task.status.state == TaskState::Running
        || (task.status.state == TaskState::Starting && has_process)
}

#[cfg(test)]
mod tests;
