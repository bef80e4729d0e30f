//! Waits for the end of each run of a program, and then restarts or removes its container.
//!
//! The file of a container stores the `Goal` of the last request, and whether a run has begun. The
//! `Activity` of the daemon is only in memory. A container with a restart policy, for example:
//!
//! ```text
//! event              goal      is_running   activity
//! create             Created   false        None
//! start              Running   true         Starting, then None
//! the program exits  Running   false        Restarting, until the delay has passed
//! the next run       Running   true         Starting, then None
//! swarmd restarts    Running   true         Resuming, until it has found the container
//! stop               Stopped   true         None
//! the program exits  Stopped   false        None
//! ```
//!
//! The goal is stored before the daemon acts on it, so the next daemon completes an interrupted
//! stop or removal. A new daemon *adopts* a container that still runs: it supervises it again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use executor::Controller;
use runtime::ExitStatus;
use runtime::control::Phase;
use types::{Event, Timestamp};

use crate::container::{Activity, Exit, Goal, LocalContainer, State};
use crate::entry::Entry;
use crate::owned_volumes::written_volumes;
use crate::sharing::independent_options;
use crate::{Error, LocalContainers, RemoveOptions, StopOptions, restart};

/// Delay before another attempt to wait for a container whose state is unknown.
const WAIT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay between attempts to write the file of a container.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Exit code of a container that was lost with its machine, as in Docker.
const LOST_EXIT_CODE: i32 = 255;

impl LocalContainers {
    /// Continues with the containers of an earlier daemon: supervises those that run, and starts
    /// those whose restart policy requires it. Needs an async runtime.
    pub fn resume(&self) {
        self.spawn("files of containers", self.clone().retry_failed_writes());
        for entry in self.entries() {
            let this = self.clone();
            self.spawn("container", async move {
                if let Err(error) = this.resume_entry(&entry).await {
                    log_failure(&entry, &error);
                }
            });
        }
    }

    /// Retries failed writes of container files, for example until a full disk has space again.
    async fn retry_failed_writes(self) {
        loop {
            self.shared.write_failed.notified().await;
            tokio::time::sleep(WRITE_RETRY_DELAY).await;
            for entry in self.entries() {
                // The error is not logged, because `Entry` has logged the original failure.
                if entry.flush().await.is_err() {
                    self.shared.write_failed.notify_one();
                }
            }
        }
    }

    async fn resume_entry(&self, entry: &Arc<Entry>) -> Result<(), Error> {
        let container = entry.get();
        let status = &container.status;
        let policy = container.spec.restart;
        if let Goal::Removed { with_volumes } = status.goal {
            return self.remove_entry(entry, RemoveOptions { force: true, with_volumes }).await;
        }
        if status.is_running {
            let adopted = self.adopt(entry).await;
            // A container that cannot be adopted counts as ended, with an unknown exit code.
            if !matches!(adopted, Ok(true)) {
                self.end_run(entry, None).await;
            }
            entry.set_in_memory(|state| state.status.end_activity(Activity::Resuming)).await;
            return adopted.map(drop);
        }
        if restart::should_start_with_daemon(policy, status) {
            let plan_restart = |container: &mut LocalContainer| {
                container.status.goal = Goal::Running;
                container.status.activity = Activity::Restarting;
            };
            entry.set_in_memory(plan_restart).await;
            self.restart_later(entry).await;
        } else if container.spec.auto_remove && status.goal != Goal::Created {
            self.auto_remove(entry);
        }
        Ok(())
    }

    /// Supervises a container that still runs. Returns false if it has ended.
    async fn adopt(&self, entry: &Arc<Entry>) -> Result<bool, Error> {
        let _guard = entry.operation_lock.lock().await;
        let container = entry.get();
        let runtime = self.shared.executor.runtime();
        let Some(handle) = runtime.attach(container.id.as_str()).await? else { return Ok(false) };
        let controller = self.controller(&container, independent_options(&container))?;
        match handle.phase().await? {
            Phase::Exited => return Ok(false),
            // The earlier daemon has ended between creation and start, so the start is repeated.
            Phase::Created => {
                controller.terminate().await?;
                if container.status.goal != Goal::Running {
                    return Ok(false);
                }
                self.begin_run(entry, container.status.restart_count).await?;
            }
            Phase::Running => self.supervise(entry, controller),
        }
        if container.status.goal == Goal::Stopped {
            let this = self.clone();
            let entry = Arc::clone(entry);
            self.spawn("container", async move {
                if let Err(error) = this.stop_entry(&entry, StopOptions::default()).await {
                    log_failure(&entry, &error);
                }
            });
        }
        Ok(true)
    }

    /// Waits for the end of a run in the background.
    pub(crate) fn supervise(&self, entry: &Arc<Entry>, controller: Arc<dyn Controller>) {
        let this = self.clone();
        let entry = Arc::clone(entry);
        let is_adopted = entry.get().status.activity == Activity::Resuming;
        let id = entry.get().id;
        let volumes = self.shared.executor.volumes().clone();
        let written =
            written_volumes(&entry.get().spec).map(|mount| mount.source.clone()).collect();
        volumes.set_local_writes(id, written);
        self.spawn("container", async move {
            let ended = async {
                // Other results of `wait` are ignored: `end_run` reads the exit from the runtime.
                while let Err(executor::Error::Temporary(problem)) = controller.wait().await {
                    let name = &entry.get().name;
                    tracing::warn!(container = name, problem, "failed to wait for a container");
                    tokio::time::sleep(WAIT_RETRY_DELAY).await;
                }
            };
            tokio::select! {
                () = ended => {}
                never = this.report_oom_kills(&entry, is_adopted) => match never {},
            }
            volumes.set_local_writes(id, BTreeSet::new());
            let code = controller.status().and_then(|status| status.exit_code);
            this.end_run(&entry, code).await;
        });
    }

    /// Reports OOM kills of processes in the container for as long as it runs.
    async fn report_oom_kills(&self, entry: &Entry, is_adopted: bool) -> ! {
        let runtime = self.shared.executor.runtime();
        let id = entry.get().id;
        let Ok(Some(handle)) = runtime.attach(id.as_str()).await else {
            std::future::pending::<!>().await;
        };
        let mark_oom = |container: &mut LocalContainer| container.status.exit.is_oom_killed = true;
        let mut kills = handle.oom_kills().await;
        // The earlier daemon has reported the past OOM kills, so they only set the flag.
        if is_adopted && kills.take_new() {
            entry.set_in_memory(mark_oom).await;
        }
        loop {
            kills.next().await;
            entry.set_in_memory(mark_oom).await;
            self.emit_event(&entry.get(), "oom");
        }
    }

    /// Records the end of a run, and then restarts or removes the container if its settings say so.
    /// `code` is the exit code from the container's parent process (the shim), if it has sent one.
    async fn end_run(&self, entry: &Arc<Entry>, code: Option<i32>) {
        let exit = self.exit_status(entry, code).await;
        let container = entry.get();
        // `report_oom_kills` may not have noticed the kill that has ended the run.
        if exit.oom_killed && !container.status.exit.is_oom_killed {
            self.emit_event(&container, "oom");
        }
        let run_time_ns = exit.finished_at_ns.saturating_sub(container.status.started_at);
        let run_time = Duration::from_nanos(run_time_ns);
        let executor = &self.shared.executor;
        executor.report_unmounts(container.id);
        let die_event = executor
            .event(&container.task(), Some(container.image), "die")
            .with("exitCode", exit.code)
            .with("execDuration", run_time.as_secs());
        let is_killed_by_user = entry.is_killed_by_user.load(Ordering::Relaxed);
        let record_exit = |container: &mut LocalContainer| {
            let policy = container.spec.restart;
            let status = &mut container.status;
            status.finished_at = exit.finished_at_ns;
            status.is_running = false;
            status.is_paused = false;
            status.ports.clear();
            status.exit = Exit {
                code: exit.code,
                is_oom_killed: exit.oom_killed,
                error: exit.error.map_or_else(String::new, |fault| fault.to_string()),
            };
            if is_killed_by_user && status.goal == Goal::Running {
                status.goal = Goal::Stopped;
            }
            status.restart_if_due(policy, run_time);
        };
        // At the `die` event, Compose inspects the container to learn whether it restarts. So the
        // event and the new state must become visible together.
        let report = || {
            let time = Timestamp::now();
            executor.report(Event { time, ..die_event });
        };
        entry.record_and_report(record_exit, report).await;
        let container = entry.get();
        if container.state() == State::Restarting {
            self.restart_later(entry).await;
        } else if container.spec.auto_remove && !entry.is_restarted_by_user.load(Ordering::Relaxed)
        {
            self.auto_remove(entry);
        }
    }

    async fn exit_status(&self, entry: &Arc<Entry>, code: Option<i32>) -> ExitStatus {
        let runtime = self.shared.executor.runtime();
        let status = match runtime.attach(entry.get().id.as_str()).await {
            Ok(Some(handle)) => handle.exit_status().ok().flatten(),
            Ok(None) | Err(_) => None,
        };
        // The shim has stored no exit status if the machine has crashed, or the disk is full.
        status.unwrap_or_else(|| ExitStatus {
            code: code.unwrap_or(LOST_EXIT_CODE),
            finished_at_ns: Timestamp::now().0,
            ..ExitStatus::default()
        })
    }

    /// Starts a container again after its delay, unless a user has changed it in the meantime.
    async fn restart_later(&self, entry: &Arc<Entry>) {
        loop {
            let run_count = entry.get().status.run_count;
            let is_waiting = |container: &LocalContainer| {
                container.state() == State::Restarting && container.status.run_count == run_count
            };
            tokio::select! {
                () = tokio::time::sleep(entry.get().status.restart_delay) => {}
                () = entry.until(|container| !is_waiting(container)) => return,
            }
            let _guard = entry.operation_lock.lock().await;
            let container = entry.get();
            if !is_waiting(&container) {
                return;
            }
            let Err(error) = self.begin_run(entry, container.restart_count()).await else { return };
            if entry.get().status.goal != Goal::Running {
                return;
            }
            log_failure(entry, &error);
            // A failed start counts like a failed run.
            let schedule_retry = |container: &mut LocalContainer| {
                let policy = container.spec.restart;
                container.status.restart_if_due(policy, Duration::ZERO);
            };
            entry.set_in_memory(schedule_retry).await;
        }
    }
}

fn log_failure(entry: &Arc<Entry>, error: &Error) {
    let name = &entry.get().name;
    let error = failure::chain(error);
    tracing::error!(container = name, error, "failed to continue with a container");
}
