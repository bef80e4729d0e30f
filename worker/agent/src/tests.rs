//! The agent with scripted managers and simulated containers, in memory.

mod logs;
mod machine;
mod manager;
mod sessions;
mod tasks;

use types::{Task, TaskState, TaskStatus};

/// An assigned task that should run.
pub(crate) fn task(number: u128) -> Task {
    Task {
        status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        ..types::testing::task(number)
    }
}

/// Like [`task`], with another desired state.
fn task_desiring(number: u128, desired_state: TaskState) -> Task {
    Task { desired_state, ..task(number) }
}
