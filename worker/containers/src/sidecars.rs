//! Tasks that run in the network namespace of another task, their *sidecar*.
//!
//! The namespace outlasts the sidecar, and its default route then bypasses a VPN. So the program of
//! a *guest* only runs while that of its sidecar does:
//!
//! ```text
//! the sidecar starts     its network opens, once it is ready if it is a tunnel; guests are created
//! the sidecar must stop  its network closes, its guests stop, and only then it gets its signal
//! the sidecar exits      the shims of its guests kill them, also without a daemon
//! ```
//!
//! Such a guest counts as lost, so the managers replace it whatever its restart policy is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use executor::Error;
use futures::future::join_all;
use runtime::Container;
use tokio::sync::watch;
use tokio::time::timeout;
use types::stack::STACK_LABEL;
use types::task::TaskCause;
use types::{Task, TaskId};

use crate::problem::temporary;
use crate::shared::Shared;

/// After this time, a guest reports that it waits, or gives up a node that its sidecar has left.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// The tasks of this node whose networks other tasks can join, now or after their start.
#[derive(Default)]
pub(crate) struct Sidecars(watch::Sender<BTreeMap<TaskId, Candidate>>);

struct Candidate {
    task: Arc<Task>,
    /// Set while its network is open.
    container: Option<Container>,
}

impl Candidate {
    fn is_sidecar_of(&self, guest: &Task) -> bool {
        let [own, other] =
            [&*self.task, guest].map(|task| task.spec.container.labels.get(STACK_LABEL));
        guest.spec.sidecar() == Some(&*self.task.service_name) && own == other
    }
}

impl Sidecars {
    /// Adds any task with Compose's rules, because a rollback can return a guest without marking
    /// its sidecar again.
    pub(crate) fn add(&self, task: &Arc<Task>) {
        if task.spec.compose.is_some() && task.is_runnable() && !task.status.state.is_terminal() {
            let candidate = Candidate { task: Arc::clone(task), container: None };
            self.0.send_modify(|candidates| drop(candidates.insert(task.id, candidate)));
        }
    }

    /// Lets guests join the network of a task, unless it has been closed.
    pub(crate) fn open(&self, task: TaskId, container: &Container) {
        self.0.send_if_modified(|candidates| {
            let candidate = candidates.get_mut(&task);
            candidate
                .is_some_and(|candidate| candidate.container.replace(container.clone()).is_none())
        });
    }

    pub(crate) fn close(&self, task: TaskId) {
        self.0.send_if_modified(|candidates| candidates.remove(&task).is_some());
    }

    pub(crate) fn is_open(&self, task: TaskId) -> bool {
        self.0.borrow().get(&task).is_some_and(|candidate| candidate.container.is_some())
    }

    /// The sidecar of a task, if its network is open.
    pub(crate) fn find(&self, guest: &Task) -> Option<(TaskId, Container)> {
        let candidates = self.0.borrow();
        let mut own = candidates.values().filter(|candidate| candidate.is_sidecar_of(guest));
        own.find_map(|candidate| Some((candidate.task.id, candidate.container.clone()?)))
    }

    /// Waits for a while until a task can join its sidecar, if it has one.
    pub(crate) async fn wait_until_open(&self, guest: &Task) -> Result<(), Error> {
        let Some(name) = guest.spec.sidecar() else { return Ok(()) };
        let mut changes = self.0.subscribe();
        let opened =
            async { while self.find(guest).is_none() && changes.changed().await.is_ok() {} };
        if timeout(WAIT_MAX, opened).await.is_ok() {
            Ok(())
        } else if self.0.borrow().values().any(|candidate| candidate.is_sidecar_of(guest)) {
            Err(waiting_error(name))
        } else {
            let detail = format!("its sidecar {name} has left the node");
            Err(Error::Ended { cause: TaskCause::Lost, detail })
        }
    }
}

pub(crate) fn waiting_error(sidecar: &str) -> Error {
    Error::Temporary(format!("waiting for its sidecar {sidecar}"))
}

/// The result of a guest that has ended because of its sidecar.
pub(crate) fn stopped_error() -> Error {
    Error::Ended { cause: TaskCause::Lost, detail: "its sidecar has stopped".to_owned() }
}

impl Shared {
    /// Closes the network of a task, and stops its guests. A guest is recorded before it checks that
    /// the network is open and starts, so none escapes.
    pub(crate) async fn stop_guests(self: &Arc<Self>, sidecar: TaskId) -> Result<(), Error> {
        self.sidecars.close(sidecar);
        let stops = self.records.guests_of(sidecar).into_iter().map(|guest| self.stop_guest(guest));
        join_all(stops).await.into_iter().collect()
    }

    async fn stop_guest(self: &Arc<Self>, guest: TaskId) -> Result<(), Error> {
        let found = self.runtime.attach(guest.as_str()).await.map_err(temporary)?;
        let Some(container) = found else { return Ok(()) };
        if container.exit_status().map_err(temporary)?.is_some() {
            return Ok(());
        }
        let stored = self.blocking(move |shared| shared.records.get(guest)).await;
        let Some(record) = stored else { return Ok(()) };
        // Without the note, the exit code would count as its result. It must stop nevertheless.
        if let Err(error) = container.note_shutdown() {
            tracing::warn!(task = %guest, %error, "failed to note the stop of a sidecar");
        }
        container.stop(record.stop_signal, record.grace()).await.map(drop).map_err(temporary)
    }
}
