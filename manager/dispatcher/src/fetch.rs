//! Calls secret drivers, the programs that provide secrets, without blocking a node's session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use failure::Backoff;
use parking_lot::Mutex;
use seal::SealKey;
use tokio::task::{AbortHandle, JoinSet};
use types::TaskId;
use types::secret::ContentKey;

use crate::mailbox::Mailbox;
use crate::secret_driver::{self, Request, SecretDrivers};

/// Bounds of the exponential backoff before a failed driver is called again.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Encrypted content for the agent, or the reason why it is missing.
pub(crate) type FetchResult = Result<Vec<u8>, String>;

/// Running calls and their results.
#[derive(Debug)]
pub(crate) struct Fetches {
    drivers: Arc<SecretDrivers>,
    mailbox: Arc<Mailbox>,
    results: Arc<Mutex<BTreeMap<ContentKey, FetchResult>>>,
    /// Also contains finished calls, so that [`Self::begin`] does not repeat them.
    calls: BTreeMap<ContentKey, AbortHandle>,
    /// Owns the spawned calls, and aborts them when the session ends.
    running: JoinSet<()>,
}

/// The call of a driver for one secret of one task.
pub(crate) struct Fetch {
    pub(crate) task: TaskId,
    pub(crate) driver: String,
    pub(crate) request: Request,
    /// Public key of the agent, with which the result is encrypted.
    pub(crate) seal_key: SealKey,
}

impl Fetches {
    pub(crate) fn new(drivers: Arc<SecretDrivers>, mailbox: Arc<Mailbox>) -> Self {
        Self {
            drivers,
            mailbox,
            results: Arc::default(),
            calls: BTreeMap::new(),
            running: JoinSet::new(),
        }
    }

    /// Removes and returns the latest result of the driver for this key, if there is a new one.
    pub(crate) fn take_result(&mut self, key: &ContentKey) -> Option<FetchResult> {
        self.results.lock().remove(key)
    }

    /// Calls the driver until it succeeds, unless that was already started for this key. After each
    /// result, the mailbox notifies the session, which then sends it.
    pub(crate) fn begin(&mut self, key: ContentKey, make_fetch: impl FnOnce() -> Fetch) {
        if self.calls.contains_key(&key) {
            return;
        }
        // Frees the spawned calls that have ended. They have left their results in `results`.
        while self.running.try_join_next().is_some() {}
        let drivers = self.drivers.clone();
        let mailbox = self.mailbox.clone();
        let results = self.results.clone();
        let fetch = make_fetch();
        let handle = self.running.spawn(async move {
            let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
            loop {
                let content = secret_driver::call(&drivers, &fetch.driver, &fetch.request).await;
                let sealed = content.and_then(|plain| {
                    fetch.seal_key.seal(&key.context(), plain).map_err(|error| error.to_string())
                });
                let is_done = sealed.is_ok();
                if let Err(problem) = &sealed {
                    tracing::warn!(task = %fetch.task, error = problem, "failed to fetch secret from driver");
                }
                results.lock().insert(key, sealed);
                mailbox.mark(|dirty| {
                    dirty.tasks.insert(fetch.task);
                });
                if is_done {
                    return;
                }
                tokio::time::sleep(backoff.next_delay(failure::random())).await;
            }
        });
        self.calls.insert(key, handle);
    }

    /// Cancels the calls and drops the results whose keys are not `wanted`.
    pub(crate) fn retain(&mut self, wanted: &BTreeSet<ContentKey>) {
        self.calls.retain(|key, handle| {
            let is_wanted = wanted.contains(key);
            if !is_wanted {
                handle.abort();
            }
            is_wanted
        });
        self.results.lock().retain(|key, _| wanted.contains(key));
    }
}
