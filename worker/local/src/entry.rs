//! A known container: its latest state, and the order of its changes. The `save` methods take a
//! change that can reject the state, the `record` methods one that cannot. Both write its file.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use background::blocking;
use files::{FileError, failed_to};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot, watch};

use crate::Error;
use crate::container::{Activity, LocalContainer};
use crate::run::PreparedRun;

type Result<T> = std::result::Result<T, Error>;

/// How a change reaches the file of its container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteMode {
    /// The change fails unless it is on disk.
    Required,
    /// The change also takes effect if it cannot be written. [`Entry::flush`] tries again.
    BestEffort,
    /// The write does not wait for the disk, so a power loss can lose it, or empty the file.
    Unsynced,
    /// The change is only made in memory.
    Skipped,
}

/// A container that the daemon knows.
#[derive(Debug)]
pub(crate) struct Entry {
    path: PathBuf,
    state: watch::Sender<Arc<LocalContainer>>,
    /// True while the latest change could not be written to the file. Locked during each change, so
    /// that the file ends up with the latest state.
    is_unwritten: tokio::sync::Mutex<bool>,
    /// Notified when a write has failed, so that a background task retries it.
    write_failed: Arc<Notify>,
    /// Serializes starts, removals and changes of settings. Stops and kills do not take this lock.
    pub(crate) operation_lock: tokio::sync::Mutex<()>,
    /// Clients that connect to the program of the next run before it starts.
    waiting_clients: Mutex<Vec<oneshot::Sender<PreparedRun>>>,
    /// Whether a user has killed the present run.
    pub(crate) is_killed_by_user: AtomicBool,
    /// Whether a user is restarting the container, so that the stop must not trigger `auto_remove`.
    pub(crate) is_restarted_by_user: AtomicBool,
    /// Whether a `cp` has already created its directories and filled its volumes, as a start does.
    pub(crate) is_prepared: AtomicBool,
}

impl Entry {
    pub(crate) fn new(path: PathBuf, container: LocalContainer, write_failed: Arc<Notify>) -> Self {
        Self {
            path,
            state: watch::Sender::new(Arc::new(container)),
            is_unwritten: tokio::sync::Mutex::default(),
            write_failed,
            operation_lock: tokio::sync::Mutex::default(),
            waiting_clients: Mutex::default(),
            is_killed_by_user: AtomicBool::new(false),
            is_restarted_by_user: AtomicBool::new(false),
            is_prepared: AtomicBool::new(false),
        }
    }

    /// A snapshot of the present state.
    pub(crate) fn get(&self) -> Arc<LocalContainer> {
        Arc::clone(&self.state.borrow())
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<LocalContainer>> {
        self.state.subscribe()
    }

    /// Waits until the state fulfills a condition.
    pub(crate) async fn until(&self, is_met: impl Fn(&LocalContainer) -> bool) {
        // Waiting cannot fail, because `self` owns the sender.
        let _ = self.watch().wait_for(|container| is_met(container)).await;
    }

    /// Waits for the end of the run that `snapshot` shows, even if a later run has begun.
    pub(crate) async fn wait_for_end(&self, snapshot: &LocalContainer) {
        let run_count = snapshot.status.run_count;
        self.until(|state| !state.status.is_running || state.status.run_count != run_count).await;
    }

    /// Waits until it is known whether the container still runs after a restart of the daemon.
    pub(crate) async fn wait_for_adoption(&self) {
        self.until(|container| container.status.activity != Activity::Resuming).await;
    }

    /// Changes the container. `change` can reject the present state.
    ///
    /// # Errors
    /// If the file cannot be written. Nothing has changed then.
    pub(crate) async fn save(
        &self,
        change: impl FnOnce(&mut LocalContainer) -> Result<()>,
    ) -> Result<()> {
        self.try_change(change, WriteMode::Required, no_report).await
    }

    /// Like [`Self::save`], but the change also takes effect if the disk is full.
    pub(crate) async fn save_best_effort(
        &self,
        change: impl FnOnce(&mut LocalContainer) -> Result<()>,
    ) -> Result<()> {
        self.try_change(change, WriteMode::BestEffort, no_report).await
    }

    /// Like [`Self::save_best_effort`], for a change that cannot be rejected.
    pub(crate) async fn record(&self, change: impl FnOnce(&mut LocalContainer)) {
        self.record_and_report(change, no_report).await;
    }

    /// Like [`Self::record`], and calls `report` just as the new state becomes visible. So a client
    /// that receives the event `die` sees the container as ended, and a `stop` that sees the end
    /// reports its own event after `die`. `report` must not read this entry.
    pub(crate) async fn record_and_report(
        &self,
        change: impl FnOnce(&mut LocalContainer),
        report: impl FnOnce(),
    ) {
        self.change_infallibly(change, WriteMode::BestEffort, report).await;
    }

    /// Like [`Self::record`], but without waiting for the disk: see [`WriteMode::Unsynced`].
    pub(crate) async fn record_without_sync(&self, change: impl FnOnce(&mut LocalContainer)) {
        self.change_infallibly(change, WriteMode::Unsynced, no_report).await;
    }

    /// Changes the container only in memory, for state that the next daemon does not need.
    pub(crate) async fn set_in_memory(&self, change: impl FnOnce(&mut LocalContainer)) {
        self.change_infallibly(change, WriteMode::Skipped, no_report).await;
    }

    async fn change_infallibly(
        &self,
        change: impl FnOnce(&mut LocalContainer),
        mode: WriteMode,
        report: impl FnOnce(),
    ) {
        let accept = |container: &mut LocalContainer| {
            change(container);
            Ok(())
        };
        self.try_change(accept, mode, report).await.expect("only a required write can fail");
    }

    async fn try_change(
        &self,
        change: impl FnOnce(&mut LocalContainer) -> Result<()>,
        mode: WriteMode,
        report: impl FnOnce(),
    ) -> Result<()> {
        let mut is_unwritten = self.is_unwritten.lock().await;
        let mut draft = LocalContainer::clone(&self.get());
        change(&mut draft)?;
        let container = Arc::new(draft);
        // A write would create the file of a removed container again.
        if mode != WriteMode::Skipped && !container.is_removed() {
            match self.write(&container, mode).await {
                Err(error) if mode == WriteMode::Required => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(container = container.name, %error, "failed to record a container");
                    *is_unwritten = true;
                    self.write_failed.notify_one();
                }
                Ok(()) => *is_unwritten = false,
            }
        }
        self.state.send_modify(|state| {
            *state = container;
            report();
        });
        Ok(())
    }

    /// Retries the last write if it has failed, so that the next daemon knows all changes.
    pub(crate) async fn flush(&self) -> Result<()> {
        let mut is_unwritten = self.is_unwritten.lock().await;
        let container = self.get();
        if *is_unwritten {
            let written = self.write(&container, WriteMode::BestEffort).await;
            written.map_err(|source| Error::Unrecorded { name: container.name.clone(), source })?;
            *is_unwritten = false;
        }
        Ok(())
    }

    async fn write(
        &self,
        container: &Arc<LocalContainer>,
        mode: WriteMode,
    ) -> std::result::Result<(), FileError> {
        let path = self.path.clone();
        let container = Arc::clone(container);
        let is_durable = mode != WriteMode::Unsynced;
        blocking(move || {
            let mut written = container.write(&path, is_durable);
            if mode == WriteMode::BestEffort {
                // On a full disk the replacement fails, but overwriting needs no free space. If
                // that fails too, the first error names the cause.
                written = written.or_else(|error| container.overwrite(&path).or(Err(error)));
            }
            written.map_err(failed_to("write", path))
        })
        .await
    }

    pub(crate) async fn remove_file(&self) -> Result<()> {
        let mut is_unwritten = self.is_unwritten.lock().await;
        *is_unwritten = false;
        let path = self.path.clone();
        let is_durable = !self.get().spec.auto_remove;
        let removal = blocking(move || {
            let remove = || match path.parent() {
                Some(dir) if is_durable => files::remove(&path).and_then(|()| files::sync_dir(dir)),
                _ => files::remove(&path),
            };
            remove().map_err(failed_to("remove", &path))
        });
        Ok(removal.await?)
    }

    pub(crate) fn waiting_clients(&self) -> MutexGuard<'_, Vec<oneshot::Sender<PreparedRun>>> {
        self.waiting_clients.lock()
    }
}

fn no_report() {}
