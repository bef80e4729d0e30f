//! Handle of the log broker, and its task on the leader.

use std::sync::Arc;

use store::{Event, LoopMonitor, Object, Store};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::System;
use types::logs::{LogOptions, LogSelector};

use crate::Subscription;
use crate::hub::{Hub, SUBSCRIPTIONS_MAX};

/// Options of a log broker.
#[derive(Clone)]
pub struct Options {
    /// Store with the tasks and their nodes.
    pub store: Store,
    /// Time and random numbers.
    pub system: System,
}

/// Reasons for rejecting a subscription.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This manager is not the leader; only the leader is connected to the nodes.
    #[error("this manager is not the leader")]
    NotLeading,
    #[error("too many concurrent log readers: the limit is {SUBSCRIPTIONS_MAX}")]
    TooMany,
}

/// The log broker of a manager. Clones share all state.
#[derive(Clone)]
pub struct LogBroker {
    pub(crate) options: Arc<Options>,
    /// The streams of the nodes and the subscriptions of the readers.
    pub(crate) hub: Arc<Hub>,
    /// The spawned tasks that serve those streams.
    pub(crate) streams: TaskTracker,
}

impl LogBroker {
    /// Creates an inactive broker.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options), hub: Arc::default(), streams: TaskTracker::new() }
    }

    /// Accepts streams and subscriptions until `shutdown`. Runs while this manager is the leader.
    #[boxed::future]
    pub async fn run(&self, shutdown: CancellationToken, monitor: LoopMonitor) {
        let Options { store, system } = &*self.options;
        let mut watch = store.watch();
        self.hub.lock().open();
        let guard = CloseOnDrop(&self.hub);
        let mut version = store.last_change();
        let follow = async {
            loop {
                let queued = self.hub.lock().queue_length();
                monitor.record_run(system.now(), version, queued);
                match watch.next().await {
                    Event::Commit(commit) => {
                        for change in &commit.changes {
                            if let Some(Object::Task(task)) = &change.new {
                                self.hub.lock().follow_if_assigned(task);
                            }
                        }
                        version = commit.version;
                    }
                    Event::Resync => {
                        version = store.last_change();
                        for task in store.state().tasks() {
                            self.hub.lock().follow_if_assigned(task);
                        }
                    }
                }
            }
        };
        let stopped: Option<std::convert::Infallible> = shutdown.run_until_cancelled(follow).await;
        assert!(stopped.is_none(), "the loop has no end");
        drop(guard);
        self.streams.close();
        self.streams.wait().await;
        self.streams.reopen();
    }

    /// Requests the logs of the selected tasks from their nodes.
    pub fn subscribe(
        &self,
        selector: LogSelector,
        options: LogOptions,
    ) -> Result<Subscription, Error> {
        let wake = Arc::new(Notify::new());
        let state = self.options.store.state();
        let mut hub = self.hub.lock();
        if !hub.is_open() {
            return Err(Error::NotLeading);
        }
        let id = hub.subscribe(&state, selector, options, wake.clone()).ok_or(Error::TooMany)?;
        Ok(Subscription::new(self.hub.clone(), id, wake))
    }
}

/// Closes all streams and subscriptions when dropped, also by a panic.
struct CloseOnDrop<'a>(&'a Hub);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.lock().close();
    }
}
