//! Health checks: a task is running once it is healthy, and fails when it becomes unhealthy.
//!
//! `sh(id, script)` makes a task. `advance_to` returns early if the task ends.

use std::time::Duration;

use futures::future::join_all;
use test_machine::with_timeout;
use types::container_spec::{Healthcheck, Mount, MountKind};
use types::volume::VolumeOptions;
use types::{Task, TaskState};

use crate::machine::{Machine, advance_to, output, sh, with_spec};

/// A task that is healthy while the file `/ok` exists.
fn task_with_check(number: u128, script: &str) -> Task {
    with_spec(sh(number, script), |spec| {
        spec.container.healthcheck = Some(Healthcheck {
            test: vec!["CMD-SHELL".into(), "test -e /ok || { echo none there; exit 1; }".into()],
            interval: Duration::from_millis(50),
            retries: 3,
            ..Healthcheck::default()
        });
    })
}

#[tokio::test]
async fn task_is_running_after_first_successful_check() {
    let Some(machine) = Machine::new() else { return };
    // The file is created after the first check. It appears in `upper`, the writable layer.
    let mut task = task_with_check(1, "sleep 0.12; touch /ok; sleep 1000");
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Starting).await;
    assert!(!machine.container_dir(&task).join("upper/ok").exists());
    advance_to(&*controller, &mut task, TaskState::Running).await;
    assert_eq!(task.status.state, TaskState::Running, "{:?}", task.status);
    assert!(machine.container_dir(&task).join("upper/ok").exists());
    with_timeout(controller.remove()).await.unwrap();
}

/// A start-first update stops the previous task as soon as the new one is reported as running.
#[tokio::test]
async fn task_that_exits_before_it_is_ready_is_never_running() {
    let Some(machine) = Machine::new() else { return };
    for (number, script, state, err) in [
        (1, "exit 3", TaskState::Failed, "task: non-zero exit (3)"),
        (2, "sleep 0.1", TaskState::Complete, ""),
    ] {
        let mut task = with_spec(task_with_check(number, script), |spec| {
            // The check never passes, but must not make the task unhealthy before it exits.
            spec.container.healthcheck.as_mut().unwrap().retries = u32::MAX;
        });
        let controller = machine.controller(&task);
        advance_to(&*controller, &mut task, TaskState::Running).await;
        with_timeout(controller.remove()).await.unwrap();
        assert_eq!((task.status.state, &*task.status.err), (state, err));
    }
}

/// After a reboot, applications can start before the database that they need.
#[tokio::test]
async fn tasks_wait_for_a_later_one_to_become_healthy() {
    let Some(machine) = Machine::new() else { return };
    let data_volume = || Mount {
        kind: MountKind::Volume,
        source: "data".to_owned(),
        target: "/data".into(),
        volume: VolumeOptions { no_copy: true, ..VolumeOptions::default() },
        ..Mount::default()
    };
    let check = "test -e /data/ready || { echo no database; exit 1; }";
    // The node starts only two containers per CPU at a time. If these counted as starting until
    // they are healthy, the database could never start.
    let cpus = std::thread::available_parallelism().unwrap().get();
    let mut applications: Vec<_> = (0..cpus * 3)
        .map(|number| {
            with_spec(task_with_check(10 + number as u128, "sleep 1000"), |spec| {
                let check = ["CMD-SHELL", check].map(str::to_owned);
                let healthcheck = spec.container.healthcheck.as_mut().unwrap();
                healthcheck.test = check.to_vec();
                healthcheck.retries = u32::MAX;
                spec.container.mounts.push(data_volume());
            })
        })
        .map(|task| (machine.controller(&task), task))
        .collect();
    let (first_controller, _) = &applications[0];
    let mut problem = first_controller.problem();
    let starting = applications
        .iter_mut()
        .map(async |(controller, task)| advance_to(&**controller, task, TaskState::Running).await);
    let database = async {
        let seen = with_timeout(problem.wait_for(|problem| !problem.is_empty())).await;
        let expected = "health check failed: exit code 1: no database";
        assert_eq!(*seen.unwrap(), expected, "it is visible while they wait");
        let database = with_spec(sh(1, "touch /data/ready"), |spec| {
            spec.container.mounts.push(data_volume());
        });
        // Runs the task, and asserts that it completes.
        output(&machine, database).await;
    };
    tokio::join!(join_all(starting), database);
    assert_eq!(*problem.borrow(), "");
    for (controller, task) in &applications {
        assert_eq!(task.status.state, TaskState::Running, "{:?}", task.status);
        with_timeout(controller.remove()).await.unwrap();
    }
}

#[tokio::test]
async fn task_that_never_becomes_healthy_fails() {
    let Some(machine) = Machine::new() else { return };
    let mut task = task_with_check(1, "trap 'exit 0' TERM; while :; do sleep 0.05; done");
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    assert_eq!(task.status.state, TaskState::Failed);
    assert_eq!(task.status.err, "unhealthy container: exit code 1: none there");
    assert_eq!(task.status.cause, Some(types::task::TaskCause::Unhealthy));
    let container = controller.status().unwrap();
    assert_eq!((container.pid, container.exit_code), (0, Some(0)), "it received the stop signal");
    with_timeout(controller.remove()).await.unwrap();
}

#[tokio::test]
async fn unhealthy_task_fails() {
    let Some(machine) = Machine::new() else { return };
    let script = "trap 'exit 0' TERM; touch /ok; sleep 0.3; rm /ok; while :; do sleep 0.05; done";
    let mut task = task_with_check(1, script);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    assert_eq!(task.status.state, TaskState::Running, "{:?}", task.status);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    assert_eq!(task.status.state, TaskState::Failed);
    assert!(task.status.err.starts_with("unhealthy container"), "{:?}", task.status);
    with_timeout(controller.remove()).await.unwrap();
}
