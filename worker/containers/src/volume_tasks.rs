//! Tasks with named volumes: a task starts only when its predecessor has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use executor::Error;
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::sync::watch;
use types::container_spec::MountKind;
use types::volume_layout::data_binds;
use types::{Task, TaskId, TaskState};

use crate::shared::Shared;

/// How long the start of a task waits for the previous task of its slot. It then fails with a
/// temporary error, and the agent retries it.
const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(5);

/// The latest state of each task with data, which the controller of the task publishes.
#[derive(Default)]
pub(crate) struct VolumeTasks(Mutex<BTreeMap<TaskId, watch::Receiver<Arc<Task>>>>);

impl VolumeTasks {
    /// Adds a task if it has named volumes or writes to a path. The entry expires when the sender is dropped.
    pub(crate) fn add(&self, sender: &watch::Sender<Arc<Task>>) {
        let task = Arc::clone(&sender.borrow());
        if has_named_volumes(&task) || data_binds(&task.spec.container).next().is_some() {
            let mut receivers = self.0.lock();
            receivers.retain(|_, receiver| has_controller(receiver));
            receivers.insert(task.id, sender.subscribe());
        }
    }

    fn all(&self) -> Vec<Arc<Task>> {
        let receivers = self.0.lock();
        let present = receivers.values().filter(|receiver| has_controller(receiver));
        present.map(|receiver| Arc::clone(&receiver.borrow())).collect()
    }

    /// The tasks that should run.
    pub(crate) fn runnable(&self) -> Vec<Arc<Task>> {
        self.all().into_iter().filter(|task| task.is_runnable()).collect()
    }

    pub(crate) fn get(&self, id: TaskId) -> Option<Arc<Task>> {
        self.0.lock().get(&id).map(|receiver| Arc::clone(&receiver.borrow()))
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
        for other in self.predecessors(task) {
            let waiting = tokio::time::timeout(PREDECESSOR_WAIT_MAX, until_exited(runtime, other));
            let cause = match waiting.await {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => format!(": {}", Error::temporary(&error)),
                Err(_elapsed) => String::new(),
            };
            return Err(Error::Temporary(format!(
                "waiting for task {other} to stop, which uses the same volumes{cause}"
            )));
        }
        Ok(())
    }

    /// The stopping tasks of the same slot. In a start-first update, the old task is none of them.
    fn predecessors(&self, task: &Task) -> Vec<TaskId> {
        let mut others = self.all();
        // Restored managers can create a service again without knowing that its old task runs.
        others.retain(|other| other.service_name == task.service_name && other.slot == task.slot);
        others.retain(|other| other.id != task.id && other.desired_state > TaskState::Running);
        others.iter().map(|other| other.id).collect()
    }
}

impl Shared {
    /// Waits before a task changes the files of its project, because its predecessor can write to
    /// them until it has stopped.
    pub(crate) async fn wait_for_files(&self, task: &Task) -> Result<(), Error> {
        if !task.spec.container.mounts.iter().any(|mount| task.spec.is_project_path(mount)) {
            return Ok(());
        }
        for other in self.volume_tasks.predecessors(task) {
            until_exited(&self.runtime, other).await.map_err(|error| Error::temporary(&error))?;
            // Its own controller does this too, but possibly later.
            let volumes = self.volumes.clone();
            background::blocking(move || volumes.leave_files(other)).await;
        }
        Ok(())
    }
}

/// Whether the controller, which owns the sender, still exists.
fn has_controller(receiver: &watch::Receiver<Arc<Task>>) -> bool {
    receiver.has_changed().is_ok()
}

/// Anonymous volumes, whose source is empty, do not count.
fn has_named_volumes(task: &Task) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(|mount| mount.kind == MountKind::Volume && !mount.source.is_empty())
}

/// Waits until the container of a task has exited, if there is one. After an error, it may still run.
async fn until_exited(runtime: &Runtime, task: TaskId) -> Result<(), runtime::Error> {
    let exited = match runtime.attach(task.as_str()).await {
        Ok(Some(container)) => container.wait().await.map(drop),
        other => other.map(drop),
    };
    // Damaged files of a container that has ended must not block its slot forever.
    if exited.is_err() && runtime.may_have_processes(task.as_str())? { exited } else { Ok(()) }
}
