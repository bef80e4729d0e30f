//! The store handle: the current state for readers, its replacement, and change notifications.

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
    events: broadcast::Sender<Event>,
    /// The value of [`Self::last_change`]. It guards no other data, so accesses are `Relaxed`.
    last_change_index: Arc<AtomicU64>,
}

/// An applied transaction that changed something.
#[derive(Debug)]
pub struct Commit {
    /// Version after the transaction.
    pub version: Version,
    /// State after the transaction.
    pub state: Arc<State>,
    pub changes: Vec<Change>,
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
        let (events, _) = broadcast::channel(WATCH_COMMITS_MAX);
        Self {
            state: Arc::new(ArcSwap::from_pointee(State::default())),
            events,
            last_change_index: Arc::default(),
        }
    }

    /// The version of the last change or replacement. Refused and empty transactions do not count.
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
        Watch { events: self.events.subscribe() }
    }

    /// Applies a transaction. Only the Raft apply loop may call this, because there must be a
    /// single writer.
    ///
    /// # Errors
    /// A check failed. In this case only the version changed.
    pub fn apply(&self, version: Version, transaction: &Transaction) -> Result<(), Refusal> {
        let mut next = State::clone(&self.state.load());
        let result = next.apply(version, transaction);
        // Even a refused transaction advances the version, so the state is always stored.
        let state = Arc::new(next);
        self.state.store(state.clone());
        let changes = result?;
        if !changes.is_empty() {
            self.publish(version, Event::Commit(Arc::new(Commit { version, state, changes })));
        }
        Ok(())
    }

    /// Replaces the complete state with a restored one.
    ///
    /// # Panics
    /// If `state` is older than the current state.
    pub fn replace(&self, state: State) {
        let version = state.version();
        assert!(version >= self.state.load().version(), "snapshots are never older");
        self.state.store(Arc::new(state));
        self.publish(version, Event::Resync);
    }

    fn publish(&self, version: Version, event: Event) {
        self.last_change_index.store(version.index, Ordering::Relaxed);
        // Sending fails if there is no watcher.
        drop(self.events.send(event));
    }
}

/// A subscription to changes.
#[derive(Debug)]
pub struct Watch {
    events: broadcast::Receiver<Event>,
}

impl Watch {
    /// Waits for the next event. Cancel-safe. Waits forever if the store was dropped.
    pub async fn next(&mut self) -> Event {
        match self.events.recv().await {
            Ok(event) => event,
            Err(broadcast::error::RecvError::Lagged(_)) => Event::Resync,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }

    /// The next event if it is already available.
    pub fn try_next(&mut self) -> Option<Event> {
        match self.events.try_recv() {
            Ok(event) => Some(event),
            Err(broadcast::error::TryRecvError::Lagged(_)) => Some(Event::Resync),
            Err(broadcast::error::TryRecvError::Empty | broadcast::error::TryRecvError::Closed) => {
                None
            }
        }
    }
}
