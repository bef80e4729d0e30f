//! Checks and updates limits, restart policies and the settings that only `inspect` shows.

use std::sync::Arc;

use runtime::Unsupported;
use types::local::{CPU_PERIODS, LocalSpec, Requested, RestartCondition, RestartPolicy};
use types::resources::{BlockIoKind, MEMORY_LIMIT_MIN, ResourceRequirements};

use crate::container::LocalContainer;
use crate::entry::Entry;
use crate::sharing::independent_options;
use crate::{Error, LocalContainers};

impl LocalContainers {
    /// Changes the restart policy and the resources of a container, also while it runs. `change`
    /// edits the resources and the CPU period in microseconds. Nothing has changed after an error.
    pub async fn update(
        &self,
        key: &str,
        restart: Option<RestartPolicy>,
        change: impl FnOnce(&mut ResourceRequirements, &mut Option<u64>) + Send + 'static,
    ) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let updating = async move {
            let _guard = entry.operation_lock.lock().await;
            let old = entry.get();
            let mut container = LocalContainer::clone(&old);
            if let Some(restart) = restart {
                if container.spec.auto_remove && restart.condition != RestartCondition::No {
                    let problem = "is removed at its end, so its restart policy cannot change";
                    return Err(container.conflict(problem));
                }
                container.spec.restart = restart;
            }
            let spec = &mut container.spec;
            change(&mut Arc::make_mut(&mut spec.task).resources, &mut spec.cpu_period_us);
            if spec.task != old.spec.task || spec.cpu_period_us != old.spec.cpu_period_us {
                this.check_update(&old, &mut container).await?;
            }
            this.apply_update(&entry, container).await?;
            this.emit_event(&entry.get(), "update");
            Ok(())
        };
        self.run_to_completion(updating).await
    }

    /// Records settings that have no effect, but that `inspect` shows as the client sent them.
    pub async fn note_requested(&self, key: &str, fields: Requested) -> Result<(), Error> {
        let entry = self.entry(key)?;
        let noting = async move {
            let _guard = entry.operation_lock.lock().await;
            let add = |container: &mut LocalContainer| container.spec.requested.extend(fields);
            entry.record(add).await;
            Ok(())
        };
        self.run_to_completion(noting).await
    }

    /// Refuses new limits that would have no effect, and removes such older ones from `new`.
    async fn check_update(
        &self,
        old: &LocalContainer,
        new: &mut LocalContainer,
    ) -> Result<(), Error> {
        check_limits(&new.spec)?;
        for limit in self.discard_unsupported(new).await? {
            // A limit that the stored container already has is tolerated.
            let mut old_without_limit = old.spec.task.resources.clone();
            discard(limit, &mut old_without_limit);
            let had_limit = old_without_limit != old.spec.task.resources;
            if !had_limit {
                return Err(Error::Invalid(format!("{limit}: omit this limit")));
            }
        }
        Ok(())
    }

    /// Updates the cgroup of a running container and saves the spec. An error restores the cgroup.
    async fn apply_update(&self, entry: &Entry, new: LocalContainer) -> Result<(), Error> {
        let executor = &self.shared.executor;
        let old = entry.get();
        let changes_cgroup = old.is_running();
        let applying = async {
            if changes_cgroup {
                executor.update_local(&new.task(), new.spec.cpu_period_us).await?;
            }
            let update = |stored: &mut LocalContainer| {
                stored.spec = new.spec;
                Ok(())
            };
            entry.save(update).await
        };
        let applied = applying.await;
        if applied.is_err()
            && changes_cgroup
            && let Err(error) = executor.update_local(&old.task(), old.spec.cpu_period_us).await
        {
            let name = &old.name;
            tracing::warn!(container = name, %error, "failed to restore the limits of a container");
        }
        applied
    }

    /// Checks limits on this node. Removes and returns those that would have no effect.
    pub(crate) async fn discard_unsupported(
        &self,
        container: &mut LocalContainer,
    ) -> Result<Vec<Unsupported>, Error> {
        let executor = &self.shared.executor;
        let options = independent_options(container);
        let tried = executor.try_local_limits(container.task(), &options).await;
        let unsupported = tried.map_err(|error| Error::Invalid(error.to_string()))?;
        for limit in &unsupported {
            discard(*limit, &mut Arc::make_mut(&mut container.spec.task).resources);
        }
        Ok(unsupported.into_iter().collect())
    }
}

fn discard(limit: Unsupported, resources: &mut ResourceRequirements) {
    let io = &mut resources.block_io;
    match limit {
        Unsupported::Swappiness => resources.memory_swappiness = None,
        Unsupported::Swap => resources.swap_bytes = None,
        Unsupported::Reservation => resources.reservations.memory_bytes = 0,
        Unsupported::IoWeight => io.weight = 0,
        Unsupported::DeviceWeight => io.limits.retain(|device| device.kind != BlockIoKind::Weight),
    }
}

/// Refuses limits that no node accepts, with Docker's texts.
pub(crate) fn check_limits(spec: &LocalSpec) -> Result<(), Error> {
    if let Some(period) = spec.cpu_period_us.filter(|period| !CPU_PERIODS.contains(period)) {
        return Err(Error::Invalid(format!("the CPU period {period} is not from 1000 to 1000000")));
    }
    let resources = &spec.task.resources;
    let limit = resources.limits.memory_bytes;
    let has_limit = limit > 0;
    if has_limit && limit < MEMORY_LIMIT_MIN {
        let minimum_mib = MEMORY_LIMIT_MIN >> 20;
        return Err(Error::Invalid(format!("Minimum memory limit allowed is {minimum_mib}MB")));
    }
    if has_limit && limit < resources.reservations.memory_bytes {
        return Err(Error::Invalid(format!(
            "Minimum memory limit can not be less than memory reservation limit: reserve at most \
             {limit} bytes"
        )));
    }
    Ok(())
}
