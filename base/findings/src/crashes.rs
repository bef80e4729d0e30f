//! Services whose tasks keep crashing, although they run most of the time. The history of their
//! tasks is the memory for this, so it is the same for every leader.

use std::time::Duration;

use syntax::human;
use types::finding::{Check, Finding};
use types::{Service, Task, TaskState, Timestamp};

use crate::tasks::{failure, remedy};

/// This many crashes within [`WINDOW`] are a finding.
pub(crate) const COUNT_MIN: u64 = 3;
const WINDOW: Duration = Duration::from_hours(1);
/// The finding ends after this many mean intervals without a crash. So a program that has only
/// failed while its database was restarting is soon forgiven, but one with a slow leak is not.
const QUIET_INTERVALS: u32 = 3;
const QUIET_TIME_MIN: Duration = Duration::from_mins(1);
/// The time after the last crash for which the finding is an error.
const ERROR_TIME: Duration = Duration::from_mins(5);

/// Whether a task with the present settings of its service has ended unexpectedly within the last
/// hour. A reboot is no crash, and jobs are judged by their runs. Neither do the crashes count that
/// a deployment has overcome, as while the database was starting.
#[must_use]
pub fn is_recent(service: &Service, task: &Task, now: Timestamp) -> bool {
    let has_crashed = || match task.status.state {
        TaskState::Failed => !task.was_lost(),
        // Some programs exit after each piece of work, but a server must not.
        TaskState::Complete => !service.spec.endpoint.ports.is_empty() || service.spec.has_routes(),
        _ => false,
    };
    let specs = [&service.spec, service.stable_spec()];
    service.job_status.is_none()
        && now.since(task.status.applied_at.unless_ahead(now)) < WINDOW
        && has_crashed()
        && task.status.applied_at > service.rollout().recovered_at.unless_ahead(now)
        && specs.iter().any(|spec| spec.task.is_same_work(&task.spec))
}

pub(crate) fn finding(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Finding> {
    let mut crashed: Vec<_> = tasks.iter().filter(|task| is_recent(service, task, now)).collect();
    crashed.sort_by_key(|task| task.status.applied_at);
    let count = u32::try_from(crashed.len()).ok().filter(|count| u64::from(*count) >= COUNT_MIN)?;
    let last = *crashed.last()?;
    let first_at = crashed.first()?.status.applied_at;
    let mean_interval = last.status.applied_at.since(first_at) / (count - 1);
    let quiet_time = now.since(last.status.applied_at);
    if quiet_time >= QUIET_TIME_MIN.max(mean_interval * QUIET_INTERVALS) {
        return None;
    }
    let ending = match last.status.state {
        TaskState::Complete => "exited with code 0".to_owned(),
        _ => failure(last),
    };
    let period = human::duration(now.since(first_at)).to_lowercase();
    let problem =
        format!("its tasks have crashed {count} times in {period}: {} {ending}", last.name());
    let warning = Finding::warning(Check::Tasks, problem, remedy(service, last));
    Some(Finding { is_error: quiet_time < ERROR_TIME, ..warning })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::task::{ContainerStatus, TaskCause};
    use types::testing;

    use super::*;

    fn crash(service: &Service, secs: u64, cause: TaskCause) -> Task {
        let mut task = Task::new(types::TaskId::from_number(secs.into()), service, 1);
        task.status.state = TaskState::Failed;
        task.status.cause = Some(cause);
        task.status.err = cause.error("");
        task.status.applied_at = Timestamp::from_secs(secs);
        task
    }

    #[test]
    fn crashes_before_the_success_of_a_deployment_are_no_finding() {
        let mut web = testing::service(1);
        let tasks = [100, 105, 110].map(|secs| crash(&web, secs, TaskCause::Exited(1)));
        let now = Timestamp::from_secs(121);
        assert!(finding(&web, &tasks, now).is_some());
        let recovered_at = Timestamp::from_secs(120);
        web.rollout =
            Some(types::deployment::Rollout { recovered_at, ..web.rollout().succeeded() });
        assert_eq!(finding(&web, &tasks, now), None);
    }

    #[test]
    fn three_crashes_in_an_hour_last_until_they_have_stopped() {
        let web = testing::service(1);
        let error = Some(true);
        let warning = Some(false);
        for (times, now, expected) in [
            (&[100, 200][..], 200, None),
            (&[100, 200, 300], 599, error),
            (&[100, 200, 300], 600, None),
            (&[100, 105, 110], 169, error),
            (&[100, 105, 110], 170, None),
            (&[100, 1100, 2100], 2399, error),
            (&[100, 1100, 2100], 2400, warning),
            (&[100, 1100, 2100], 3700, None),
        ] {
            let tasks = times.iter().map(|secs| crash(&web, *secs, TaskCause::Exited(1)));
            let found = finding(&web, &Vec::from_iter(tasks), Timestamp::from_secs(now));
            assert_eq!(found.map(|found| found.is_error), expected, "{times:?} {now}");
        }
    }

    #[test]
    fn reboots_earlier_versions_and_finished_work_are_no_crashes() {
        let mut web = testing::service(1);
        let now = Timestamp::from_secs(10);
        assert!(!is_recent(&web, &crash(&web, 1, TaskCause::Missing), now));
        let mut completed = crash(&web, 1, TaskCause::Other);
        completed.status.state = TaskState::Complete;
        assert!(!is_recent(&web, &completed, now));
        web.spec.set_routes(&["web.test".parse().unwrap()]);
        assert!(is_recent(&web, &completed, now));
        Arc::make_mut(&mut web.spec.task).force_update += 1;
        assert!(!is_recent(&web, &completed, now));
    }

    #[test]
    fn lack_of_memory_is_named_with_the_limit() {
        let mut web = testing::service(1);
        Arc::make_mut(&mut web.spec.task).resources.limits.memory_bytes = 16 << 20;
        let mut tasks = [100, 200, 300].map(|secs| crash(&web, secs, TaskCause::Exited(137)));
        tasks[2].status.container_status =
            Some(ContainerStatus { oom_killed: true, ..ContainerStatus::default() });
        let found = finding(&web, &tasks, Timestamp::from_secs(340)).unwrap();
        assert_eq!(
            found.problem,
            "its tasks have crashed 3 times in 4 minutes: web.1 exited with code 137; it has \
             reached its memory limit of 16MiB"
        );
        assert!(found.remedy.contains("--limit-memory"), "{found:?}");
    }
}
