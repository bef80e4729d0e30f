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
        let drivers = self.drivers.clone();
        let fetch = Arc::new(make_fetch());
        self.repeat(key, fetch.task, move || {
            let drivers = drivers.clone();
            let fetch = fetch.clone();
            async move {
                let plain = secret_driver::call(&drivers, &fetch.driver, &fetch.request).await?;
                fetch.seal_key.seal(&key.context(), plain).map_err(|error| error.to_string())
            }
        });
    }

    /// Repeats an attempt until it succeeds. A panic is a failure, which the task then shows.
    fn repeat<Attempt: Future<Output = FetchResult> + Send>(
        &mut self,
        key: ContentKey,
        task: TaskId,
        mut attempt: impl FnMut() -> Attempt + Send + 'static,
    ) {
        // Frees the spawned calls that have ended. They have left their results in `results`.
        while let Some(ended) = self.running.try_join_next() {
            background::joined(ended);
        }
        let mailbox = self.mailbox.clone();
        let results = self.results.clone();
        let handle = self.running.spawn(async move {
            let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
            loop {
                let sealed = background::caught(attempt()).await.unwrap_or_else(|| {
                    Err("the call of the secret driver panicked: see the leader's log".to_owned())
                });
                let is_done = sealed.is_ok();
                if let Err(problem) = &sealed {
                    tracing::warn!(%task, error = problem, "failed to fetch secret from driver");
                }
                results.lock().insert(key, sealed);
                mailbox.mark(|dirty| {
                    dirty.tasks.insert(task);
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
        self.calls
            .extract_if(.., |key, _| !wanted.contains(key))
            .for_each(|(_, call)| call.abort());
        self.results.lock().retain(|key, _| wanted.contains(key));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;
    use types::SecretId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn call_that_panics_is_reported_and_repeated() {
        let mailbox = Arc::new(Mailbox::new(&CancellationToken::new()));
        let mut fetches = Fetches::new(Arc::default(), mailbox.clone());
        let task = TaskId::from_number(1);
        let key = ContentKey { id: SecretId::from_number(1).into(), version: 1, task: Some(task) };
        let mut attempts = 0;
        fetches.repeat(key, task, move || {
            attempts += 1;
            async move {
                assert!(attempts > 1, "the first attempt panics on purpose");
                Ok(vec![7])
            }
        });
        let mut next_result = async || {
            let notified = tokio::time::timeout(RETRY_PAUSE_MAX, mailbox.next(Instant::now()));
            assert!(notified.await.unwrap().tasks.contains(&task));
            fetches.take_result(&key).unwrap()
        };
        assert!(next_result().await.unwrap_err().contains("panicked"));
        assert_eq!(next_result().await, Ok(vec![7]));
    }
}
