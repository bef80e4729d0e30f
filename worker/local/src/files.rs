//! Files of containers, with their volumes and bind mounts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use containers::ContainerFiles;
use runtime::Container;
use runtime::files::{FileMounts, FileRequest};

use crate::run::repeated;
use crate::{Error, LocalContainers};

impl LocalContainers {
    /// Prepares a container for copies from and to it, whether it runs, has ended or was never
    /// started.
    pub async fn files(&self, container: Container) -> Result<ContainerFiles, Error> {
        let this = self.clone();
        let entry = self.entry(container.id())?;
        entry.resumed().await;
        if entry.get().is_running() {
            return Ok(container.into());
        }
        let opened = async move {
            let _busy = entry.busy.lock().await;
            let stopped = entry.get();
            if stopped.is_running() {
                return Ok(container.into());
            }
            // A new container is prepared only once, because that waits for all copies to it.
            let is_prepared = entry.is_prepared.load(Ordering::Relaxed);
            let is_new = stopped.status.started_at == 0 && !is_prepared;
            let executor = &this.shared.executor;
            let task = Arc::new(stopped.task());
            let files = repeated(|| executor.local_files(&task, stopped.image, is_new)).await?;
            entry.is_prepared.store(true, Ordering::Relaxed);
            Ok(files)
        };
        self.complete(opened).await
    }

    /// Creates the requested working directory of a container that has never run. Docker does so at
    /// the creation, but here that would cost each run a process.
    pub async fn make_working_dir(&self, container: &Container) -> Result<(), Error> {
        let entry = self.entry(container.id())?;
        let new = entry.get();
        let cwd = new.spec.task.container.dir.to_string();
        let is_prepared = entry.is_prepared.load(Ordering::Relaxed);
        if cwd.is_empty() || new.status.started_at > 0 || is_prepared {
            return Ok(());
        }
        let layers = container.clone().with_mounts(FileMounts::default());
        let made = async move {
            let _busy = entry.busy.lock().await;
            if entry.get().status.started_at == 0 {
                let mut transfer = layers.transfer_files(&FileRequest::Prepare { cwd })?;
                // The start reports a directory that cannot be created.
                drop(transfer.finish().await);
            }
            Ok::<_, Error>(())
        };
        self.complete(made).await
    }
}
