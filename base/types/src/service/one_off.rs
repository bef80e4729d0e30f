//! One-off jobs, which run a command of a user with the settings of a service.
//!
//! Such a job lacks the label of its stack, so deployments, prunes and rollbacks do not see it. Its
//! program only starts when a client has attached. No output is thus lost, and a task that replaces
//! a lost one never repeats the command.

use std::time::Duration;

use crate::stack::STACK_LABEL;
use crate::{Labels, TaskSpec};

/// The container label that marks a one-off job. It names the service that was copied.
pub const RUN_LABEL: &str = "swarm.run";

/// The label of a one-off job that names the stack of that service.
pub const RUN_STACK_LABEL: &str = "swarm.run.stack";

/// How long a job stays after its end, so that users can read its logs.
pub const KEPT_FOR: Duration = Duration::from_secs(3600);

impl TaskSpec {
    /// Whether it is that of a one-off job.
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        self.container.labels.contains_key(RUN_LABEL)
    }
}

/// The stack whose deployers may use the object with these labels.
#[must_use]
pub fn owning_stack(labels: &Labels) -> Option<&String> {
    labels.get(STACK_LABEL).or_else(|| labels.get(RUN_STACK_LABEL))
}

impl crate::deployer::Confinement {
    /// Whether an object with these labels belongs to one of the stacks. Its name does not count.
    #[must_use]
    pub fn owns(&self, labels: &Labels) -> bool {
        owning_stack(labels).is_some_and(|stack| self.has_stack(stack))
    }
}
