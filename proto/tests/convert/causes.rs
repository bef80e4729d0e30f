//! The causes of tasks, updates and errors, with their fields and from earlier releases.

use swarm_proto::legacy::unknown_rpc;
use swarm_proto::reason::{missing, with_missing};
use swarm_proto::{Reason, objects};
use tonic::{Code, Status};
use types::missing::{Missing, NameKind};
use types::task::TaskCause;
use types::update::{ErrorRates, UpdateCause, UpdateState, UpdateStatus};
use types::{Service, TaskId, TaskState, TaskStatus};

const TASK: &str = "0000000000000000000000002";

#[test]
fn cause_of_a_task_survives_an_earlier_release_and_ignores_its_output() {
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
            assert_eq!(TaskStatus::try_from(message).unwrap(), status);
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
        assert_eq!(TaskStatus::try_from(objects::TaskStatus::from(&status)).unwrap(), status);
    }
}

#[test]
fn cause_of_an_update_survives_an_earlier_release_and_ignores_remarks() {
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
            let service = Service { update_status: Some(status), ..types::testing::service(1) };
            let sent = objects::Service::from(&service);
            let mut dropped = sent.clone();
            dropped.update_status.as_mut().unwrap().cause = None;
            for message in [sent, dropped] {
                assert_eq!(
                    Service::try_from(message).unwrap().update_status,
                    service.update_status
                );
            }
        }
    }
}

#[test]
fn messages_of_older_daemons_have_reasons() {
    for (code, text, expected) in [
        (
            Code::FailedPrecondition,
            "this node is not a swarm manager: run `swarmctl init`",
            Some(Reason::NotManager),
        ),
        (Code::NotFound, "Could not find the file /a in container web", Some(Reason::NoFile)),
        (Code::NotFound, "no such volume: db", Some(Reason::NoVolume)),
        (Code::NotFound, "No such container: no such volume: db", None),
        (Code::Unknown, "volume plugin nfs: no such volume: db", None),
        (Code::FailedPrecondition, "the volume is in use", None),
    ] {
        assert_eq!(Reason::of(&Status::new(code, text)), expected, "{text}");
    }
}

#[test]
fn messages_of_older_daemons_name_the_missing_object() {
    for (text, kinds) in [
        ("No such container: a", Some(vec![NameKind::Container])),
        ("nothing found in stack: a", Some(vec![NameKind::Stack])),
        ("no such volume: a", Some(vec![NameKind::Volume])),
        ("service or task a not found", Some(vec![NameKind::Service, NameKind::Task])),
        ("join token a not found", None),
        ("unhealthy container: no such volume: a", None),
        ("unhealthy container: secret a not found", None),
    ] {
        let expected = kinds.map(|kinds| Missing { kinds, name: "a".to_owned() });
        assert_eq!(missing(&Status::not_found(text)), expected, "{text}");
    }
}

#[test]
fn only_denials_of_permitted_callers_mean_an_unknown_rpc() {
    for (text, expected) in [
        ("a local user may not call /a.B/C", Some("/a.B/C")),
        ("a remote operator may not call /swarm.local.v1.B/C", Some("B/C")),
        ("a remote operator may not call /swarm.raft.v1.B/C", None),
        ("a remote reader may not call /swarm.local.v1.B/C", None),
    ] {
        assert_eq!(unknown_rpc(&Status::permission_denied(text)), expected, "{text}");
    }
}

#[test]
fn missing_object_needs_no_known_text() {
    let kinds = vec![NameKind::Service, NameKind::Task];
    let sent = Missing { kinds, name: "wéb\n 1".to_owned() };
    let status = with_missing(Status::not_found("secret other not found"), &sent);
    assert_eq!(missing(&status), Some(sent));
}
