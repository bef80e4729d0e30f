//! Tasks with named volumes: a task starts only when its predecessor has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use executor::Error;
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::sync::watch;
use types::container_spec::MountKind;
use types::{Task, TaskId, TaskState};

/// How long the start of a task waits for the previous task of its slot before it fails with a
/// temporary error.
const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(5);

/// The current version of each task with named volumes, as its controller publishes it.
#[derive(Default)]
pub(crate) struct VolumeTasks(Mutex<BTreeMap<TaskId, watch::Receiver<Arc<Task>>>>);

impl VolumeTasks {
    /// Adds a task if it has named volumes. The entry expires when the sender is dropped, which
    /// `has_changed` reports as an error.
    pub(crate) fn add(&self, task: &watch::Sender<Arc<Task>>) {
        let id = task.borrow().id;
        if has_named_volumes(&task.borrow()) {
            let mut tasks = self.0.lock();
            tasks.retain(|_, task| task.has_changed().is_ok());
            tasks.insert(id, task.subscribe());
        }
    }

    /// Waits until the previous task of the same replica (slot) has stopped. The managers replace a
    /// task immediately if its node seems to be down. When the node returns, both tasks are on it,
    /// and two databases must never use the same files.
    pub(crate) async fn wait_for_predecessor(
        &self,
        task: &Task,
        runtime: &Runtime,
    ) -> Result<(), Error> {
        if !has_named_volumes(task) {
            return Ok(());
        }
        let others: Vec<watch::Receiver<Arc<Task>>> = {
            let tasks = self.0.lock();
            let known = tasks.values().filter(|task| task.has_changed().is_ok());
            known.cloned().collect()
        };
        for other in others {
            let earlier = Arc::clone(&other.borrow());
            let is_same_slot = earlier.id != task.id
                && (earlier.service_id, earlier.slot) == (task.service_id, task.slot);
            // There is no wait for a predecessor that should still run, as in a start-first update.
            if is_same_slot && earlier.desired_state > TaskState::Running {
                let stopped =
                    tokio::time::timeout(PREDECESSOR_WAIT_MAX, until_exited(runtime, earlier.id));
                if stopped.await.is_err() {
                    return Err(Error::Temporary(format!(
                        "waiting for task {} to stop, which uses the same volumes",
                        earlier.id
                    )));
                }
            }
        }
        Ok(())
    }
}

fn has_named_volumes(task: &Task) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
}

/// Waits until the container of a task has exited, if there is one.
async fn until_exited(runtime: &Runtime, task: TaskId) {
    // Errors are ignored: a container that cannot be reached counts as stopped.
    if let Ok(Some(container)) = runtime.attach(&task.to_string()).await {
        drop(container.wait().await);
    }
}
