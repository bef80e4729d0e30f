//! Creation and removal of a task's container, with everything that it needs.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use runtime::control::Phase;
use runtime::{Container, ExitStatus};
use trace::Span;
use types::Timestamp;

use super::{Inner, Observed, temporary};
use crate::kept_logs::write_origin;
use crate::records::Record;
use crate::resources::Preparation;

impl Inner {
    /// Creates the container, or waits for the creation that an earlier call has begun. The work is
    /// spawned, so that a canceled caller does not leave half of a container behind.
    pub(super) async fn create(self: &Arc<Self>) -> Result<(), Error> {
        let mut creation = self.creation.lock().await;
        let handle = creation.get_or_insert_with(|| {
            let inner = Arc::clone(self);
            let tracker = &self.shared.tracker;
            tracker.spawn(trace::inherit(async move { inner.create_or_resume().await }))
        });
        let created = handle.await;
        *creation = None;
        created.unwrap_or_else(|error| {
            let reason = format!("creating the container was interrupted: {error}");
            Err(Error::Fatal(reason))
        })
    }

    /// Creates the container unless it exists, and connects it. An error undoes the creation.
    async fn create_or_resume(&self) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let stopping = self.stopping.clone();
        let mut preparation = Preparation::new(shared, self.task(), self.local.clone(), stopping);
        let existing = match self.find().await? {
            None => None,
            Some(container) => match container.phase().await.map_err(temporary)? {
                // The previous daemon may have crashed before the container was connected.
                Phase::Created => Some(container),
                // A local container is created again for each run, and keeps its files.
                Phase::Exited if self.local.is_some() => None,
                Phase::Exited if self.was_lost_before_start(&container).await? => {
                    self.remove(Some(container)).await?;
                    None
                }
                // The container was already started, so nothing is left to create.
                Phase::Running | Phase::Exited => {
                    return self.note_exit_if_any(&container).await.map(drop);
                }
            },
        };
        let created = match existing {
            None => self.acquire_and_create(&mut preparation).await,
            Some(container) => self.connect(&mut preparation, container).await,
        };
        if created.is_err()
            && let Err(error) = self.undo_creation().await
        {
            tracing::warn!(task = %self.id, %error, "failed to clean up a container that was not created");
        }
        created
    }

    /// Cleans up after an error. The files of a local container remain.
    async fn undo_creation(&self) -> Result<(), Error> {
        let container = self.find().await?;
        if self.local.is_none() {
            return self.remove(container).await;
        }
        if let Some(container) = container {
            kill_and_wait(&container).await?;
        }
        self.disconnect().await
    }

    /// Acquires everything that the container needs, and creates and connects it.
    async fn acquire_and_create(&self, preparation: &mut Preparation) -> Result<(), Error> {
        self.shared.disk.check().map_err(Error::Fatal)?;
        // A turn is a permit that limits how many containers the node creates at once.
        preparation.begin_turn().await?;
        for resource in self.resources {
            resource.acquire(preparation).await?;
        }
        // The turn ends when the container has been created.
        let turn = std::mem::take(&mut preparation.turn);
        turn.run(self.create_container(preparation)).await
    }

    async fn create_container(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let task_id = self.id;
        let record =
            Record { created_at: Timestamp::now(), ..std::mem::take(&mut preparation.record) };
        let written =
            self.shared.blocking(move |shared| shared.records.put(task_id, &record)).await;
        written
            .map_err(|error| Error::Fatal(format!("failed to record the container: {error}")))?;
        let id = task_id.to_string();
        let secrets = std::mem::take(&mut preparation.secrets);
        let runtime = &self.shared.runtime;
        let spec = &preparation.plan.spec;
        let creating = async {
            match self.local {
                // A local container already has files, on which `restart` creates it again.
                Some(_) => runtime.restart(&id, spec, secrets).await,
                None => runtime.create_with(&id, spec, secrets).await,
            }
        };
        let created =
            Span::child("create container").run(creating).await.map_err(creation_error)?;
        self.report("create");
        self.connect(preparation, created).await
    }

    /// Connects the container to its resources in reverse order, so volumes first: an empty one is
    /// filled from the image, and until that is marked as complete, another container may redo it.
    async fn connect(
        &self,
        preparation: &mut Preparation,
        container: Container,
    ) -> Result<(), Error> {
        for resource in self.resources.iter().rev() {
            resource.connect(preparation, &container).await?;
        }
        let sandbox = preparation.sandbox.take();
        *self.observed.lock() = Observed {
            written_paths: super::data::written_paths(&preparation.plan.spec),
            container: Some(container),
            ports: Some(sandbox.map_or_else(Vec::new, |sandbox| sandbox.host_ports)),
            ..Observed::default()
        };
        Ok(())
    }

    /// Whether the container was lost before its program could start, for example because the
    /// daemon crashed while creating it.
    async fn was_lost_before_start(&self, container: &Container) -> Result<bool, Error> {
        let exit = container.exit_status().map_err(temporary)?;
        let is_lost = exit.as_ref().is_some_and(ExitStatus::is_of_dead_shim);
        if !is_lost {
            return Ok(false);
        }
        let id = self.id;
        let record = self.shared.blocking(move |shared| shared.records.get(id)).await;
        Ok(record.is_none_or(|record| !record.is_started))
    }

    /// Releases what other containers can use as soon as the program has exited, such as ports.
    /// Tries every resource, and returns the first error.
    pub(super) async fn disconnect(&self) -> Result<(), Error> {
        let mut released = Ok(());
        for resource in self.resources.iter().rev() {
            released = released.and(resource.disconnect(&self.shared, self.id).await);
        }
        released
    }

    /// Removes the container, if there is one. After that, tries to release every resource, and
    /// returns the first error.
    pub(super) async fn remove(&self, container: Option<Container>) -> Result<(), Error> {
        if let Some(container) = container {
            self.keep_log(&container).await;
            container.remove().await.map_err(temporary)?;
            self.observed.lock().container = None;
            self.report("destroy");
        }
        let mut released = self.disconnect().await;
        for resource in self.resources.iter().rev() {
            released = released.and(resource.release(&self.shared, self.id).await);
        }
        released
    }

    async fn keep_log(&self, container: &Container) {
        let shared = Arc::clone(&self.shared);
        let task = self.task();
        let log_dir = container.log_dir();
        blocking(move || {
            // The mark is missing if the container was stored before marks existed.
            write_origin(&task, &log_dir);
            shared.kept_logs.keep(task.id, &log_dir);
        })
        .await;
    }
}

/// Kills a container that may already have ended, and returns its exit.
pub(super) async fn kill_and_wait(container: &Container) -> Result<ExitStatus, Error> {
    match container.kill().await {
        Ok(()) | Err(runtime::Error::Ended(_)) => {}
        // The shim has reported a fault, so the signal failed: the container may be exiting now.
        Err(error) if error.fault().is_some() => {}
        Err(error) => return Err(temporary(error)),
    }
    container.wait().await.map_err(temporary)
}

/// Converts a failed creation to a fatal error, because another node may succeed.
fn creation_error(error: runtime::Error) -> Error {
    match error.fault() {
        Some(fault) => Error::Fatal(format!("creating container failed: {fault}")),
        None => Error::fatal(&error),
    }
}

#[cfg(test)]
mod tests;
