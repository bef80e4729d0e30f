//! Stopping tasks with a signal, after a grace period, and immediately.

use std::sync::Arc;
use std::time::Duration;

use executor::Controller;
use test_machine::{until, with_timeout};
use tokio::time::Instant;
use types::logs::LogOptions;
use types::{Task, TaskState};

use crate::machine::{Machine, advance_to, lines, sh, with_spec};

/// The exit code after SIGKILL.
const KILLED: i32 = 137;
/// The handler with which a shell ignores a signal.
const IGNORE: &str = "";

/// Gives a task a grace period that outlasts the test, which therefore fails if it waits for it.
fn with_endless_grace(task: Task) -> Task {
    with_spec(task, |spec| spec.container.stop_grace_period = Some(Duration::from_hours(1)))
}

/// Starts a task, waits until it has set its trap, and changes its desired state to shutdown.
async fn start_for_shutdown(machine: &Machine, task: &mut Task) -> Arc<dyn Controller> {
    let controller = machine.controller(task);
    advance_to(&*controller, task, TaskState::Running).await;
    // The script prints one line, after it has set its trap.
    until("output", async || lines(&*controller, LogOptions::default()).await.len() == 1).await;
    task.desired_state = TaskState::Shutdown;
    controller
}

/// A task with the ID `number` whose shell runs `handler` on a signal.
/// It sleeps in the background, because shells only run traps between commands or in `wait`.
fn trapping(number: u128, signal: &str, handler: &str) -> Task {
    let script =
        format!("trap '{handler}' {signal}; echo ready; while true; do sleep 1000 & wait $!; done");
    sh(number, &script)
}

#[tokio::test]
async fn stop_signal_is_sent_first() {
    let Some(machine) = Machine::new() else { return };
    let mut default_signal = with_endless_grace(trapping(1, "TERM", "exit 4"));
    let mut custom_signal = with_spec(with_endless_grace(trapping(2, "USR1", "exit 5")), |spec| {
        spec.container.stop_signal = "SIGUSR1".into();
    });
    // The exit code shows which handler has run.
    for (task, code) in [(&mut default_signal, 4), (&mut custom_signal, 5)] {
        let controller = start_for_shutdown(&machine, task).await;
        advance_to(&*controller, task, TaskState::Shutdown).await;
        assert_eq!(task.status.state, TaskState::Shutdown);
        assert!(task.status.err.is_empty(), "{}", task.status.err);
        let status = task.status.container_status.as_ref().unwrap();
        assert_eq!(status.exit_code, Some(code));
        assert_eq!(status.pid, 0, "no process remains");
    }
}

/// If both tasks had the default period, the one that stops first would be killed first.
#[tokio::test]
async fn unresponsive_container_is_killed_after_grace_period() {
    let Some(machine) = Machine::new() else { return };
    let mut patient_task = with_endless_grace(trapping(2, "TERM", "echo signal"));
    let patient = start_for_shutdown(&machine, &mut patient_task).await;
    cancel_stop_after_signal(&*patient).await;
    let grace = Duration::from_millis(400);
    let mut task = with_spec(trapping(1, "TERM", IGNORE), |spec| {
        spec.container.stop_grace_period = Some(grace);
    });
    let controller = start_for_shutdown(&machine, &mut task).await;
    let start = Instant::now();
    tokio::select! {
        _ = patient.wait() => panic!("the task with the longer period has ended"),
        () = advance_to(&*controller, &mut task, TaskState::Shutdown) => {}
    }
    assert!(start.elapsed() >= grace, "{:?}", start.elapsed());
    assert_eq!(task.status.container_status.unwrap().exit_code, Some(KILLED));
    with_timeout(patient.terminate()).await.unwrap();
}

/// Stops a task whose handler prints a line, and drops the call once that line is there.
async fn cancel_stop_after_signal(controller: &dyn Controller) {
    let has_signal = async || lines(controller, LogOptions::default()).await.len() > 1;
    tokio::select! {
        stopped = controller.shutdown() => stopped.unwrap(),
        () = until("the signal", has_signal) => {}
    }
}

#[tokio::test]
async fn canceled_stop_still_kills_after_grace_period() {
    let Some(machine) = Machine::new() else { return };
    let mut task = with_spec(trapping(1, "TERM", "echo signal"), |spec| {
        spec.container.stop_grace_period = Some(Duration::from_secs(1));
    });
    let controller = start_for_shutdown(&machine, &mut task).await;
    cancel_stop_after_signal(&*controller).await;
    assert_eq!(with_timeout(controller.wait()).await.unwrap().code, KILLED);
}

#[tokio::test]
async fn prepared_container_stops_immediately() {
    let Some(machine) = Machine::new() else { return };
    let mut task = with_endless_grace(sh(1, "sleep 1000"));
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Ready).await;
    task.desired_state = TaskState::Shutdown;
    advance_to(&*controller, &mut task, TaskState::Shutdown).await;
    assert_eq!(task.status.state, TaskState::Shutdown);
    with_timeout(controller.remove()).await.unwrap();
    assert!(!machine.container_dir(&task).exists());
}

#[tokio::test]
async fn removal_stops_running_container() {
    let Some(machine) = Machine::new() else { return };
    let mut task = trapping(1, "TERM", IGNORE);
    let controller = start_for_shutdown(&machine, &mut task).await;
    with_timeout(controller.remove()).await.unwrap();
    assert!(!machine.container_dir(&task).exists());
    assert!(machine.files("records").is_empty(), "the daemon keeps no record of the container");
}
