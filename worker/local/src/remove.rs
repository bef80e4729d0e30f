//! Removes containers. Tests can kill the daemon at each `crash_point` between the steps.

use std::sync::Arc;
use std::time::Duration;

use types::TaskSpec;
use types::container_spec::MountKind;
use types::volume::ANONYMOUS_LABEL;

use crate::container::{Activity, Goal, LocalContainer, State};
use crate::entry::Entry;
use crate::step::crash_point;
use crate::{Error, LocalContainers};

/// Time limit for a killed container to end, after which the removal proceeds anyway.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoveOptions {
    /// Kills a running container, instead of refusing to remove it.
    pub force: bool,
    /// Also removes the container's anonymous volumes.
    pub with_volumes: bool,
}

impl LocalContainers {
    /// Removes a container with its files.
    pub async fn remove(&self, key: &str, options: RemoveOptions) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let removal = async move { this.remove_entry(&entry, options).await };
        self.run_to_completion(removal).await
    }

    /// Removes a container that was created with `--rm` and has ended, in the background.
    pub(crate) fn auto_remove(&self, entry: &Arc<Entry>) {
        let this = self.clone();
        let entry = Arc::clone(entry);
        self.spawn("removal of a container", async move {
            let options = RemoveOptions { force: true, with_volumes: true };
            match this.remove_entry(&entry, options).await {
                // A user may already be removing the container.
                Ok(()) | Err(Error::Removing(_)) => {}
                Err(error) => {
                    let name = &entry.get().name;
                    let error = failure::chain(&error);
                    tracing::error!(
                        container = name,
                        error,
                        "failed to remove a container at its end"
                    );
                }
            }
        });
    }

    pub(crate) async fn remove_entry(
        &self,
        entry: &Arc<Entry>,
        options: RemoveOptions,
    ) -> Result<(), Error> {
        let RemoveOptions { force, with_volumes } = options;
        entry.wait_for_adoption().await;
        let mark_removing = |container: &mut LocalContainer| {
            if container.status.activity == Activity::Removing {
                return Err(Error::Removing(container.name.clone()));
            }
            match container.state() {
                State::Running | State::Restarting if !force => {
                    let problem = "is running: stop the container before removing or force remove";
                    return Err(container.conflict(problem));
                }
                State::Paused if !force => {
                    let problem = "is paused and must be unpaused first: or force remove";
                    return Err(container.conflict(problem));
                }
                _ => {}
            }
            container.status.goal = Goal::Removed { with_volumes };
            container.status.activity = Activity::Removing;
            Ok(())
        };
        entry.save_best_effort(mark_removing).await?;
        crash_point();
        let removed = self.remove_marked(entry, with_volumes).await;
        let activity = match removed {
            Ok(()) => Activity::Removed,
            Err(_) => Activity::Dead,
        };
        entry.set_in_memory(|container| container.status.activity = activity).await;
        removed
    }

    /// Kills and deletes a container whose goal is already `Goal::Removed`.
    async fn remove_marked(&self, entry: &Arc<Entry>, with_volumes: bool) -> Result<(), Error> {
        // A start in progress sees `Goal::Removed`, gives up, and releases this lock.
        let _guard = entry.operation_lock.lock().await;
        let container = entry.get();
        let executor = &self.shared.executor;
        if container.status.is_running
            && let Some(running) = executor.runtime().attach(container.id.as_str()).await?
        {
            if container.status.is_paused {
                running.set_paused(false).await?;
            }
            // A failed kill means that the container has just ended. In both cases, wait until the
            // end is recorded, so that waiting clients receive the exit code.
            drop(running.kill().await);
            let ended = entry.until(|container| !container.status.is_running);
            let _ = tokio::time::timeout(KILL_TIMEOUT, ended).await;
            crash_point();
        }
        executor.remove_local(&Arc::new(container.task())).await?;
        crash_point();
        if with_volumes {
            self.remove_anonymous_volumes(&container.spec.task, container.spec.auto_remove).await;
        }
        crash_point();
        entry.remove_file().await?;
        crash_point();
        self.emit_event(&container, "destroy");
        // This disconnects the clients that wait for the next run.
        entry.waiting_clients().clear();
        let mut index = self.index();
        index.entries.remove(&container.id);
        // After a restart of the daemon, another container may already have the name.
        let name = &entry.get().name;
        if index.names.get(name) == Some(&container.id) {
            index.names.remove(name);
        }
        Ok(())
    }

    /// Removes the anonymous volumes, except those that other containers use or services own.
    /// `is_scratch` means that their container was never meant to stay.
    pub(crate) async fn remove_anonymous_volumes(&self, spec: &TaskSpec, is_scratch: bool) {
        let volumes = self.shared.executor.volumes();
        for mount in &spec.container.mounts {
            let labels = &mount.volume.labels;
            if mount.kind != MountKind::Volume || !labels.contains_key(ANONYMOUS_LABEL) {
                continue;
            }
            let removed = if is_scratch {
                volumes.clean_up(&mount.source).await
            } else {
                volumes.remove_unowned(&mount.source).await
            };
            match removed {
                Ok(_)
                | Err(
                    volume::Error::InUse { .. }
                    | volume::Error::Kept(_)
                    | volume::Error::Unknown(_),
                ) => {}
                Err(error) => {
                    let error = failure::chain(&error);
                    tracing::warn!(volume = mount.source, error, "failed to remove a volume");
                }
            }
        }
    }
}
