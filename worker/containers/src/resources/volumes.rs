//! The volumes of a container.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use runtime::Container;
use types::TaskId;

use super::{Preparation, Resource};
use crate::shared::Shared;
use crate::turns::Turn;

pub(super) struct Volumes;

#[boxed::future]
impl Resource for Volumes {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let requests = &preparation.plan.volumes;
        if requests.is_empty() {
            return Ok(());
        }
        // Anonymous volumes have an empty name, and are not recorded.
        let names = requests.iter().map(|volume| volume.name.clone());
        preparation.record.volumes = names.filter(|name| !name.is_empty()).collect();
        // The task gives up its turn (one of the few permits to create a container) while it waits:
        // a plugin or a file server may respond late, and other tasks should be created meanwhile.
        preparation.turn = Turn::default();
        let store = &preparation.shared.volumes;
        let name = preparation.task.name();
        let attached = store.attach(preparation.task.id, &name, requests);
        let attached =
            preparation.unless_stopped(attached).await?.map_err(|error| unavailable(&error))?;
        preparation.plan.spec.volumes.extend(attached);
        for request in &preparation.plan.volumes {
            let volume = request.volume_name(preparation.task.id);
            let event = preparation
                .shared
                .volume_event(preparation.task.id, &volume, "mount")
                .with("destination", &request.target)
                .with("read/write", !request.readonly);
            preparation.shared.events.report(event);
        }
        preparation.begin_turn().await
    }

    /// Marks the files that were copied from the image into the volumes as complete. From now on
    /// they are never copied again, because the program may have changed them.
    async fn connect(
        &self,
        preparation: &mut Preparation,
        _container: &Container,
    ) -> Result<(), Error> {
        let store = preparation.shared.volumes.clone();
        let task = preparation.task.id;
        let completed = blocking(move || store.complete(task)).await;
        completed.map_err(|error| unavailable(&error))
    }

    /// Unmounts the volumes of plugins, so that other nodes can mount them.
    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        shared.volumes.unmount(task);
        Ok(())
    }

    async fn release(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let store = shared.volumes.clone();
        let released = blocking(move || store.release(task)).await;
        released.map_err(|error| Error::temporary(&error))
    }
}

/// Converts an error of a volume. A fatal one lets the managers try another node.
pub(crate) fn unavailable(error: &volume::Error) -> Error {
    if error.is_temporary() { Error::temporary(error) } else { Error::fatal(error) }
}
