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
    async fn acquire(&self, new: &mut Preparation) -> Result<(), Error> {
        let shared = Arc::clone(&new.shared);
        let task = Arc::clone(&new.task);
        let requested = &task.spec.resources.reservations.generic;
        let reserved = shared.records.reserve(task.id, &shared.resources, requested);
        // The error is temporary, because a task that is about to exit may still hold the
        // resources.
        let reserved = reserved.map_err(Error::Temporary)?;
        let variables = environment(requested, &reserved);
        let names: Vec<String> = reserved.values().flatten().cloned().collect();
        new.record.resources = reserved;
        let plan = std::mem::take(&mut new.plan);
        let has_host_users = new.local.as_ref().is_some_and(|local| local.without_user_namespace);
        let user_ids = shared.runtime.ids().filter(|_| !has_host_users);
        let resolved = blocking(move || plan::resolve(plan, &task, &names, user_ids));
        new.plan = resolved.await?;
        new.plan.spec.env.extend(variables);
        Ok(())
    }

    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let shared = Arc::clone(shared);
        let released = blocking(move || shared.records.release(task)).await;
        released.map_err(|error| Error::temporary(&error))
    }
}
