//! The containers that use volumes: finds the idle ones, and pauses running ones for an export.

use executor::Error;
use types::TaskId;

use crate::ContainerExecutor;

impl ContainerExecutor {
    /// Reports to the volume store which containers of an earlier daemon are not running. After a
    /// restart, the store knows their volumes, but not their state.
    pub async fn note_idle_volume_users(&self) -> Result<(), Error> {
        let failed = |error: runtime::Error| Error::temporary(&error);
        for task in self.volumes().unchecked_users() {
            let found = self.runtime().attach(task.as_str()).await;
            let is_idle = match found.map_err(failed)? {
                // A local container that was never started has neither an exit nor processes.
                Some(container) => {
                    container.exit_status().map_err(failed)?.is_some()
                        || container.processes().map_err(failed)?.is_empty()
                }
                None => true,
            };
            if is_idle {
                self.volumes().note_idle(task);
            }
        }
        Ok(())
    }

    /// Holds a container: pauses it while one of its volumes is exported. Returns `None` if it has
    /// ended. The caller must unpause it with [`runtime::Container::release`].
    pub async fn hold(&self, task: TaskId) -> Result<Option<runtime::Container>, Error> {
        let failed = |error: runtime::Error| Error::temporary(&error);
        let found = self.runtime().attach(task.as_str()).await;
        let Some(container) = found.map_err(failed)? else {
            return Err(Error::Temporary(format!("container {task} is starting: try again")));
        };
        // With two exports, the container would continue as soon as the first one ends.
        if container.is_held() {
            return Err(Error::Temporary(format!(
                "container {task} is paused for another export: try again when that has ended"
            )));
        }
        match container.hold().await {
            Ok(()) => Ok(Some(container)),
            Err(runtime::Error::Ended(_)) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }
}
