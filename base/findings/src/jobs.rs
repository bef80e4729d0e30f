//! Jobs whose runs fail, cannot start, or do not end.

use std::time::Duration;

use proto::control::JobView;
use syntax::human;
use types::deployment::Outcome;
use types::finding::{Check, Finding};
use types::stack::STACK_LABEL;
use types::{Service, Task, TaskState, Timestamp};

use crate::tasks::{failure, remedy};

/// By default, a run is repeated without a limit, so it never counts as failed.
const ATTEMPTS_MIN: usize = 3;
/// The time in which a run can still overcome a short problem, such as a restart of its database.
const PATIENCE: Duration = Duration::from_mins(1);

pub(crate) fn finding(
    service: &Service,
    job: &JobView,
    tasks: &[Task],
    now: Timestamp,
) -> Option<Finding> {
    // The user of a one-off job has already seen its result.
    let status = service.job_status.filter(|_| !service.spec.task.is_one_off())?;
    let name = &service.spec.name;
    let is_scheduled = service.spec.schedule.is_some();
    let of_run = || tasks.iter().filter(|task| task.job_iteration == service.job_iteration());
    let has_failed =
        |task: &&Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    let last_failed = of_run().filter(has_failed).max_by_key(|task| task.meta.creation());
    let explained = |check, summary: &str, then: &str| match last_failed {
        Some(task) => Finding::error(
            check,
            format!("{summary}: {} {}", task.name(), failure(task)),
            format!("{}{then}", remedy(service, task)),
        ),
        None => Finding::error(check, summary, format!("see `swarmctl service ps {name}`{then}")),
    };
    if is_scheduled && job.has_failed {
        let then = format!(", and then run `swarmctl job run {name}`");
        return Some(explained(Check::Job, "the last run has failed", &then));
    }
    let is_in_stack = service.spec.labels.contains_key(STACK_LABEL);
    let has_given_up =
        job.has_failed || (job.active_runs > 0 && service.rollout().outcome == Outcome::Failed);
    if !is_scheduled && is_in_stack && has_given_up && !service.stage().is_held() {
        let then = ", and then deploy the stack again";
        return Some(explained(
            Check::Deployment,
            "its run in the last deployment has failed",
            then,
        ));
    }
    let is_young = now.since(status.last_execution) < PATIENCE && job.overdue_since.is_none();
    if job.active_runs == 0 || is_young {
        return None;
    }
    // A job with many slots can have a few failures that later attempts have made up for.
    let is_retried = |task: &Task| {
        let slot = || of_run().filter(|other| other.name() == task.name());
        slot().filter(has_failed).count() >= ATTEMPTS_MIN
            && !slot().any(|other| other.status.state == TaskState::Complete)
    };
    if last_failed.is_some_and(is_retried) {
        return Some(explained(Check::Job, "its run keeps failing", ""));
    }
    let is_stuck = |task: &&Task| {
        task.is_runnable()
            && task.status.state < TaskState::Running
            && !task.status.err.is_empty()
            && now.since(task.meta.created_at) >= PATIENCE
    };
    if let Some(task) = of_run().find(is_stuck).filter(|_| is_scheduled) {
        let problem = format!("its run cannot start: {}: {}", task.name(), task.status.err);
        return Some(Finding::error(Check::Job, problem, remedy(service, task)));
    }
    let start = human::ago(now, Timestamp(job.overdue_since?)).to_lowercase();
    let summary = format!(
        "it is overdue: no run has completed since one started {start}, although it was due twice more"
    );
    let then = format!("; `swarmctl service update --force {name}` replaces a run that hangs");
    Some(explained(Check::Job, &summary, &then))
}

#[cfg(test)]
mod tests {
    use types::service::ServiceMode;
    use types::task::TaskCause;
    use types::{Schedule, ServiceId, ServiceSpec, TaskId};

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Origin {
        Schedule,
        Stack,
        User,
    }

    fn job(origin: Origin) -> Service {
        let mut spec = ServiceSpec {
            name: "job".to_owned(),
            mode: ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
            schedule: (origin == Origin::Schedule).then(Schedule::default),
            ..ServiceSpec::default()
        };
        if origin == Origin::Stack {
            spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        }
        Service::new(ServiceId::from_number(1), spec)
    }

    fn attempt(service: &Service, state: TaskState) -> Task {
        let mut task = Task::new(TaskId::from_number(1), service, 1);
        task.status.state = state;
        if state == TaskState::Failed {
            task.status.cause = Some(TaskCause::Exited(2));
            task.status.err = TaskCause::Exited(2).error("");
        } else if state == TaskState::Pending {
            task.status.err = "no suitable node".to_owned();
        }
        task
    }

    #[test]
    fn runs_that_fail_wait_or_hang_are_errors() {
        use Origin::{Schedule, Stack, User};
        use TaskState::{Complete, Failed, Pending, Running};
        let failed = JobView { has_failed: true, ..JobView::default() };
        let active = JobView { active_runs: 1, ..JobView::default() };
        let overdue = JobView { overdue_since: Some(1), ..active };
        let retried = [Failed, Failed, Failed, Running];
        for (origin, view, states, age, expected) in [
            (
                Schedule,
                failed,
                &[Failed][..],
                1,
                "the last run has failed: job.1 exited with code 2",
            ),
            (
                Stack,
                failed,
                &[Failed],
                1,
                "its run in the last deployment has failed: job.1 exited",
            ),
            // The user who has started it has seen the result.
            (User, failed, &[Failed], 60, ""),
            (Schedule, active, &retried, 59, ""),
            (Schedule, active, &retried, 60, "its run keeps failing: job.1 exited with code 2"),
            (User, active, &retried, 60, "its run keeps failing"),
            (Schedule, active, &[Failed, Failed, Running], 60, ""),
            (Schedule, active, &[Failed, Failed, Failed, Complete], 60, ""),
            (Schedule, active, &[Pending], 60, "its run cannot start: job.1: no suitable node"),
            (Schedule, active, &[Running], 600, ""),
            (Schedule, overdue, &[Running], 600, "it is overdue: no run has completed since one"),
        ] {
            let service = job(origin);
            let tasks = states.iter().map(|state| attempt(&service, *state));
            let found = finding(&service, &view, &Vec::from_iter(tasks), Timestamp::from_secs(age));
            let problem = found.map(|found| found.problem).unwrap_or_default();
            assert!(problem.starts_with(expected), "{problem}");
            assert_eq!(problem.is_empty(), expected.is_empty(), "{origin:?} {states:?}: {problem}");
        }
    }
}
