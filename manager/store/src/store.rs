//! The store handle: the current state for readers, and notifications about changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::broadcast;
use types::Version;

use crate::{Change, Refusal, State, Transaction};

/// Number of commits by which a watcher can lag before it must read the state again.
const WATCH_COMMITS_MAX: usize = 4096;

/// The store of a manager. Clones share it.
#[derive(Clone, Debug)]
pub struct Store {
    state: Arc<ArcSwap<State>>,
    commits: broadcast::Sender<Arc<Commit>>,
    last_change_index: Arc<AtomicU64>,
}

/// An applied transaction, or the restoration of a snapshot, which has no changes.
#[derive(Debug)]
pub struct Commit {
    /// Version after the transaction.
    pub version: Version,
    /// State after the transaction.
    pub state: Arc<State>,
    pub changes: Vec<Change>,
    /// Whether the complete state was replaced.
    pub(crate) is_replacement: bool,
}

/// Notification for a watcher.
#[derive(Clone, Debug)]
pub enum Event {
    /// A transaction was applied.
    Commit(Arc<Commit>),
    /// Commits were missed or the state was replaced. The watcher must read the complete state
    /// again.
    Resync,
}

/// A snapshot could not be decoded. The store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The bytes or an object are invalid.
    #[error("failed to restore the store from a snapshot: {0}")]
    Invalid(String),
    /// The snapshot is from a newer daemon.
    #[error("{0}")]
    Newer(String),
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    #[must_use]
    pub fn new() -> Self {
        let (commits, _) = broadcast::channel(WATCH_COMMITS_MAX);
        Self {
            state: Arc::new(ArcSwap::from_pointee(State::default())),
            commits,
            last_change_index: Arc::default(),
        }
    }

    /// The version of the last transaction that changed something.
    pub fn last_change(&self) -> Version {
        let index = self.last_change_index.load(Ordering::Relaxed);
        Version { index }
    }

    /// The last applied state.
    pub fn state(&self) -> Arc<State> {
        self.state.load_full()
    }

    /// Subscribes to changes. To miss none, subscribe before reading the state.
    pub fn watch(&self) -> Watch {
        Watch { commits: self.commits.subscribe() }
    }

    /// Applies a transaction. Only the Raft apply loop may call this, because there must be a
    /// single writer.
    ///
    /// # Errors
    /// A check failed. In this case only the version changed.
    pub fn apply(&self, version: Version, transaction: &Transaction) -> Result<(), Refusal> {
        let mut state = State::clone(&self.state.load());
        let result = state.apply(version, transaction);
        let state = Arc::new(state);
        self.state.store(state.clone());
        let changes = result?;
        if !changes.is_empty() {
            self.publish(Commit { version, state, changes, is_replacement: false });
        }
        Ok(())
    }

    /// Replaces the complete state with a restored one.
    ///
    /// # Panics
    /// If it is older than the current one.
    pub fn replace(&self, state: State) {
        let current = self.state.load().version();
        assert!(state.version() >= current, "snapshots are never older");
        let state = Arc::new(state);
        self.state.store(state.clone());
        let commit =
            Commit { version: state.version(), state, changes: vec![], is_replacement: true };
        self.publish(commit);
    }

    fn publish(&self, commit: Commit) {
        self.last_change_index.store(commit.version.index, Ordering::Relaxed);
        // Sending fails if there is no watcher.
        drop(self.commits.send(Arc::new(commit)));
    }
}

/// A subscription to changes.
#[derive(Debug)]
pub struct Watch {
    commits: broadcast::Receiver<Arc<Commit>>,
}

impl Watch {
    /// Waits for the next event. Cancel-safe. Waits forever if the store was dropped.
    pub async fn next(&mut self) -> Event {
        match self.commits.recv().await {
            Ok(commit) => event(commit),
            Err(broadcast::error::RecvError::Lagged(_)) => Event::Resync,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }

    /// The next event if it is already available.
    pub fn try_next(&mut self) -> Option<Event> {
        match self.commits.try_recv() {
            Ok(commit) => Some(event(commit)),
            Err(broadcast::error::TryRecvError::Lagged(_)) => Some(Event::Resync),
            Err(broadcast::error::TryRecvError::Empty | broadcast::error::TryRecvError::Closed) => {
                None
            }
        }
    }
}

fn event(commit: Arc<Commit>) -> Event {
    if commit.is_replacement { Event::Resync } else { Event::Commit(commit) }
}
