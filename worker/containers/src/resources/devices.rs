//! Devices of the node for a container: those of the spec, and reserved ones such as GPUs.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use types::volume_layout::data_binds;
use types::{Task, TaskId};

use super::{Preparation, Resource};
use crate::node_resources::environment;
use crate::plan;
use crate::shared::Shared;

pub(super) struct Devices;

#[boxed::future]
impl Resource for Devices {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let shared = Arc::clone(&preparation.shared);
        let task = Arc::clone(&preparation.task);
        check_paths(&shared, &task).await?;
        let requested = &task.spec.resources.reservations.generic;
        // The error is temporary, because a task that is about to exit may still hold the devices.
        let reserved = shared
            .records
            .reserve_resources(task.id, &shared.resources, requested)
            .map_err(Error::Temporary)?;
        let variables = environment(requested, &reserved);
        let reserved_devices: Vec<String> = reserved.values().flatten().cloned().collect();
        preparation.record.resources = reserved;
        let uses_host_user_namespace =
            preparation.local.as_ref().is_some_and(|local| local.without_user_namespace);
        let mapped_user_ids = if uses_host_user_namespace { None } else { shared.runtime.ids() };
        // The plan moves to a blocking thread, which looks up the devices and the bind sources.
        let plan = std::mem::take(&mut preparation.plan);
        preparation.plan = blocking(move || -> Result<_, Error> {
            let plan = plan::resolve(plan, &task, &reserved_devices, mapped_user_ids)?;
            shared.volumes.note_written_paths(&task);
            Ok(plan)
        })
        .await?;
        preparation.plan.spec.env.extend(variables);
        Ok(())
    }

    /// Frees the reserved devices at the exit, because the container may be removed much later.
    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let released = shared.blocking(move |shared| shared.records.release_resources(task)).await;
        released.map_err(|error| Error::temporary(&error))
    }
}

/// Lets a task wait while one of its written paths is missing.
async fn check_paths(shared: &Arc<Shared>, task: &Arc<Task>) -> Result<(), Error> {
    if data_binds(&task.spec.container).next().is_none() {
        return Ok(());
    }
    let volumes = shared.volumes.clone();
    let own = Arc::clone(task);
    let Some(path) = blocking(move || volumes.missing_path_of(&own)).await else { return Ok(()) };
    let node = task.node_id.map_or_else(|| "NODE".to_owned(), |id| id.to_string());
    Err(Error::Temporary(format!(
        "waiting for the data of {path}, which its node no longer has: mount its disk, or start \
         without it after `swarmctl node abandon {node} {path}`"
    )))
}
