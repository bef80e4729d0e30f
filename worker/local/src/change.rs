//! Stops, restarts, kills, pauses, renames and unlinks containers. A `key` is a name, ID or ID
//! prefix. Each change runs in a background task, so that it completes if its caller goes away.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use runtime::Container;
use tokio::time::timeout;
use types::container_spec::Signal;

use crate::container::{Activity, Goal, LocalContainer, State};
use crate::containers::register_with_executor;
use crate::entry::Entry;
use crate::step::crash_point;
use crate::{Error, LocalContainers, names};

/// Time for which `rename` waits until the end of an exiting container is recorded.
const END_RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// Settings of a stop that override those of the container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StopOptions {
    pub signal: Option<Signal>,
    /// Time after which the container is killed.
    pub grace: Option<Duration>,
}

impl LocalContainers {
    /// Stops a container, and kills it after the grace period. Returns false if it neither runs nor
    /// restarts.
    pub async fn stop(&self, key: &str, options: StopOptions) -> Result<bool, Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let stopping = async move {
            let was_running = this.stop_entry(&entry, options).await?;
            entry.flush().await.map(|()| was_running)
        };
        self.run_to_completion(stopping).await
    }

    /// Stops a container if it runs, and starts it.
    pub async fn restart(&self, key: &str, options: StopOptions) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let restarting = async move {
            // Set before the stop, this keeps the stop from removing a container with `--rm`.
            entry.is_restarted_by_user.store(true, Ordering::Relaxed);
            let was_running = this.stop_entry(&entry, options).await?;
            // If nothing was stopped, the start is an ordinary one.
            entry.is_restarted_by_user.store(was_running, Ordering::Relaxed);
            this.start_entry(&entry).await?;
            this.emit_event(&entry.get(), "restart");
            Ok(())
        };
        self.run_to_completion(restarting).await
    }

    /// Like [`Self::stop`], but it succeeds even if the stop cannot be written to disk.
    pub(crate) async fn stop_entry(
        &self,
        entry: &Arc<Entry>,
        options: StopOptions,
    ) -> Result<bool, Error> {
        entry.wait_for_adoption().await;
        let mut was_restarting = false;
        let request_stop = |container: &mut LocalContainer| {
            container.refuse_if_removing()?;
            if container.status.goal != Goal::Created {
                container.status.goal = Goal::Stopped;
            }
            was_restarting = container.state() == State::Restarting;
            // `restart_count()` adds a pending restart, which ending the activity would lose.
            container.status.restart_count = container.restart_count();
            container.status.end_activity(Activity::Restarting);
            Ok(())
        };
        entry.save_best_effort(request_stop).await?;
        crash_point();
        // The new goal cancels a start that has begun.
        entry.until(|container| container.status.activity != Activity::Starting).await;
        let container = entry.get();
        let Some(running) = self.running_container(&container).await? else {
            if was_restarting {
                self.emit_event(&container, "stop");
            }
            return Ok(was_restarting);
        };
        let signal = options.signal.unwrap_or_else(|| container.stop_signal());
        let grace = options.grace.unwrap_or_else(|| container.spec.task.container.stop_grace());
        if container.status.is_paused {
            unpause(entry, &running).await?;
        }
        let signal_number = signal.number();
        self.emit_event_with(&container, "kill", |event| event.with("signal", signal_number));
        running.stop(signal_number, grace).await?;
        crash_point();
        entry.wait_for_end(&container).await;
        self.emit_event(&container, "stop");
        Ok(true)
    }

    /// Sends a signal to a running container. After SIGKILL or the container's stop signal, its
    /// restart policy does not start it again.
    pub async fn kill(&self, key: &str, signal: Signal) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let killing = async move {
            let container = entry.get();
            let prevents_restart = signal == Signal::KILL || signal == container.stop_signal();
            // The program can exit on its own at any point below, and its restart policy then plans
            // another run. A signal cannot cancel that run, so the kill then becomes a stop.
            let stop = async || {
                this.stop_entry(&entry, StopOptions { signal: Some(signal), grace: None }).await?;
                entry.flush().await
            };
            if prevents_restart && container.state() == State::Restarting {
                return stop().await;
            }
            let needs_stop =
                || prevents_restart && entry.get().restart_count() > container.restart_count();
            let running = match this.running_container(&container).await? {
                Some(running) => running,
                None if needs_stop() => return stop().await,
                None => return Err(container.conflict("is not running")),
            };
            if prevents_restart {
                entry.is_killed_by_user.store(true, Ordering::Relaxed);
            }
            let signal_number = signal.number();
            this.emit_event_with(&container, "kill", |event| event.with("signal", signal_number));
            match running.signal(signal_number).await {
                Err(runtime::Error::Ended(_)) if prevents_restart => return stop().await,
                Err(runtime::Error::Ended(_)) => return Err(container.conflict("is not running")),
                sent => sent?,
            }
            if prevents_restart && container.status.is_paused {
                unpause(&entry, &running).await?;
            }
            if signal == Signal::KILL {
                entry.wait_for_end(&container).await;
                entry.flush().await?;
            }
            if needs_stop() { stop().await } else { Ok(()) }
        };
        self.run_to_completion(killing).await
    }

    /// Pauses or unpauses all processes of a running container.
    pub async fn set_paused(&self, key: &str, is_paused: bool) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let pausing = async move {
            let _guard = entry.operation_lock.lock().await;
            let container = entry.get();
            let running = this.running_container(&container).await?;
            // The export of a volume has paused the container. Unpausing would let it write to the
            // volume, and a pause by the user would be undone at the end of the export.
            if running.as_ref().is_some_and(|running| running.is_held()) {
                return Err(container.conflict("is paused for the export of a volume"));
            }
            match (container.state(), is_paused) {
                (State::Running, true) | (State::Paused, false) => {}
                (State::Paused, true) => return Err(container.conflict("is already paused")),
                (State::Running, false) => return Err(container.conflict("is not paused")),
                _ => return Err(container.conflict("is not running")),
            }
            if let Some(running) = running {
                running.set_paused(is_paused).await?;
            }
            entry.record(|container| container.status.is_paused = is_paused).await;
            this.emit_event(&container, if is_paused { "pause" } else { "unpause" });
            entry.flush().await
        };
        self.run_to_completion(pausing).await
    }

    pub async fn rename(&self, key: &str, name: &str) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let name = names::parse(name)?;
        let renaming = async move {
            let _guard = entry.operation_lock.lock().await;
            let old_name = entry.get().name.clone();
            if name == old_name {
                let problem = format!("container {name} already has this name: choose another one");
                return Err(Error::Invalid(problem));
            }
            this.reserve_name(Some(name.clone()), entry.get().id)?;
            let rename = |container: &mut LocalContainer| {
                container.refuse_if_removing()?;
                container.name.clone_from(&name);
                Ok(())
            };
            let saved = entry.save(rename).await;
            let unused_name = match saved {
                Ok(()) => &old_name,
                Err(_) => &name,
            };
            this.index().names.remove(unused_name);
            saved?;
            let container = entry.get();
            let slashed_name = format!("/{old_name}");
            this.emit_event_with(&container, "rename", |event| event.with("oldName", slashed_name));
            register_with_executor(&this.shared.executor, &container)?;
            this.rename_links(&old_name, &name).await?;
            // Networks of the swarm also know the container by its name.
            let applied = this.apply_networks(&container).await;
            // An exiting container loses its networks a moment before its end is recorded. If the
            // end follows soon, that explains the error, and the rename has succeeded.
            if applied.is_err()
                && container.is_running()
                && timeout(END_RECORD_TIMEOUT, entry.wait_for_end(&container)).await.is_ok()
            {
                return Ok(());
            }
            applied
        };
        self.run_to_completion(renaming).await
    }

    /// Removes a link, given as `CONTAINER/ALIAS`. Both containers remain.
    pub async fn unlink(&self, link: &str) -> Result<(), Error> {
        let parts = link.trim_start_matches('/').split_once('/');
        let malformed = || Error::Invalid(format!("invalid link {link}: use CONTAINER/ALIAS"));
        let (key, alias) = parts.ok_or_else(malformed)?;
        let this = self.clone();
        let entry = self.entry(key)?;
        let missing = Error::Invalid(format!("container {key} has no link {alias}"));
        // Links are stored as `NAME:ALIAS`.
        let suffix = format!(":{alias}");
        let alias = alias.to_owned();
        let unlinking = async move {
            let _guard = entry.operation_lock.lock().await;
            let remove = |container: &mut LocalContainer| {
                let links = &mut container.spec.links;
                let count_before = links.len();
                links.retain(|link| !link.ends_with(&suffix));
                if links.len() < count_before { Ok(()) } else { Err(missing) }
            };
            entry.save(remove).await?;
            let container = entry.get();
            this.set_hosts_line(&container, &alias, None).await;
            register_with_executor(&this.shared.executor, &container)
        };
        self.run_to_completion(unlinking).await
    }

    /// The runtime's handle of a container; `None` if its program does not run.
    pub(crate) async fn running_container(
        &self,
        container: &LocalContainer,
    ) -> Result<Option<Container>, Error> {
        let runtime = self.shared.executor.runtime();
        if container.is_running() {
            Ok(runtime.attach(container.id.as_str()).await?)
        } else {
            Ok(None)
        }
    }
}

/// Unpauses a container, because frozen processes cannot handle a signal.
async fn unpause(entry: &Entry, running: &Container) -> Result<(), Error> {
    match running.set_paused(false).await {
        // With cgroup version 2, SIGKILL also ends a paused container.
        Ok(()) | Err(runtime::Error::Ended(_)) => {}
        Err(error) => return Err(error.into()),
    }
    entry.record(|container| container.status.is_paused = false).await;
    Ok(())
}
