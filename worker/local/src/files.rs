//! Files of containers, with their volumes and bind mounts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use containers::ContainerFiles;
use runtime::Container;
use runtime::files::{FileMounts, FileRequest};

use crate::run::retry_temporary;
use crate::{Error, LocalContainers};

impl LocalContainers {
    /// Prepares a container for copies from and to it, whether it runs, has ended or was never
    /// started.
    pub async fn files(&self, container: Container) -> Result<ContainerFiles, Error> {
        let entry = self.entry(container.id())?;
        entry.wait_for_adoption().await;
        if entry.get().is_running() {
            return Ok(container.into());
        }
        let this = self.clone();
        let opening = async move {
            let _guard = entry.operation_lock.lock().await;
            let stored = entry.get();
            // It may have started during the wait for the lock.
            if stored.is_running() {
                return Ok(container.into());
            }
            // A container that has never run lacks some directories. Only the first copy creates
            // them, because their creation waits for all other copies to the container.
            let is_prepared = entry.is_prepared.load(Ordering::Relaxed);
            let needs_preparation = !stored.has_ever_started() && !is_prepared;
            let executor = &this.shared.executor;
            let task = Arc::new(stored.task());
            let files =
                retry_temporary(|| executor.local_files(&task, stored.image, needs_preparation))
                    .await?;
            entry.is_prepared.store(true, Ordering::Relaxed);
            Ok(files)
        };
        self.run_to_completion(opening).await
    }

    /// Creates the working directory of a container that has never run. Docker does this when it
    /// creates the container; here it happens on demand, because it needs a helper process.
    pub async fn make_working_dir(&self, container: &Container) -> Result<(), Error> {
        let entry = self.entry(container.id())?;
        let stored = entry.get();
        let cwd = stored.spec.task.container.dir.to_string();
        let is_prepared = entry.is_prepared.load(Ordering::Relaxed);
        if cwd.is_empty() || stored.has_ever_started() || is_prepared {
            return Ok(());
        }
        let without_mounts = container.clone().with_mounts(FileMounts::default());
        let creating = async move {
            let _guard = entry.operation_lock.lock().await;
            if !entry.get().has_ever_started() {
                let mut transfer = without_mounts.transfer_files(&FileRequest::Prepare { cwd })?;
                // If the directory cannot be created, the start of the container reports the error.
                drop(transfer.finish().await);
            }
            Ok::<_, Error>(())
        };
        self.run_to_completion(creating).await
    }
}
