//! Tables of service states and the expected progress.

use proto::control::ServiceView;
use types::update::UpdateStatus;
use types::{ServiceId, ServiceSpec};

use super::*;

/// A task with the current spec of its service. `err` is empty if it has no error.
fn task(slot: u64, state: TaskState, desired: TaskState, err: &str) -> TaskProgress {
    TaskProgress {
        slot,
        state: state.number().into(),
        desired_state: desired.number().into(),
        current: true,
        err: err.to_owned(),
        ..TaskProgress::default()
    }
}

fn running(slot: u64) -> TaskProgress {
    task(slot, TaskState::Running, TaskState::Running, "")
}

fn with_old_spec(task: TaskProgress) -> TaskProgress {
    TaskProgress { current: false, ..task }
}

fn progress(replicas: u64, update: Option<UpdateState>, tasks: Vec<TaskProgress>) -> Progress {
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
    Progress::read(ServiceProgress { service: Some(view), tasks }).unwrap().unwrap()
}

#[test]
fn convergence_depends_on_tasks_and_update() {
    use TaskState::{Complete, Failed, Pending, Preparing, Ready, Running, Shutdown};
    let old = |slot| with_old_spec(running(slot));
    // `Stable` must still last for the monitor period, whereas `Converged` is final.
    for (name, replicas, update, tasks, expected) in [
        ("nothing yet", 2, None, vec![], Convergence::Progressing),
        ("one of two", 2, None, vec![running(1)], Convergence::Progressing),
        ("both", 2, None, vec![running(1), running(2)], Convergence::Stable),
        ("scaled to nothing", 0, None, vec![], Convergence::Converged),
        ("one above the limit", 1, None, vec![running(1), running(2)], Convergence::Progressing),
        ("old spec", 1, None, vec![old(1)], Convergence::Progressing),
        ("old beside new", 1, None, vec![old(1), running(1)], Convergence::Progressing),
        ("preparing", 1, None, vec![task(1, Preparing, Running, "")], Convergence::Progressing),
        (
            "replacement waits",
            1,
            None,
            vec![task(1, Failed, Shutdown, "x"), task(1, Pending, Ready, "")],
            Convergence::Progressing,
        ),
        ("updating", 1, Some(UpdateState::Updating), vec![running(1)], Convergence::Progressing),
        ("updated", 1, Some(UpdateState::Completed), vec![running(1)], Convergence::Converged),
        ("updated, then failed", 1, Some(UpdateState::Completed), vec![], Convergence::Progressing),
        ("paused", 2, Some(UpdateState::Paused), vec![running(1)], Convergence::Paused),
        (
            "rolling back",
            1,
            Some(UpdateState::RollbackStarted),
            vec![running(1)],
            Convergence::Progressing,
        ),
        (
            "rolled back",
            1,
            Some(UpdateState::RollbackCompleted),
            vec![running(1)],
            Convergence::RolledBack,
        ),
        ("rollback paused", 1, Some(UpdateState::RollbackPaused), vec![], Convergence::Paused),
        ("ended", 1, None, vec![task(1, Complete, Shutdown, "")], Convergence::Ended),
        (
            "ended, to be replaced",
            1,
            None,
            vec![task(1, Failed, Running, "")],
            Convergence::Progressing,
        ),
        (
            "one ended, one starts",
            2,
            None,
            vec![task(1, Complete, Shutdown, ""), task(2, Preparing, Running, "")],
            Convergence::Progressing,
        ),
    ] {
        assert_eq!(progress(replicas, update, tasks).convergence(), expected, "{name}");
    }
}

#[test]
fn slots_report_why_they_do_not_run_or_restarted() {
    use TaskState::{Failed, Pending, Ready, Running, Shutdown};
    let replicas = 6;
    let progress = progress(
        replicas,
        None,
        vec![
            task(1, Pending, Running, "no suitable node"),
            task(2, Pending, Running, "no suitable node"),
            task(3, Failed, Shutdown, "exit 1"),
            task(3, Ready, Ready, ""),
            task(4, Running, Running, "was slow"),
            task(5, Failed, Shutdown, "exit 2"),
            task(5, Running, Running, ""),
            with_old_spec(task(6, Failed, Shutdown, "exit of the previous version")),
            task(6, Running, Running, ""),
        ],
    );
    // The most frequent reason comes first. Slots 4 and 6 have none: no current task has failed.
    let expected = [
        (SlotState::Progressing, "no suitable node"),
        (SlotState::Running, "exit 2"),
        (SlotState::Progressing, "exit 1"),
    ];
    assert_eq!(progress.reasons(), expected);
    assert_eq!(progress.running(), 3);
    // In slot 3, the replacement represents the slot instead of the failed task.
    assert_eq!(progress.slots[2].state, TaskState::Ready);
}

#[test]
fn failed_tasks_do_not_complete_successfully() {
    use TaskState::{Complete, Failed, Shutdown};
    let ended = |state| progress(1, None, vec![task(1, state, Shutdown, "")]);
    assert!(ended(Complete).completed_successfully());
    assert!(!ended(Failed).completed_successfully());
}

#[test]
fn removed_service_has_no_progress() {
    assert!(Progress::read(ServiceProgress::default()).unwrap().is_none());
}

#[test]
fn service_without_tasks_is_not_complete_immediately() {
    // Without desired tasks, even a monitor period of zero is raised to the default.
    let period = |replicas| progress(replicas, None, vec![]).stable_period(Duration::ZERO);
    assert_eq!(period(1), Duration::ZERO);
    assert_eq!(period(0), UpdateConfig::default().monitor);
}
