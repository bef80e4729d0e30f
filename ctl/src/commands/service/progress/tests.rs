//! Tests how the tasks and the update state of a service determine its progress.

use proto::control::ServiceView;
use types::update::UpdateStatus;
use types::{ServiceId, ServiceSpec};

use super::*;

fn task(slot: u64, state: TaskState, desired: TaskState) -> TaskProgress {
    TaskProgress {
        slot,
        state: state.number().into(),
        desired_state: desired.number().into(),
        current: true,
        ..TaskProgress::default()
    }
}

fn running(slot: u64) -> TaskProgress {
    task(slot, TaskState::Running, TaskState::Running)
}

fn with_error(task: TaskProgress, error: &str) -> TaskProgress {
    TaskProgress { err: error.to_owned(), ..task }
}

fn with_old_spec(task: TaskProgress) -> TaskProgress {
    TaskProgress { current: false, ..task }
}

fn progress_of(replicas: u64, update: Option<UpdateState>, tasks: Vec<TaskProgress>) -> Progress {
    let service = Service {
        update_status: update.map(|state| UpdateStatus { state, ..UpdateStatus::default() }),
        ..Service::new(
            ServiceId::from_number(1),
            ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..ServiceSpec::default() },
        )
    };
    let view = ServiceView {
        service: Some((&service).into()),
        desired_tasks: replicas,
        ..ServiceView::default()
    };
    let message = ServiceProgress { service: Some(view), tasks, ..ServiceProgress::default() };
    Progress::read(message).expect("the message is valid").expect("the service exists")
}

#[test]
fn convergence_depends_on_tasks_and_update() {
    use Convergence::{Converged, Ended, Paused, Progressing, RolledBack, Stable};
    use TaskState::{Complete, Failed, Pending, Preparing, Ready, Running, Shutdown};
    use UpdateState::{Completed, RollbackCompleted, RollbackPaused, RollbackStarted, Updating};
    let old = |slot| with_old_spec(running(slot));
    let complete = |slot| task(slot, Complete, Shutdown);
    let preparing = |slot| task(slot, Preparing, Running);
    let failed = |slot| with_error(task(slot, Failed, Shutdown), "x");
    // `Stable` must still last for the monitor period, whereas `Converged` is final.
    for (name, replicas, update, tasks, expected) in [
        ("nothing yet", 2, None, vec![], Progressing),
        ("one of two", 2, None, vec![running(1)], Progressing),
        ("both", 2, None, vec![running(1), running(2)], Stable),
        ("scaled to nothing", 0, None, vec![], Converged),
        ("one above the limit", 1, None, vec![running(1), running(2)], Progressing),
        ("old spec", 1, None, vec![old(1)], Progressing),
        ("old beside new", 1, None, vec![old(1), running(1)], Progressing),
        ("preparing", 1, None, vec![preparing(1)], Progressing),
        ("replacement waits", 1, None, vec![failed(1), task(1, Pending, Ready)], Progressing),
        ("updating", 1, Some(Updating), vec![running(1)], Progressing),
        ("updated", 1, Some(Completed), vec![running(1)], Converged),
        ("updated, then failed", 1, Some(Completed), vec![], Progressing),
        ("paused", 2, Some(UpdateState::Paused), vec![running(1)], Paused),
        ("rolling back", 1, Some(RollbackStarted), vec![running(1)], Progressing),
        ("rolled back", 1, Some(RollbackCompleted), vec![running(1)], RolledBack),
        ("rollback paused", 1, Some(RollbackPaused), vec![], Paused),
        ("ended", 1, None, vec![complete(1)], Ended),
        ("failed", 1, Some(Completed), vec![failed(1)], Ended),
        ("failed before the update", 1, None, vec![with_old_spec(failed(1))], Progressing),
        ("ended before the update", 1, None, vec![with_old_spec(complete(1))], Progressing),
        ("update waits", 1, Some(Updating), vec![with_old_spec(failed(1))], Progressing),
        ("update is tried again", 1, Some(Updating), vec![failed(1)], Progressing),
        ("ended, to be replaced", 1, None, vec![task(1, Failed, Running)], Progressing),
        ("one ended, one starts", 2, None, vec![complete(1), preparing(2)], Progressing),
    ] {
        assert_eq!(progress_of(replicas, update, tasks).convergence(), expected, "{name}");
    }
}

#[test]
fn slots_report_why_they_do_not_run_or_restarted() {
    use TaskState::{Failed, Pending, Ready, Running, Shutdown};
    let tasks = vec![
        with_error(task(1, Pending, Running), "no suitable node"),
        with_error(task(2, Pending, Running), "no suitable node"),
        with_error(task(3, Failed, Shutdown), "exit 1"),
        task(3, Ready, Ready),
        with_error(running(4), "was slow"),
        with_error(task(5, Failed, Shutdown), "exit 2"),
        running(5),
        with_old_spec(with_error(task(6, Failed, Shutdown), "exit of the previous version")),
        running(6),
    ];
    let replicas = 6;
    let progress = progress_of(replicas, None, tasks);
    // The most frequent reason comes first. Slot 4 has none, because the error of a running task is
    // outdated, and slot 6 has none, because its failed task had an older spec.
    let expected = [
        (SlotStage::Progressing, "no suitable node"),
        (SlotStage::Running, "exit 2"),
        (SlotStage::Progressing, "exit 1"),
    ];
    assert_eq!(progress.reasons(), expected);
    assert_eq!(progress.running(), 3);
    // In the third slot, the replacement represents the slot instead of the failed task.
    assert_eq!(progress.slots[2].state, TaskState::Ready);
}

#[test]
fn failed_tasks_do_not_complete_successfully() {
    use TaskState::{Complete, Failed, Shutdown};
    let ended = |state| progress_of(1, None, vec![task(1, state, Shutdown)]);
    assert!(ended(Complete).completed_successfully());
    assert!(!ended(Failed).completed_successfully());
}

#[test]
fn removed_service_has_no_progress() {
    assert!(Progress::read(ServiceProgress::default()).unwrap().is_none());
}

#[test]
fn service_without_tasks_does_not_converge_immediately() {
    // The tasks of a new global service may not exist yet, so even a period of zero is raised.
    let period = |replicas| progress_of(replicas, None, vec![]).stable_period(Duration::ZERO);
    assert_eq!(period(1), Duration::ZERO);
    assert_eq!(period(0), UpdateConfig::default().monitor);
}

#[test]
fn completed_update_under_composes_rules_is_monitored_until_it_has_succeeded() {
    let mut progress = progress_of(1, Some(UpdateState::Completed), vec![running(1)]);
    std::sync::Arc::make_mut(&mut progress.service.spec.task).compose = Some(Default::default());
    let unfinished = types::deployment::Rollout::default();
    progress.service.rollout = Some(unfinished);
    assert_eq!(progress.convergence(), Convergence::Stable);
    progress.service.rollout = Some(unfinished.succeeded());
    assert_eq!(progress.convergence(), Convergence::Converged);
}
