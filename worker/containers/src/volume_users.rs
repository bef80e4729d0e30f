//! The containers that use volumes: finds the idle ones, and pauses running ones for an export.

use executor::Error;
use types::TaskId;

use crate::ContainerExecutor;
use crate::problem::temporary;

impl ContainerExecutor {
    /// Reports to the volume store which containers of an earlier daemon are not running. After a
    /// restart, the store knows their volumes, but not their state.
    pub async fn note_idle_volume_users(&self) -> Result<(), Error> {
        for task in self.volumes().unchecked_users() {
            let is_idle = match self.runtime().attach(task.as_str()).await.map_err(temporary)? {
                // A local container that was never started has neither an exit nor processes.
                Some(container) => {
                    container.exit_status().map_err(temporary)?.is_some()
                        || !self.runtime().may_have_processes(task.as_str()).map_err(temporary)?
                }
                // The container no longer exists.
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
    pub async fn hold(
        &self,
        task: TaskId,
        limit: Option<std::time::Duration>,
    ) -> Result<Option<runtime::Container>, Error> {
        // A task uses its volumes before its container is created.
        let Some(container) = self.runtime().attach(task.as_str()).await.map_err(temporary)? else {
            return Err(Error::Temporary(format!("container {task} is starting: try again")));
        };
        // A second export is refused, because the end of the first would unpause the container.
        if container.is_held() {
            return Err(Error::Temporary(format!(
                "container {task} is paused for another export: try again when that has ended"
            )));
        }
        match container.hold(limit).await {
            Ok(()) => Ok(Some(container)),
            Err(runtime::Error::Ended(_)) => Ok(None),
            Err(error) => Err(temporary(error)),
        }
    }
}
