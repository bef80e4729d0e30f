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
        let this = self.clone();
        let entry = self.entry(container.id())?;
        entry.wait_until_resumed().await;
        if entry.get().is_running() {
            return Ok(container.into());
        }
        let opened = async move {
            let _guard = entry.operation_lock.lock().await;
            let stored = entry.get();
            // It may have started during the wait for the lock.
            if stored.is_running() {
                return Ok(container.into());
            }
            // A container that has never run (`started_at` is 0) lacks some directories. Only the
            // first copy creates them, because that waits for all other copies to the container.
            let is_prepared = entry.is_prepared.load(Ordering::Relaxed);
            let needs_preparation = stored.status.started_at == 0 && !is_prepared;
            let executor = &this.shared.executor;
            let task = Arc::new(stored.task());
            let files =
                retry_temporary(|| executor.local_files(&task, stored.image, needs_preparation))
                    .await?;
            entry.is_prepared.store(true, Ordering::Relaxed);
            Ok(files)
        };
        self.run_to_completion(opened).await
    }

    /// Creates the working directory of a container that has never run. Docker does this when it
    /// creates the container; here it happens on demand, because it needs a helper process.
    pub async fn make_working_dir(&self, container: &Container) -> Result<(), Error> {
        let entry = self.entry(container.id())?;
        let stored = entry.get();
        let cwd = stored.spec.task.container.dir.to_string();
        let is_prepared = entry.is_prepared.load(Ordering::Relaxed);
        if cwd.is_empty() || stored.status.started_at > 0 || is_prepared {
            return Ok(());
        }
        let without_mounts = container.clone().with_mounts(FileMounts::default());
        let made = async move {
            let _guard = entry.operation_lock.lock().await;
            if entry.get().status.started_at == 0 {
                let mut transfer = without_mounts.transfer_files(&FileRequest::Prepare { cwd })?;
                // If the directory cannot be created, the start of the container reports the error.
                drop(transfer.finish().await);
            }
            Ok::<_, Error>(())
        };
        self.run_to_completion(made).await
    }
}
