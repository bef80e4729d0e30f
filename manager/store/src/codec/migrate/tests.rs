//! Messages in old formats, which the tests derive from current ones.

use std::sync::Arc;

use prost::Message as _;
use proto::store as wire;
use types::update::{ErrorRates, UpdateCause, UpdateState, UpdateStatus};
use types::{Service, TaskStatus, testing};

use super::*;
use crate::Action;
use crate::codec::action::{action_from_wire, action_to_wire};
use crate::codec::object_from_wire;

const TASK: &str = "0000000000000000000000002";

fn decode_status(mut message: objects::TaskStatus) -> TaskStatus {
    task_status(&mut message);
    message.try_into().unwrap()
}

fn decode_service(message: objects::Service) -> Service {
    let object = object_from_wire(wire::Object { object: Some(Object::Service(message.into())) });
    Service::clone(object.unwrap().as_service().unwrap())
}

#[test]
fn cause_of_a_task_is_restored_and_ignores_its_output() {
    let output = format!("exit code 1: No such container: {TASK}: the container was lost");
    for (cause, detail, heading) in [
        (TaskCause::Exited(1), "", "task: non-zero exit (1)"),
        (TaskCause::Exited(137), "out of memory", "task: non-zero exit (137): "),
        (TaskCause::Unhealthy, &output, "unhealthy container: "),
        (TaskCause::Lost, "no shim", "the container was lost: "),
        (TaskCause::Missing, TASK, "No such container: "),
    ] {
        let err = cause.error(detail);
        assert_eq!(err, format!("{heading}{detail}"));
        assert_eq!(cause.detail(&err), detail);
        let status = TaskStatus {
            state: TaskState::Failed,
            err,
            cause: Some(cause),
            ..TaskStatus::default()
        };
        let sent = objects::TaskStatus::from(&status);
        for message in [objects::TaskStatus { cause: None, ..sent.clone() }, sent] {
            assert_eq!(decode_status(message), status);
        }
    }
}

#[test]
fn other_errors_are_no_loss() {
    for (state, cause, err) in [
        (TaskState::Failed, None, "starting container failed: the container was lost: x"),
        (TaskState::Failed, None, "No such container: db"),
        (TaskState::Failed, Some(TaskCause::Other), "the container was lost: x"),
        (TaskState::Starting, None, "the container was lost: x"),
        (TaskState::Rejected, None, "the container was lost: x"),
    ] {
        let status = TaskStatus { state, cause, err: err.to_owned(), ..TaskStatus::default() };
        assert_eq!(decode_status((&status).into()), status);
    }
}

#[test]
fn cause_of_an_update_is_restored_and_ignores_remarks() {
    use UpdateState::{Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Updating};
    let task = TaskId::from_number(2);
    let failed = Some(UpdateCause::TaskFailed(task));
    let failure = format!("due to failure or early termination of task {TASK}");
    let rates = ErrorRates { requests: 40, candidate_permille: 125, stable_permille: 0 };
    let errors = "due to errors in 12.5% of 40 requests to new tasks (stable: 0.0%)";
    let ended = format!("update paused, because task {TASK} has ended and will not be restarted");
    for (state, cause, headline) in [
        (Updating, None, "update in progress".to_owned()),
        (RollbackStarted, None, "manually requested rollback".to_owned()),
        (Paused, failed, format!("update paused {failure}")),
        (Paused, Some(UpdateCause::TaskAbandoned(task)), ended),
        (RollbackStarted, Some(UpdateCause::Errors(rates)), format!("update rolled back {errors}")),
        (RollbackPaused, failed, format!("rollback paused {failure}")),
        (RollbackCompleted, failed, format!("rollback completed {failure}")),
    ] {
        let plain = UpdateStatus::default().with_state(state, cause);
        assert_eq!(plain.message, headline);
        let remark = format!("waiting for web.1: update paused {errors}");
        for status in [plain.clone().with_remark(Some(&remark)), plain] {
            let service = Service { update_status: Some(status), ..testing::service(1) };
            let sent = objects::Service::from(&service);
            let mut dropped = sent.clone();
            dropped.update_status.as_mut().unwrap().cause = None;
            for message in [sent, dropped] {
                assert_eq!(decode_service(message).update_status, service.update_status);
            }
        }
    }
}

#[test]
fn a_login_without_a_registry_belongs_to_that_of_the_image() {
    let mut service = testing::service(1);
    Arc::make_mut(&mut service.spec.task).container.image = "a.test/web".into();
    for (logins, expected) in [(None, ("a.test", 7)), (Some(("b.test", 8)), ("b.test", 8))] {
        let login = |(registry, byte): (&str, u8)| (registry.to_owned(), vec![byte]);
        let logins = logins.into_iter().map(login).collect();
        let stored = objects::Service { registry_auth: vec![7], logins, ..(&service).into() };
        let written = objects::Service::from(&decode_service(stored));
        assert_eq!(Vec::from_iter(written.logins), [login(expected)]);
    }
}

#[test]
fn time_of_the_last_prune_is_that_of_the_last_check() {
    let health = |checked_at, care_due_at| {
        Some(objects::RepositoryHealth { checked_at, care_due_at, ..Default::default() })
    };
    for (pruned_at, stored, expected) in [
        (0, None, None),
        (5, None, health(5, Timestamp(5).plus(DAY).0)),
        (5, health(6, 7), health(6, 7)),
    ] {
        let mut result = objects::BackupResult { pruned_at, health: stored, ..Default::default() };
        last_check(&mut result);
        assert_eq!(result.health, expected);
    }
}

#[test]
fn placeholder_before_an_action_is_ignored() {
    let placeholder = Action::TaskDesired { task: TaskId::MIN, desired: TaskState::New };
    let lookup = Action::TagLookup { name: "web:1".into(), tag: Default::default() };
    let bytes = [&placeholder, &lookup].map(|action| action_to_wire(action).encode_to_vec());
    let message = wire::Action::decode(&*bytes.concat()).unwrap();
    assert_eq!(action_from_wire(message).unwrap(), lookup);
}
