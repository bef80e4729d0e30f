//! Containers survive the daemon, and the next one finds them in any state.
//!
//! `sh(id, script)` makes a task, and `advance_to` drives its controller to a state.

use std::collections::BTreeSet;

use executor::Executor as _;
use runtime::state::{self, EXIT_FILE, STATE_FILE};
use rustix::process::{Pid, Signal, kill_process};
use test_machine::{until, with_timeout};
use types::logs::LogOptions;
use types::stack::Rules;
use types::task::RestartCondition;
use types::{Task, TaskState};

use crate::machine::{Machine, advance_to, bind, lines, sh, texts, with_spec};

/// A task with the ID `number` that ends with code 7 once [`open_gate`] is called.
fn gated(machine: &Machine, number: u128) -> Task {
    let script = "echo begun; until [ -e /gate/go ]; do sleep 0.02; done; echo over; exit 7";
    let gate = bind(machine.dir.path(), "/gate");
    with_spec(sh(number, script), |spec| spec.container.mounts = vec![gate])
}

fn open_gate(machine: &Machine) {
    std::fs::write(machine.dir.path().join("go"), "").unwrap();
}

/// The processes of a container, including the shim: its parent, which outlives the daemon.
fn processes(machine: &Machine, task: &Task) -> state::ContainerProcesses {
    state::read(&machine.container_dir(task), STATE_FILE).unwrap().unwrap()
}

/// Kills the shim of a container, and waits until it is gone.
async fn kill_shim(machine: &Machine, task: &Task) {
    let shim = processes(machine, task).shim;
    kill_process(Pid::from_raw(shim.pid).unwrap(), Signal::KILL).unwrap();
    until("the shim to exit", async || !shim.exists()).await;
}

#[tokio::test]
async fn running_container_is_attached_after_restart() {
    let Some(mut machine) = Machine::new() else { return };
    let mut task = gated(&machine, 1);
    advance_to(&*machine.controller(&task), &mut task, TaskState::Running).await;
    let before = task.status.container_status.clone().unwrap();
    machine.reopen();
    assert!(machine.executor().image_in_use(&machine.image));
    let controller = machine.controller(&task);
    // As if the agent had not recorded the task's progress.
    task.status.state = TaskState::Preparing;
    advance_to(&*controller, &mut task, TaskState::Running).await;
    assert_eq!(task.status.container_status, Some(before));
    open_gate(&machine);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    assert_eq!(task.status.err, "task: non-zero exit (7)");
    assert_eq!(texts(&lines(&*controller, LogOptions::default()).await), ["begun", "over"]);
}

#[tokio::test]
async fn prepared_container_starts_after_restart() {
    let Some(mut machine) = Machine::new() else { return };
    let mut task = gated(&machine, 1);
    advance_to(&*machine.controller(&task), &mut task, TaskState::Ready).await;
    machine.reopen();
    open_gate(&machine);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    assert_eq!(task.status.err, "task: non-zero exit (7)");
}

#[tokio::test]
async fn exit_during_restart_is_reported() {
    let Some(mut machine) = Machine::new() else { return };
    let mut task = gated(&machine, 1);
    advance_to(&*machine.controller(&task), &mut task, TaskState::Running).await;
    machine.reopen();
    open_gate(&machine);
    let exit = machine.container_dir(&task).join(EXIT_FILE);
    until("the end", async || exit.exists()).await;
    // The agent can have recorded any of these states before the restart.
    for resumed in [TaskState::Preparing, TaskState::Ready, TaskState::Starting, TaskState::Running]
    {
        let mut task = task.clone();
        task.status.state = resumed;
        let controller = machine.controller(&task);
        advance_to(&*controller, &mut task, TaskState::Complete).await;
        assert_eq!(task.status.err, "task: non-zero exit (7)", "from {resumed}");
        let status = task.status.container_status.unwrap();
        assert_eq!((status.exit_code, status.pid), (Some(7), 0));
    }
}

#[tokio::test]
async fn server_of_compose_that_exits_in_a_reboot_is_lost() {
    let Some(mut machine) = Machine::new() else { return };
    let script = "until [ -e /gate/go ]; do sleep 0.02; done";
    let gate = bind(machine.dir.path(), "/gate");
    let new_task = |number, rules, condition| {
        with_spec(sh(number, script), |spec| {
            spec.container.mounts = vec![gate.clone()];
            spec.compose = (rules == Rules::Compose).then(Default::default);
            spec.restart_policy.condition = condition;
        })
    };
    let mut cases = [
        (new_task(1, Rules::Compose, RestartCondition::OnFailure), TaskState::Failed),
        (new_task(2, Rules::Compose, RestartCondition::None), TaskState::Complete),
        (new_task(3, Rules::Docker, RestartCondition::OnFailure), TaskState::Complete),
    ];
    for (task, _) in &mut cases {
        advance_to(&*machine.controller(task), task, TaskState::Running).await;
    }
    open_gate(&machine);
    machine.reopen();
    for (mut task, expected) in cases {
        let exit = machine.container_dir(&task).join(EXIT_FILE);
        until("the end", async || exit.exists()).await;
        advance_to(&*machine.controller(&task), &mut task, TaskState::Complete).await;
        assert_eq!((task.status.state, task.was_lost()), (expected, expected == TaskState::Failed));
    }
    let mut migration = new_task(4, Rules::Compose, RestartCondition::OnFailure);
    advance_to(&*machine.controller(&migration), &mut migration, TaskState::Complete).await;
    assert_eq!(migration.status.state, TaskState::Complete, "the daemon has seen its exit");
}

#[tokio::test]
async fn shim_crash_during_restart_fails_the_task() {
    let Some(mut machine) = Machine::new() else { return };
    let mut task = gated(&machine, 1);
    advance_to(&*machine.controller(&task), &mut task, TaskState::Running).await;
    machine.reopen();
    kill_shim(&machine, &task).await;
    for resumed in [TaskState::Accepted, TaskState::Running] {
        let mut task = task.clone();
        task.status.state = resumed;
        let controller = machine.controller(&task);
        advance_to(&*controller, &mut task, TaskState::Complete).await;
        assert_eq!(task.status.state, TaskState::Failed);
        assert!(task.status.err.starts_with("the container was lost: "), "{}", task.status.err);
        assert!(task.was_lost());
        assert_eq!(task.status.container_status.unwrap().exit_code, Some(137), "as if killed");
    }
    with_timeout(machine.controller(&task).remove()).await.unwrap();
}

#[tokio::test]
async fn shim_crash_fails_the_task() {
    let Some(machine) = Machine::new() else { return };
    let mut task = gated(&machine, 1);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    let shim = processes(&machine, &task).shim;
    let waiting = advance_to(&*controller, &mut task, TaskState::Complete);
    let killing = async {
        // Lets the controller begin to wait for the container first.
        tokio::task::yield_now().await;
        kill_process(Pid::from_raw(shim.pid).unwrap(), Signal::KILL).unwrap();
    };
    tokio::join!(waiting, killing);
    assert_eq!(task.status.state, TaskState::Failed);
    assert!(task.status.err.starts_with("the container was lost: "), "{}", task.status.err);
    assert!(task.was_lost());
}

#[tokio::test]
async fn containers_of_unknown_tasks_are_removed() {
    let Some(mut machine) = Machine::new() else { return };
    let mut tasks = [gated(&machine, 1), gated(&machine, 2), gated(&machine, 3)];
    for task in &mut tasks {
        advance_to(&*machine.controller(task), task, TaskState::Running).await;
    }
    let [known, unknown, ended] = tasks;
    with_timeout(machine.controller(&ended).terminate()).await.unwrap();
    machine.reopen();
    let known_ids = BTreeSet::from([known.id]);
    with_timeout(machine.executor().retain(&known_ids)).await.unwrap();
    assert_eq!(machine.containers(), [known.id.to_string()]);
    assert_eq!(machine.files("records"), [format!("{}.json", known.id)]);
    assert_eq!(machine.controller(&unknown).status(), None);
    // The container of the known task can still be controlled.
    with_timeout(machine.controller(&known).prepare()).await.unwrap();
    with_timeout(machine.controller(&known).terminate()).await.unwrap();
}

#[tokio::test]
async fn incomplete_container_is_replaced() {
    let Some(mut machine) = Machine::new() else { return };
    let mut task = sh(1, "true");
    let dir = machine.container_dir(&task);
    std::fs::create_dir(&dir).unwrap();
    // The temporary file of a daemon that crashed while it wrote the configuration.
    std::fs::write(dir.join(".config.json.1"), "{").unwrap();
    machine.reopen();
    advance_to(&*machine.controller(&task), &mut task, TaskState::Complete).await;
    assert_eq!(task.status.state, TaskState::Complete, "{:?}", task.status);
}

#[tokio::test]
async fn container_lost_before_start_is_created_again() {
    let Some(mut machine) = Machine::new() else { return };
    let mut task = gated(&machine, 1);
    advance_to(&*machine.controller(&task), &mut task, TaskState::Ready).await;
    kill_shim(&machine, &task).await;
    machine.reopen();
    // The agent had not recorded the preparation, and so repeats it.
    task.status.state = TaskState::Accepted;
    open_gate(&machine);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    assert_eq!(task.status.err, "task: non-zero exit (7)");
    assert_eq!(texts(&lines(&*controller, LogOptions::default()).await), ["begun", "over"]);
}
