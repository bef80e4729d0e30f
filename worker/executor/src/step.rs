//! State machine of a task.
//!
//! [`action`] decides from the current and the desired state, and [`step`] carries it out. States
//! only advance. A temporary error repeats the step. A fatal error rejects a task that has not
//! begun to start, and fails it afterwards.
//!
//! ```text
//! state   assigned -> accepted -> preparing -> ready -> starting -> running -> complete or failed
//! call                            prepare               start       wait       (by the exit code)
//! any state that is not final -> shutdown, if that is desired
//! ```

use std::time::Duration;

use types::task::TaskCause;
use types::{Task, TaskState};

use crate::{Controller, Error, Exit};

/// Delay before a request that failed temporarily is repeated, as in Docker's swarm mode.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The status message of a running task. As in Docker, it stays if the task then fails.
const STARTED_MESSAGE: &str = "started";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Wait for a change of the task.
    Rest,
    /// Report that the node has accepted the task.
    Accept,
    /// Report that the preparation starts.
    BeginPrepare,
    Prepare,
    /// Report that the container starts.
    BeginStart,
    Start,
    /// Wait for the container to exit.
    Wait,
    Shutdown,
}

/// Returns the next action for a task in `state` that should reach `desired`. States compare in the
/// order of the lifecycle, and the final ones come last.
#[must_use]
pub fn action(state: TaskState, desired: TaskState) -> Action {
    if state.is_terminal() {
        return Action::Rest;
    }
    // The later desired state `Remove` requires a shutdown too.
    if desired >= TaskState::Shutdown {
        return Action::Shutdown;
    }
    match state {
        // The task is not assigned to a node yet.
        TaskState::New | TaskState::Pending => Action::Rest,
        TaskState::Assigned => Action::Accept,
        TaskState::Accepted => Action::BeginPrepare,
        TaskState::Preparing => Action::Prepare,
        TaskState::Ready if desired > TaskState::Ready => Action::BeginStart,
        TaskState::Ready => Action::Rest,
        TaskState::Starting => Action::Start,
        TaskState::Running => Action::Wait,
        TaskState::Complete
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Remove
        | TaskState::Orphaned => Action::Rest,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing to do until the task changes.
    Rest,
    /// The task has a new state.
    Moved {
        state: TaskState,
        /// The status message for users. After a failure, it names the phase that has failed.
        message: &'static str,
        /// The error, or empty.
        err: String,
        /// The cause of the error.
        cause: Option<TaskCause>,
    },
    /// The step failed temporarily and is repeated after [`RETRY_DELAY`].
    Retry { err: String },
}

/// Executes the next action of `task`. Cancel safe: a step that was dropped can be repeated.
pub async fn step(task: &Task, controller: &dyn Controller) -> Outcome {
    let state = task.status.state;
    match action(state, task.desired_state) {
        Action::Rest => Outcome::Rest,
        Action::Accept => moved(TaskState::Accepted, "accepted"),
        Action::BeginPrepare => moved(TaskState::Preparing, "preparing"),
        Action::Prepare => match controller.prepare().await {
            Ok(()) => moved(TaskState::Ready, "prepared"),
            Err(error) => outcome_of_error(state, "preparing", error),
        },
        Action::BeginStart => moved(TaskState::Starting, "starting"),
        Action::Start => match controller.start().await {
            // The container has already exited. Reporting it as running, however briefly, would
            // attract connections and let an update stop the previous task.
            Ok(()) if has_exited(controller) => wait(state, controller).await,
            Ok(()) => moved(TaskState::Running, STARTED_MESSAGE),
            Err(error) => outcome_of_error(state, "starting", error),
        },
        Action::Wait => wait(state, controller).await,
        Action::Shutdown => match controller.shutdown().await {
            Ok(()) => moved(TaskState::Shutdown, "shutdown"),
            Err(error) => outcome_of_error(state, "shutdown", error),
        },
    }
}

fn has_exited(controller: &dyn Controller) -> bool {
    controller.status().is_some_and(|status| status.exit_code.is_some())
}

async fn wait(from: TaskState, controller: &dyn Controller) -> Outcome {
    match controller.wait().await {
        Ok(exit) => outcome_of_exit(&exit),
        Err(error) => outcome_of_error(from, STARTED_MESSAGE, error),
    }
}

fn moved(state: TaskState, message: &'static str) -> Outcome {
    Outcome::Moved { state, message, err: String::new(), cause: None }
}

/// Converts the error of a step in the state `from` to a retry, a rejection or a failure.
fn outcome_of_error(from: TaskState, failure_message: &'static str, error: Error) -> Outcome {
    let (cause, detail) = match error {
        Error::Temporary(err) => return Outcome::Retry { err },
        Error::Fatal(detail) => (TaskCause::Other, detail),
        Error::Ended { cause, detail } => (cause, detail),
    };
    let state = if from < TaskState::Starting { TaskState::Rejected } else { TaskState::Failed };
    Outcome::Moved {
        state,
        message: failure_message,
        err: cause.error(&detail),
        cause: Some(cause),
    }
}

fn outcome_of_exit(exit: &Exit) -> Outcome {
    if exit.code == 0 {
        return moved(TaskState::Complete, "finished");
    }
    let cause = TaskCause::Exited(exit.code);
    let err = cause.error(&exit.reason);
    Outcome::Moved { state: TaskState::Failed, message: STARTED_MESSAGE, err, cause: Some(cause) }
}

#[cfg(test)]
mod tests;
