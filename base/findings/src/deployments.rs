//! Deployments that have failed.

use std::time::Duration;

use proto::convert::ServiceView;
use types::finding::{Check, Finding};
use types::update::{UpdateCause, UpdateStatus};
use types::{Service, Task, Timestamp};

use crate::tasks::{remedy, update_failure, update_message};

/// A team can decide to stay with the earlier version, and then has nothing to deploy.
const ROLLBACK_SHOWN_FOR: Duration = Duration::from_hours(7 * 24);

/// The service works, but not with the version that was deployed last.
pub(crate) fn rolled_back(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Finding> {
    let is_recent = now.since(service.deployment.as_ref()?.created_at) < ROLLBACK_SHOWN_FOR;
    automatic_rollback(service, tasks)
        .filter(|_| is_recent && !service.is_meant_to_rest() && !service.is_paused())
}

pub(crate) fn automatic_rollback(service: &Service, tasks: &[Task]) -> Option<Finding> {
    service.deployment.as_ref().filter(|deployment| deployment.is_automatic)?;
    let summary = "its last deployment has failed, and was rolled back";
    // Scaling removes the status of an update that has ended, and old tasks leave the history.
    let status = service.update_status.as_ref();
    let cause = status.and_then(|status| status.cause);
    let problem = match (status.and_then(|status| update_failure(status, tasks)), status, cause) {
        (Some(failure), ..) => format!("{summary}: {failure}"),
        (None, Some(status), Some(_)) => format!("{summary}: {}", status.message),
        (None, ..) => summary.to_owned(),
    };
    let first_step = match tasks.iter().find(|task| cause == Some(UpdateCause::TaskFailed(task.id)))
    {
        Some(task) => remedy(service, task),
        None => format!("see `swarmctl service history {}`", service.spec.name),
    };
    let remedy = format!("{first_step}; the next change of the service ends this warning");
    Some(Finding::warning(Check::Deployment, problem, remedy))
}

/// The reason why an update is paused.
pub(crate) fn cause(status: &UpdateStatus, tasks: &[Task], views: &[ServiceView]) -> String {
    let has_failed =
        |view: &&ServiceView| status.cause == Some(UpdateCause::DependencyFailed(view.service.id));
    match views.iter().find(has_failed) {
        Some(view) => format!("the deployment of {} has failed", view.service.spec.name),
        None => update_message(status, tasks),
    }
}

#[cfg(test)]
mod tests {
    use types::deployment::Deployment;
    use types::task::TaskCause;
    use types::update::UpdateState;
    use types::{TaskState, testing};

    use super::*;

    #[test]
    fn automatic_rollback_names_its_cause_and_lasts_for_a_week() {
        let mut task = testing::task(1);
        task.status.state = TaskState::Failed;
        task.status.cause = Some(TaskCause::Exited(3));
        task.status.err = TaskCause::Exited(3).error("");
        let mut web = testing::service(1);
        let cause = Some(UpdateCause::TaskFailed(task.id));
        let status = UpdateStatus::default().with_state(UpdateState::RollbackCompleted, cause);
        web.update_status = Some(status);
        web.deployment =
            Some(Deployment { number: 3, is_automatic: true, ..Deployment::default() });
        let tasks = [task];
        let start = Timestamp::default();

        let finding = rolled_back(&web, &tasks, start).unwrap();
        assert!(finding.problem.ends_with("rolled back: web.1 exited with code 3"), "{finding:?}");
        assert!(!finding.is_error && finding.remedy.contains("service logs"));
        let news = crate::services::release(&web, &tasks, &[]).unwrap();
        assert_eq!(news.check.as_str(), "deployment 3 is an automatic rollback");
        assert_eq!([news.problem, news.remedy], [finding.problem, finding.remedy]);
        assert_eq!(rolled_back(&web, &tasks, start.plus(ROLLBACK_SHOWN_FOR)), None);
        web.deployment = Some(Deployment { number: 4, ..Deployment::default() });
        assert_eq!(rolled_back(&web, &tasks, start), None);
    }
}
