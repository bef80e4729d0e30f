//! Lifecycle of assigned tasks, which tests identify by numbers. The fake machine records the
//! agent's requests: "wait 1" means that the runner of task 1, which advances it, waits for its
//! exit. Each test keeps `_manager`, because dropping it stops its server.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use executor::Error;
use proto::dispatcher::assignment_change::Change;
use proto::dispatcher::assignments::Kind;
use types::{TaskId, TaskState, TaskStatus};

use super::manager::start_in_session;
use super::{task, task_desiring};

fn update(task: types::Task) -> Change {
    Change::UpdateTask(Box::new((&task).into()))
}

fn remove(task: u128) -> Change {
    Change::RemoveTask(TaskId::from_number(task).to_string())
}

#[tokio::test]
async fn task_runs_completes_and_is_removed() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task(1)]).await;
    let status = session.wait_for_state(1, TaskState::Running).await;
    assert_eq!((status.message.as_str(), status.err.as_str()), ("started", ""));
    assert_eq!(status.container_status.unwrap().pid, 1, "the fake numbers its containers from 1");
    assert!(status.timestamp.is_set());
    assert!(node.has_record(1));

    let exit_code = 3;
    node.machine.exit(1, exit_code);
    let status = session.wait_for_state(1, TaskState::Failed).await;
    assert_eq!(status.err, "task: non-zero exit (3)");
    assert_eq!(status.container_status.unwrap().exit_code, Some(exit_code));
    assert_eq!(node.machine.take_requests(), ["prepare 1", "start 1", "wait 1"]);
    assert!(node.machine.has_container(1), "its logs are still available");

    session.assign_changes(vec![remove(1)]).await;
    node.until(|node| !node.machine.has_container(1) && !node.has_record(1)).await;
    assert_eq!(node.machine.take_requests(), ["remove 1"], "an exited container needs no stop");
}

#[tokio::test]
async fn controller_gets_an_assignment_that_follows_the_first_at_once() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task_desiring(1, TaskState::Ready)]).await;
    session.assign_changes(vec![update(task(1))]).await;
    session.wait_for_state(1, TaskState::Running).await;
    let known = node.machine.last_update.lock().clone();
    assert_eq!(known.unwrap().desired_state, TaskState::Running);
}

#[tokio::test]
async fn exit_is_reported_immediately() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;
    node.until_request("wait 1").await;
    tokio::time::pause();
    let before = tokio::time::Instant::now();
    let killed_by_sigkill = 137;
    node.machine.exit(1, killed_by_sigkill);
    session.wait_for_state(1, TaskState::Failed).await;
    assert_eq!(before.elapsed(), Duration::ZERO, "the paused clock does not advance during work");
}

#[tokio::test]
async fn desired_state_only_increases() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task_desiring(1, TaskState::Ready)]).await;
    session.wait_for_state(1, TaskState::Ready).await;
    session.assign_changes(vec![update(task_desiring(1, TaskState::Running))]).await;
    session.wait_for_state(1, TaskState::Running).await;
    // This step backward must be ignored.
    session.assign_changes(vec![update(task_desiring(1, TaskState::Ready))]).await;
    session.assign_changes(vec![update(task_desiring(1, TaskState::Shutdown))]).await;
    session.wait_for_state(1, TaskState::Shutdown).await;
    // Task 1 must not start again. Task 2 shows when the agent has applied this change.
    let run_again = update(task_desiring(1, TaskState::Running));
    session.assign_changes(vec![run_again, update(task(2))]).await;
    session.wait_for_state(2, TaskState::Running).await;
    let requests = node.machine.take_requests();
    let count = |start: &str| requests.iter().filter(|request| request.starts_with(start)).count();
    assert_eq!(count("start 1"), 1, "{requests:?}");
    assert_eq!(count("shutdown"), 1, "{requests:?}");
}

#[tokio::test]
async fn stop_signal_waits_for_the_stop_delay() {
    const DELAY: Duration = Duration::from_secs(20);
    let (_manager, node, mut session) = start_in_session().await;
    let with_delay = |number, desired_state| {
        let mut task = task_desiring(number, desired_state);
        let spec = Arc::make_mut(&mut task.spec);
        spec.container.stop_delay = Some(DELAY);
        task
    };
    // A session starts with a complete set.
    session.assign_all(&[]).await;
    for number in [1, 2] {
        let exits_early = number == 1;
        let wait_request = format!("wait {number}");
        let run = with_delay(number, TaskState::Running);
        session.assign_changes(vec![update(run)]).await;
        session.wait_for_state(number, TaskState::Running).await;
        node.until_request(&wait_request).await;
        tokio::time::pause();
        let before = tokio::time::Instant::now();
        let stop = with_delay(number, TaskState::Shutdown);
        session.assign_changes(vec![update(stop)]).await;
        // The runner waits for the container again during the stop delay.
        node.until_request(&wait_request).await;
        if exits_early {
            node.machine.exit(number, 0);
        }
        session.wait_for_state(number, TaskState::Shutdown).await;
        assert_eq!(before.elapsed() < DELAY, exits_early, "a container that exits ends the delay");
        tokio::time::resume();
    }
}

#[tokio::test]
async fn complete_set_removes_missing_tasks() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task(1), task(2)]).await;
    session.wait_for_state(2, TaskState::Running).await;
    session.assign_all(&[task(2)]).await;
    node.until(|node| !node.machine.has_container(1)).await;
    assert!(node.machine.take_requests().ends_with(&["shutdown 1", "remove 1"].map(String::from)));
    assert!(node.machine.has_container(2));
}

#[tokio::test]
async fn removed_task_cancels_its_current_step() {
    let (_manager, node, mut session) = start_in_session().await;
    node.machine.hang_in_prepare();
    session.assign_all(&[task(1)]).await;
    node.until_request("prepare 1").await;
    session.assign_changes(vec![remove(1)]).await;
    node.until(|node| !node.has_record(1)).await;
    assert_eq!(node.machine.take_requests(), ["shutdown 1", "remove 1"]);
}

/// A task can wait indefinitely for a registry, volume or health check without blocking others.
#[tokio::test]
async fn waiting_tasks_stop_no_others() {
    const WAITING: u128 = 60;
    let (_manager, node, mut session) = start_in_session().await;
    node.machine.hang_in_prepare();
    let waiting: Vec<_> = (1..=WAITING).map(task).collect();
    session.assign_all(&waiting).await;
    // Each task makes exactly one request, `prepare`, and hangs in it.
    let requests = RefCell::new(BTreeSet::new());
    node.until(|node| {
        requests.borrow_mut().extend(node.machine.take_requests());
        requests.borrow().len() == waiting.len()
    })
    .await;
    session.assign_changes(vec![remove(1)]).await;
    node.until(|node| !node.has_record(1)).await;
}

#[tokio::test]
async fn problem_of_running_task_is_visible_until_it_is_solved() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task(1)]).await;
    assert_eq!(session.wait_for_state(1, TaskState::Running).await.err, "");
    let problem = "health check failed: exit code 1";
    node.machine.problem.send_replace(problem.to_owned());
    assert_eq!(session.wait_for_state(1, TaskState::Running).await.err, problem);
    node.machine.problem.send_replace(String::new());
    assert_eq!(session.wait_for_state(1, TaskState::Running).await.err, "");
}

/// A panic must neither leave a task without a runner nor affect the others.
#[tokio::test(start_paused = true)]
async fn panicked_runner_is_replaced() {
    let (_manager, node, mut session) = start_in_session().await;
    // The next two requests to the machine panic.
    *node.machine.panics_left.lock() = 2;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;
    session.assign_changes(vec![update(task(2))]).await;
    session.wait_for_state(2, TaskState::Running).await;
}

#[tokio::test]
async fn orphaned_task_is_stopped() {
    let (_manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;
    let mut orphan = task(1);
    orphan.status = TaskStatus { state: TaskState::Orphaned, ..TaskStatus::default() };
    session.assign_all(&[orphan]).await;
    session.wait_for_state(1, TaskState::Shutdown).await;
    assert!(node.machine.take_requests().contains(&"shutdown 1".to_owned()));
}

#[tokio::test]
async fn errors_reject_task_or_are_retried() {
    let (_manager, node, mut session) = start_in_session().await;
    node.machine.fail_next("prepare", Error::Fatal("No such image: x".to_owned()));
    session.assign_all(&[task(1)]).await;
    let status = session.wait_for_state(1, TaskState::Rejected).await;
    assert_eq!((status.message.as_str(), status.err.as_str()), ("preparing", "No such image: x"));

    node.machine.fail_next("start", Error::Temporary("busy".to_owned()));
    session.assign_changes(vec![update(task(2))]).await;
    let before = tokio::time::Instant::now();
    // The first STARTING status can be reported before the start has failed.
    let mut starting = session.wait_for_state(2, TaskState::Starting).await;
    if starting.err.is_empty() {
        starting = session.wait_for_state(2, TaskState::Starting).await;
    }
    assert_eq!(starting.err, "busy");
    let status = session.wait_for_state(2, TaskState::Running).await;
    assert_eq!(status.err, "", "the error is cleared after success");
    assert!(before.elapsed() >= Duration::from_secs(1), "the retry waits for one second");
}

#[tokio::test]
async fn task_of_newer_release_is_rejected() {
    let (_manager, _node, mut session) = start_in_session().await;
    let mut unknown_state = proto::objects::Task::from(&task(1));
    unknown_state.desired_state = 999; // No state has this number.
    session.assign(Kind::Complete, 0, vec![Change::UpdateTask(Box::new(unknown_state))]).await;
    let status = session.wait_for_state(1, TaskState::Rejected).await;
    assert!(status.err.contains("does not support"), "{}", status.err);
}
