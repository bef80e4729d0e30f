//! Tables for the state machine, with a scripted controller.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use types::TaskStatus;
use types::logs::LogOptions;
use types::task::ContainerStatus;

use super::*;
use crate::LogStream;

/// Records the requests and returns `answer` for each. If that is `Ok`, `wait` returns `exit`.
struct ScriptedController {
    answer: Result<(), Error>,
    exit: Exit,
    requests: Mutex<Vec<&'static str>>,
}

impl ScriptedController {
    fn new(answer: Result<(), Error>, exit: Exit) -> Self {
        Self { answer, exit, requests: Mutex::new(vec![]) }
    }

    fn note(&self, request: &'static str) -> Result<(), Error> {
        self.requests.lock().push(request);
        self.answer.clone()
    }
}

#[boxed::future]
impl Controller for ScriptedController {
    async fn update(&self, _: Arc<Task>) -> Result<(), Error> {
        self.note("update")
    }
    async fn prepare(&self) -> Result<(), Error> {
        self.note("prepare")
    }
    async fn start(&self) -> Result<(), Error> {
        self.note("start")
    }
    async fn wait(&self) -> Result<Exit, Error> {
        self.note("wait")?;
        Ok(self.exit.clone())
    }
    async fn shutdown(&self) -> Result<(), Error> {
        self.note("shutdown")
    }
    async fn terminate(&self) -> Result<(), Error> {
        self.note("terminate")
    }
    async fn remove(&self) -> Result<(), Error> {
        self.note("remove")
    }
    fn status(&self) -> Option<ContainerStatus> {
        None
    }
    fn problem(&self) -> watch::Receiver<String> {
        let (_sender, receiver) = watch::channel(String::new());
        receiver
    }
    fn logs(&self, _: LogOptions) -> LogStream {
        Box::pin(futures::stream::empty())
    }
}

fn task_in_state(state: TaskState, desired: TaskState) -> Task {
    Task {
        status: TaskStatus { state, ..TaskStatus::default() },
        desired_state: desired,
        ..types::testing::task(1)
    }
}

/// Advances a task until it rests or needs a retry. Returns the state, message and error (empty for
/// none) of each step. A retry has the message `retry`.
async fn advance(
    from: TaskState,
    desired: TaskState,
    controller: &ScriptedController,
) -> Vec<(TaskState, &'static str, String)> {
    let mut task = task_in_state(from, desired);
    let mut steps = vec![];
    loop {
        match step(&task, controller).await {
            Outcome::Rest => return steps,
            Outcome::Moved { state, message, err, cause } => {
                assert_eq!(cause.is_none(), err.is_empty(), "each error has a cause");
                assert!(state > task.status.state, "states only grow");
                task.status.state = state;
                steps.push((state, message, err));
            }
            Outcome::Retry { err } => {
                steps.push((task.status.state, "retry", err));
                return steps;
            }
        }
    }
}

/// The result of [`advance`] with borrowed errors, so that it can be compared with literals.
type History<'a> = Vec<(TaskState, &'static str, &'a str)>;

fn history<'a>(steps: &'a [(TaskState, &'static str, String)]) -> History<'a> {
    steps.iter().map(|(state, message, err)| (*state, *message, err.as_str())).collect()
}

#[tokio::test]
async fn successful_task_passes_all_states() {
    use TaskState::*;
    let controller = ScriptedController::new(Ok(()), Exit::default());
    let steps = advance(Assigned, Running, &controller).await;
    assert_eq!(
        history(&steps),
        [
            (Accepted, "accepted", ""),
            (Preparing, "preparing", ""),
            (Ready, "prepared", ""),
            (Starting, "starting", ""),
            (Running, "started", ""),
            (Complete, "finished", ""),
        ]
    );
    assert_eq!(*controller.requests.lock(), ["prepare", "start", "wait"]);
}

#[tokio::test]
async fn task_with_desired_state_ready_is_not_started() {
    let controller = ScriptedController::new(Ok(()), Exit::default());
    let steps = advance(TaskState::Assigned, TaskState::Ready, &controller).await;
    let (last_state, ..) = steps.last().unwrap();
    assert_eq!(*last_state, TaskState::Ready);
    assert_eq!(*controller.requests.lock(), ["prepare"]);
}

#[tokio::test]
async fn errors_reject_task_before_start_and_fail_it_afterwards() {
    use TaskState::*;
    let fatal = || Err(Error::Fatal("no such image: x".to_owned()));
    // The message names the step that has failed, or for a running task its last one.
    for (from, desired, to, message) in [
        (Preparing, Running, Rejected, "preparing"),
        (Starting, Running, Failed, "starting"),
        (Running, Running, Failed, "started"),
        (Running, Shutdown, Failed, "shutdown"),
        (Accepted, Remove, Rejected, "shutdown"),
    ] {
        let controller = ScriptedController::new(fatal(), Exit::default());
        assert_eq!(
            history(&advance(from, desired, &controller).await),
            [(to, message, "no such image: x")],
            "{from} -> {desired}"
        );
    }
}

#[tokio::test]
async fn temporary_errors_of_the_controller_are_retried() {
    use TaskState::*;
    for (from, desired) in
        [(Preparing, Running), (Starting, Running), (Running, Running), (Running, Shutdown)]
    {
        let controller =
            ScriptedController::new(Err(Error::Temporary("busy".to_owned())), Exit::default());
        assert_eq!(history(&advance(from, desired, &controller).await), [(from, "retry", "busy")]);
    }
}

#[tokio::test]
async fn exit_code_determines_final_state() {
    // Only the code decides: with code 0, the process that ran out of memory was not the main one.
    for (code, reason, expected_state, expected_err) in [
        (0, "", TaskState::Complete, ""),
        (0, "out of memory", TaskState::Complete, ""),
        (3, "", TaskState::Failed, "task: non-zero exit (3)"),
        (137, "out of memory", TaskState::Failed, "task: non-zero exit (137): out of memory"),
    ] {
        let exit = Exit { code, reason: reason.to_owned() };
        let controller = ScriptedController::new(Ok(()), exit);
        let steps = advance(TaskState::Running, TaskState::Running, &controller).await;
        let (state, _, err) = history(&steps)[0];
        assert_eq!((state, err), (expected_state, expected_err));
    }
}

#[tokio::test]
async fn shutdown_is_reported_unless_the_state_is_final() {
    for from in TaskState::ALL {
        for desired in [TaskState::Shutdown, TaskState::Remove] {
            let controller = ScriptedController::new(Ok(()), Exit::default());
            let steps = advance(from, desired, &controller).await;
            if from.is_terminal() {
                assert!(steps.is_empty(), "{from} is a final state");
            } else {
                assert_eq!(history(&steps), [(TaskState::Shutdown, "shutdown", "")]);
                assert_eq!(*controller.requests.lock(), ["shutdown"]);
            }
        }
    }
}
