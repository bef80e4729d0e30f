//! Rewrites messages that were stored in an old format, so that their conversion knows only one.
//!
//! A pass at the start of the daemon could not do this, because old objects also arrive later: in
//! the log, in the leader's snapshot, and in a backup. Current messages stay as they are.

use proto::objects;
use proto::store::object::Object;
use types::backup::DAY;
use types::image::ImageName;
use types::task::TaskCause;
use types::{TaskId, TaskState, Text, Timestamp};

pub(super) fn object(object: &mut Object) {
    match object {
        Object::Service(service) => {
            single_login(service);
            if let Some(status) = &mut service.update_status {
                status.cause = status.cause.take().or_else(|| update_cause(&status.message));
            }
        }
        Object::Task(task) => task.status.iter_mut().for_each(task_status),
        Object::Cluster(cluster) => {
            let records = cluster.backups.iter_mut().flat_map(|backups| &mut backups.records);
            records.filter_map(|record| record.result.as_mut()).for_each(last_check);
        }
        Object::Node(_)
        | Object::Secret(_)
        | Object::Config(_)
        | Object::Network(_)
        | Object::Certificate(_)
        | Object::Stack(_) => {}
    }
}

/// A failure that was stored without its cause only has it at the start of the error.
pub(super) fn task_status(status: &mut objects::TaskStatus) {
    if status.cause.is_none() && status.state == u32::from(TaskState::Failed.number()) {
        status.cause = TaskCause::of_error(&status.err).map(Into::into);
    }
}

/// The cause in the message of an update. A message can end with the output of an application, but
/// never begins with it, so every pattern is anchored at the start.
fn update_cause(message: &str) -> Option<objects::update_status::Cause> {
    use objects::update_status::Cause;
    let headline = message.split(';').next()?;
    let cause = ["update paused", "update rolled back", "rollback paused", "rollback completed"]
        .into_iter()
        .find_map(|event| headline.strip_prefix(event))?;
    let task_id = |text: &str| text.parse::<TaskId>().ok().map(|id| id.to_string());
    if let Some(task) = cause.strip_prefix(" due to failure or early termination of task ") {
        return task_id(task).map(Cause::FailedTaskId);
    }
    if let Some(rest) = cause.strip_prefix(", because task ") {
        return task_id(rest.split(' ').next()?).map(Cause::AbandonedTaskId);
    }
    let (candidate, rest) = cause.strip_prefix(" due to errors in ")?.split_once("% of ")?;
    let (requests, stable) =
        rest.strip_suffix("%)")?.split_once(" requests to new tasks (stable: ")?;
    // The percentages have one decimal.
    let permille = |percent: &str| percent.replace('.', "").parse().ok();
    Some(Cause::Errors(objects::ErrorRates {
        requests: requests.parse().ok()?,
        candidate_permille: permille(candidate)?,
        stable_permille: permille(stable)?,
    }))
}

/// A service that was stored before `logins` has one login without its registry. That login was
/// sent to the registry of the image, so it belongs to that one.
fn single_login(service: &mut objects::Service) {
    let login = std::mem::take(&mut service.registry_auth);
    if login.is_empty() || !service.logins.is_empty() {
        return;
    }
    let registry = service.spec.iter().chain(&service.previous_spec).find_map(|spec| {
        let container = spec.task.as_ref()?.container.as_ref()?;
        let image = Text::<ImageName>::from(container.image.as_str());
        Some(image.reference()?.domain().to_owned())
    });
    service.logins.extend(registry.map(|registry| (registry, login)));
}

/// A result that was stored before `health` has the time of the last daily care in `pruned_at`.
fn last_check(result: &mut objects::BackupResult) {
    let pruned_at = Timestamp(std::mem::take(&mut result.pruned_at));
    if pruned_at.is_set() {
        let health = result.health.get_or_insert_default();
        if health.checked_at == 0 {
            health.checked_at = pruned_at.0;
            health.care_due_at = pruned_at.plus(DAY).0;
        }
    }
}

#[cfg(test)]
mod tests;
