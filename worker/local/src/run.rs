//! Runs of containers: from the request of a user, or of the restart policy, to the program.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use containers::LocalOptions;
use executor::Controller;
use runtime::Container;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use types::Timestamp;

use crate::container::{Activity, Exit, Goal, LocalContainer, State, Status};
use crate::entry::Entry;
use crate::step::crash_point;
use crate::{Error, LocalContainers};

/// Time for which a start waits for something temporary, such as a volume that another container
/// fills.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum time for which clients delay a program while they connect to it.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);

/// A created container whose program waits for clients to attach. It starts when each client has
/// dropped its `PreparedRun`, or after a time limit.
#[derive(Debug)]
pub struct PreparedRun {
    pub container: Container,
    _blocker: mpsc::Sender<()>,
}

impl LocalContainers {
    /// Starts a container. Returns false if it already runs, or waits for its restart.
    pub async fn start(&self, key: &str) -> Result<bool, Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        self.run_to_completion(async move { this.start_entry(&entry).await }).await
    }

    /// Waits for the next start of a container, so that a client can connect to the program before
    /// it writes anything. The receiver fails if the container is removed.
    pub fn next_run(&self, key: &str) -> Result<oneshot::Receiver<PreparedRun>, Error> {
        let entry = self.entry(key)?;
        let (sender, receiver) = oneshot::channel();
        let mut waiting_clients = entry.waiting_clients();
        // Forgets the clients that have disconnected.
        waiting_clients.retain(|client| !client.is_closed());
        waiting_clients.push(sender);
        Ok(receiver)
    }

    pub(crate) async fn start_entry(&self, entry: &Arc<Entry>) -> Result<bool, Error> {
        entry.wait_for_adoption().await;
        let _guard = entry.operation_lock.lock().await;
        let container = entry.get();
        match container.state() {
            State::Running | State::Restarting => return Ok(false),
            State::Paused => return Err(container.conflict("is paused: unpause it instead")),
            State::Removing | State::Dead => return Err(container.conflict("is being removed")),
            State::Created | State::Exited => {}
        }
        let restart_count = 0;
        let begun = self.begin_run(entry, restart_count).await;
        if begun.is_err() && container.spec.auto_remove {
            self.auto_remove(entry);
        }
        begun.map(|()| true)
    }

    /// Begins a run. `restart_count` is 0 for a start by a user, and positive for a start by the
    /// restart policy. The caller has locked `operation_lock`.
    pub(crate) async fn begin_run(
        &self,
        entry: &Arc<Entry>,
        restart_count: u32,
    ) -> Result<(), Error> {
        let previous = entry.get().status.clone();
        let is_by_policy = restart_count > 0;
        // A restart, by the policy or by a user, keeps the published ports of the last run.
        let keeps_ports =
            previous.goal == Goal::Running || entry.is_restarted_by_user.load(Ordering::Relaxed);
        let mark_starting = |container: &mut LocalContainer| {
            container.refuse_if_removing()?;
            // A user may have stopped the container since the caller has decided to restart it.
            if is_by_policy && container.status.goal != Goal::Running {
                return Err(container.conflict("was stopped"));
            }
            container.status = Status {
                goal: Goal::Running,
                is_running: true,
                started_at: Timestamp::now().0,
                finished_at: previous.finished_at,
                restart_count,
                activity: Activity::Starting,
                is_disconnected: previous.is_disconnected,
                run_count: previous.run_count + 1,
                restart_delay: previous.restart_delay,
                // Until the program runs, the container shows how it ended before.
                exit: previous.exit.clone(),
                ..Status::default()
            };
            Ok(())
        };
        entry.save(mark_starting).await?;
        crash_point();
        entry.is_killed_by_user.store(false, Ordering::Relaxed);
        entry.is_restarted_by_user.store(false, Ordering::Relaxed);
        let container = entry.get();
        let launching = async {
            self.check_project_volumes(&container.spec)?;
            self.check_second_server(&container).await?;
            let options = self.options(&container).await?;
            let networks = container.networks()?.keeping_ports(keeps_ports);
            let executor = &self.shared.executor;
            executor.networks().check_existence(&networks)?;
            executor.networks().set_container(container.id, networks);
            self.launch(entry, self.controller(&container, options)?).await
        };
        let launched = launching.await;
        if let Err(error) = &launched {
            let exit =
                Exit { code: error.exit_code(), error: error.to_string(), ..Exit::default() };
            let mark_failed = |container: &mut LocalContainer| {
                let status = &mut container.status;
                status.is_running = false;
                // A restart that a user has stopped is not a failure, so the result of the last run
                // remains.
                if !is_by_policy || status.goal == Goal::Running {
                    status.exit = exit;
                }
                status.started_at = previous.started_at;
                status.added_networks.clone_from(&previous.added_networks);
                status.ports.clear();
                // Restore the previous goal, unless a user has stopped the container meanwhile.
                if status.goal == Goal::Running {
                    status.goal = previous.goal;
                }
                status.end_activity(Activity::Starting);
            };
            entry.record(mark_failed).await;
        }
        launched
    }

    /// Creates the container, starts its program, and supervises it. Nothing runs after an error.
    async fn launch(
        &self,
        entry: &Arc<Entry>,
        controller: Arc<dyn Controller>,
    ) -> Result<(), Error> {
        let started = tokio::select! {
            started = self.run_program(entry, &*controller) => started,
            () = entry.until(|container| container.status.goal != Goal::Running) => {
                let reason = "it was stopped before its program ran";
                Err(executor::Error::Fatal(reason.to_owned()))
            }
        };
        let status = controller.status();
        if let Err(reason) = started {
            if let Err(error) = controller.terminate().await {
                let name = &entry.get().name;
                tracing::warn!(container = name, %error, "failed to clean up after a failed start");
            }
            let exit_code = status.and_then(|status| status.exit_code);
            return Err(Error::Start { reason: reason.to_string(), exit_code });
        }
        let mark_running = |container: &mut LocalContainer| {
            container.status.exit = Exit::default();
            container.status.end_activity(Activity::Starting);
        };
        entry.set_in_memory(mark_running).await;
        self.emit_event(&entry.get(), "start");
        self.supervise(entry, controller);
        self.announce_address(&entry.get()).await;
        Ok(())
    }

    /// The controller for a run: the executor's object that prepares, starts and awaits it.
    pub(crate) fn controller(
        &self,
        container: &LocalContainer,
        options: LocalOptions,
    ) -> Result<Arc<dyn Controller>, Error> {
        let mut task = container.task();
        let spec = Arc::make_mut(&mut task.spec);
        spec.container.hostname = self.hostname(container);
        spec.networks = container.networks()?.targets();
        let executor = &self.shared.executor;
        Ok(executor.local_controller(Arc::new(task), options))
    }

    /// Creates the container, and starts its program after waiting clients have connected.
    async fn run_program(
        &self,
        entry: &Arc<Entry>,
        controller: &dyn Controller,
    ) -> Result<(), executor::Error> {
        retry_temporary(|| controller.prepare()).await?;
        crash_point();
        // A restarted daemon must know the published ports as soon as the program runs.
        let ports = controller.status().map(|status| status.ports).unwrap_or_default();
        if !ports.is_empty() {
            entry.record(|container| container.status.ports = ports).await;
        }
        let waiting = std::mem::take(&mut *entry.waiting_clients());
        let runtime = self.shared.executor.runtime();
        // If the container cannot be opened, the clients are dropped, and the start continues.
        if !waiting.is_empty()
            && let Ok(Some(container)) = runtime.attach(entry.get().id.as_str()).await
        {
            // Nothing is ever sent: the channel closes when all clients have dropped their senders.
            let (blocker, mut all_attached) = mpsc::channel(1);
            for client in waiting {
                let run = PreparedRun { container: container.clone(), _blocker: blocker.clone() };
                // The client may have disconnected.
                drop(client.send(run));
            }
            drop(blocker);
            let _ = tokio::time::timeout(ATTACH_TIMEOUT, all_attached.recv()).await;
        }
        retry_temporary(|| controller.start()).await?;
        crash_point();
        Ok(())
    }
}

/// Repeats a request while something temporary prevents it.
pub(crate) async fn retry_temporary<T, F>(
    mut request: impl FnMut() -> F,
) -> Result<T, executor::Error>
where
    F: Future<Output = Result<T, executor::Error>>,
{
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match request().await {
            Err(executor::Error::Temporary(_)) if Instant::now() < deadline => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
