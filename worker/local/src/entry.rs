//! A known container: its latest state, and the order of its changes.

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
    /// The write does not wait for the disk, so a power loss can leave an empty file.
    Volatile,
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
    pub(crate) is_killed: AtomicBool,
    /// Whether a user is restarting the container, so that the stop must not trigger `auto_remove`.
    pub(crate) has_manual_restart: AtomicBool,
    /// Whether a `cp` command has created the directories that the first start would create.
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
            is_killed: AtomicBool::new(false),
            has_manual_restart: AtomicBool::new(false),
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

    /// Waits for the end of the run that the snapshot `run` shows, even if a later run has begun.
    pub(crate) async fn wait_for_end(&self, run: &LocalContainer) {
        let run_count = run.status.run_count;
        self.until(|now| !now.status.is_running || now.status.run_count != run_count).await;
    }

    /// Waits until it is known whether the container still runs after a restart of the daemon.
    pub(crate) async fn wait_until_resumed(&self) {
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
        self.change(change, WriteMode::Required, || {}).await
    }

    /// Like [`Self::save`], but the change also takes effect if the disk is full.
    pub(crate) async fn save_best_effort(
        &self,
        change: impl FnOnce(&mut LocalContainer) -> Result<()>,
    ) -> Result<()> {
        self.change(change, WriteMode::BestEffort, || {}).await
    }

    /// Like [`Self::save_best_effort`], for a change that cannot be rejected.
    pub(crate) async fn record(&self, change: impl FnOnce(&mut LocalContainer)) {
        self.record_and_report(change, || {}).await;
    }

    /// Like [`Self::record`], and calls `report` just as the new state becomes visible. A
    /// reader of the reported event thus sees the new state, and a reader of that state cannot
    /// report an event before this one. `report` must not read this entry.
    pub(crate) async fn record_and_report(
        &self,
        change: impl FnOnce(&mut LocalContainer),
        report: impl FnOnce(),
    ) {
        self.apply(change, WriteMode::BestEffort, report).await;
    }

    /// Like [`Self::record`], but without waiting for the disk: a power loss can lose the change.
    pub(crate) async fn record_without_sync(&self, change: impl FnOnce(&mut LocalContainer)) {
        self.apply(change, WriteMode::Volatile, || {}).await;
    }

    /// Changes the container only in memory, for state that the next daemon does not need.
    pub(crate) async fn set_in_memory(&self, change: impl FnOnce(&mut LocalContainer)) {
        self.apply(change, WriteMode::Skipped, || {}).await;
    }

    async fn apply(
        &self,
        change: impl FnOnce(&mut LocalContainer),
        mode: WriteMode,
        report: impl FnOnce(),
    ) {
        let change = |container: &mut LocalContainer| {
            change(container);
            Ok(())
        };
        // This cannot fail: the closure succeeds, and no caller passes `WriteMode::Required`.
        let _ = self.change(change, mode, report).await;
    }

    async fn change(
        &self,
        change: impl FnOnce(&mut LocalContainer) -> Result<()>,
        mode: WriteMode,
        report: impl FnOnce(),
    ) -> Result<()> {
        let mut is_unwritten = self.is_unwritten.lock().await;
        let mut container = LocalContainer::clone(&self.get());
        change(&mut container)?;
        let container = Arc::new(container);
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
        let written = blocking(move || {
            let mut written = container.write(&path, mode != WriteMode::Volatile);
            if mode == WriteMode::BestEffort {
                // Overwriting needs no free space. If it fails too, the first error names the
                // cause.
                written = written.or_else(|error| container.overwrite(&path).or(Err(error)));
            }
            written.map_err(failed_to("write", path))
        });
        written.await
    }

    /// Removes the file of the container.
    pub(crate) async fn remove_file(&self) -> Result<()> {
        let mut is_unwritten = self.is_unwritten.lock().await;
        *is_unwritten = false;
        let path = self.path.clone();
        let is_durable = !self.get().spec.auto_remove;
        let removed = blocking(move || {
            let dir_to_sync = if is_durable { path.parent() } else { None };
            let removed =
                files::remove(&path).and_then(|()| dir_to_sync.map_or(Ok(()), files::sync_dir));
            removed.map_err(failed_to("remove", &path))
        });
        Ok(removed.await?)
    }

    pub(crate) fn waiting_clients(&self) -> MutexGuard<'_, Vec<oneshot::Sender<PreparedRun>>> {
        self.waiting_clients.lock()
    }
}
