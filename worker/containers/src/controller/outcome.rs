//! Converts the exit of a container to the result of its task.

use executor::{Error, Exit};
use runtime::{Container, ExitStatus, RuntimeError, Step};
use types::Task;
use types::task::{RestartCondition, TaskCause};

use super::{Inner, temporary};
use crate::sidecars::stopped_error;

/// Exit code of a container that the OOM killer ended: 128 + SIGKILL.
const OOM_EXIT_CODE: i32 = 137;

impl Inner {
    /// The result for the task. The exit code after a shutdown says nothing about its work.
    pub(super) fn outcome(&self, container: &Container, exit: &ExitStatus) -> Result<Exit, Error> {
        if !self.task().is_local() && container.has_seen_shutdown().map_err(temporary)? {
            if self.task().spec.sidecar().is_some() {
                return Err(stopped_error());
            }
            let detail = "its machine was shut down".to_owned();
            return Err(Error::Ended { cause: TaskCause::Lost, detail });
        }
        task_result(exit)
    }
}

/// Converts the exit of a container to the result for its task.
fn task_result(exit: &ExitStatus) -> Result<Exit, Error> {
    match &exit.error {
        Some(fault) if exit.is_of_dead_shim() => {
            tracing::warn!(%fault, "a container has ended together with its shim");
            let detail = "its machine has rebooted, or its shim process was killed".to_owned();
            Err(Error::Ended { cause: TaskCause::Lost, detail })
        }
        Some(fault) => Err(start_error(fault)),
        None => Ok(Exit {
            code: exit.code,
            reason: if exit.oom_killed && exit.code == OOM_EXIT_CODE {
                "out of memory".to_owned()
            } else {
                String::new()
            },
        }),
    }
}

/// Whether the exit code 0 would end the task for good, although it may be a server. Under Compose's
/// rules, servers and migrations have the same restart policy. A machine that shuts down without
/// `swarmd --stop-containers` signals the containers, to which servers respond with this code. A
/// migration that ends at such a time runs again, as it does with each `docker compose up`.
pub(super) fn may_be_server(task: &Task) -> bool {
    task.spec.rules().completes_without_job()
        && task.spec.restart_policy.condition == RestartCondition::OnFailure
        && task.job_iteration.is_none()
}

pub(super) fn start_error(fault: &RuntimeError) -> Error {
    if fault.step == Step::NetworkOwnerDied {
        return stopped_error();
    }
    Error::Fatal(format!("starting container failed: {fault}"))
}
