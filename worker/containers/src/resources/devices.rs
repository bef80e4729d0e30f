//! Devices of the node for a container: those of the spec, and reserved ones such as GPUs.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use types::TaskId;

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
        let requested = &task.spec.resources.reservations.generic;
        let reserved = shared.records.reserve(task.id, &shared.resources, requested);
        // The error is temporary, because a task that is about to exit may still hold them.
        let reserved = reserved.map_err(Error::Temporary)?;
        let variables = environment(requested, &reserved);
        let names: Vec<String> = reserved.values().flatten().cloned().collect();
        preparation.record.resources = reserved;
        let plan = std::mem::take(&mut preparation.plan);
        let has_host_users =
            preparation.local.as_ref().is_some_and(|local| local.without_user_namespace);
        let user_ids = if has_host_users { None } else { shared.runtime.ids() };
        // Looks up the devices on this node, and also checks the sources of bind mounts.
        let resolved = blocking(move || plan::resolve(plan, &task, &names, user_ids));
        preparation.plan = resolved.await?;
        preparation.plan.spec.env.extend(variables);
        Ok(())
    }

    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let shared = Arc::clone(shared);
        let released = blocking(move || shared.records.release(task)).await;
        released.map_err(|error| Error::temporary(&error))
    }
}
