//! The log broker, which passes the output of containers from nodes to readers on the leader.

use std::sync::Arc;

use store::{Event, LoopMonitor, Object, Store, Watch};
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
    /// The futures that serve those streams.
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
        let watch = self.options.store.watch();
        self.hub.lock().open();
        let guard = CloseOnDrop(&self.hub);
        shutdown.run_until_cancelled(self.follow_new_tasks(watch, &monitor)).await;
        drop(guard);
        // Only a closed tracker can be awaited. It is needed again in the next term as leader.
        self.streams.close();
        self.streams.wait().await;
        self.streams.reopen();
    }

    /// Adds newly assigned tasks to the subscriptions that follow them. Never returns.
    async fn follow_new_tasks(&self, mut watch: Watch, monitor: &LoopMonitor) {
        let Options { store, system } = &*self.options;
        let mut processed_version = store.last_change();
        loop {
            let unread_messages = self.hub.lock().queue_length();
            monitor.record_run(system.now(), processed_version, unread_messages);
            match watch.next().await {
                Event::Commit(commit) => {
                    for change in &commit.changes {
                        if let Some(Object::Task(task)) = &change.new {
                            self.hub.lock().follow_if_assigned(task);
                        }
                    }
                    processed_version = commit.version;
                }
                Event::Resync => {
                    processed_version = store.last_change();
                    for task in store.state().tasks() {
                        self.hub.lock().follow_if_assigned(task);
                    }
                }
            }
        }
    }

    /// Requests the logs of the selected tasks from their nodes.
    pub fn subscribe(
        &self,
        selector: LogSelector,
        log_options: LogOptions,
    ) -> Result<Subscription, Error> {
        let wake_reader = Arc::new(Notify::new());
        let state = self.options.store.state();
        let mut hub = self.hub.lock();
        if !hub.is_open() {
            return Err(Error::NotLeading);
        }
        let id = hub
            .subscribe(&state, selector, log_options, wake_reader.clone())
            .ok_or(Error::TooMany)?;
        Ok(Subscription::new(self.hub.clone(), id, wake_reader))
    }
}

/// Closes all streams and subscriptions when dropped, also by a panic.
struct CloseOnDrop<'a>(&'a Hub);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.lock().close();
    }
}
