//! Brings the store of this manager up to date before a request reads it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use crate::{ControlApi, Error};

/// Requests stop waiting after this time without a leader, which outlasts a normal election.
const LEADERLESS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The store of this manager may lack changes, because no quorum has confirmed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    /// Time for which this manager has had no leader. Zero if its leader did not respond in time.
    pub age: Duration,
}

/// A confirmation is a Raft read barrier: with a quorum, it ensures that the store has all
/// committed changes. One runs at a time, and serves all requests that arrived before it began.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    /// The number of confirmations that have begun.
    begun_count: AtomicU64,
    last: Mutex<Confirmation>,
}

/// A confirmation that has ended. The default, with number 0, means that none has run yet.
#[derive(Debug, Default)]
struct Confirmation {
    /// The value of `begun_count` right after this confirmation began.
    number: u64,
    has_succeeded: bool,
}

impl ControlApi {
    /// Waits until the store contains all changes that were committed before the call, through any
    /// manager.
    ///
    /// # Errors
    /// Fails without a quorum. Reads continue with the old state, so that users can examine
    /// the cluster.
    pub async fn catch_up(&self) -> Result<(), Unconfirmed> {
        let begun_count = &self.confirmations.begun_count;
        let begun_before_request = begun_count.load(Ordering::SeqCst);
        // The lock is held during the barrier, so that only one runs at a time.
        let mut last = self.confirmations.last.lock().await;
        // A confirmation that began before this request arrived may have missed earlier changes.
        if last.number <= begun_before_request {
            let number = begun_count.fetch_add(1, Ordering::SeqCst) + 1;
            let is_worth_waiting = self.membership.time_without_leader() < LEADERLESS_WAIT_MAX;
            let has_succeeded = is_worth_waiting && self.proposer.read_barrier().await.is_ok();
            *last = Confirmation { number, has_succeeded };
        }
        if last.has_succeeded {
            Ok(())
        } else {
            Err(Unconfirmed { age: self.membership.time_without_leader() })
        }
    }

    /// Like [`Self::catch_up`], before a write. In an old state, a write can seem needless, and would
    /// then succeed without ever reaching Raft.
    ///
    /// # Errors
    /// Fails without a quorum, and the write must then not begin.
    #[boxed::future]
    pub async fn catch_up_for_write(&self) -> Result<(), Error> {
        if self.catch_up().await.is_err() {
            // A read gives up early during a long election, whereas a write waits for its end.
            self.proposer.read_barrier().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use futures::future::join_all;
    use store::{Action, Propose, ProposeError};
    use types::Version;

    use super::*;
    use crate::testing::Fixture;

    /// A quorum that responds after a second, and confirms only the first two read barriers.
    #[derive(Default)]
    struct SlowQuorum {
        barriers: AtomicU64,
    }

    #[boxed::future]
    impl Propose for SlowQuorum {
        async fn propose(&self, _: Vec<Action>) -> Result<Version, ProposeError> {
            Err(ProposeError::NoLeader)
        }

        async fn read_barrier(&self) -> Result<(), ProposeError> {
            let number = self.barriers.fetch_add(1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_secs(1)).await;
            if number < 2 { Ok(()) } else { Err(ProposeError::NoLeader) }
        }
    }

    async fn slow_api() -> (ControlApi, Arc<SlowQuorum>) {
        let quorum = Arc::new(SlowQuorum::default());
        let mut api = Fixture::single_manager().await.api;
        api.proposer = quorum.clone();
        (api, quorum)
    }

    /// 19 requests arrive after the first confirmation has begun, and share a second one.
    #[tokio::test(start_paused = true)]
    async fn requests_share_the_next_confirmation() {
        let (api, quorum) = slow_api().await;
        let results = join_all((0..20).map(|_| api.catch_up())).await;
        assert!(results.iter().all(Result::is_ok));
        assert_eq!(quorum.barriers.load(Ordering::SeqCst), 2);
        api.catch_up().await.expect_err("a later request needs a third barrier, which fails");
    }

    #[tokio::test(start_paused = true)]
    async fn canceled_request_confirms_nothing() {
        let (api, quorum) = slow_api().await;
        // This polls the first request once, and drops it during its barrier.
        assert!(api.catch_up().now_or_never().is_none());
        api.catch_up().await.unwrap();
        assert_eq!(quorum.barriers.load(Ordering::SeqCst), 2, "each request runs its own barrier");
    }
}
