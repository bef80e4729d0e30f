//! Brings the store of this manager up to date before a request reads it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use crate::ControlApi;

/// Requests no longer wait for a leader after this time without one. An election is shorter.
const ELECTION_MAX: Duration = Duration::from_secs(2);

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
    begun: AtomicU64,
    last: Mutex<Confirmation>,
}

/// A confirmation that has ended.
#[derive(Debug, Default)]
struct Confirmation {
    /// The value of `begun` right after this confirmation began.
    number: u64,
    has_succeeded: bool,
}

impl ControlApi {
    /// Waits until the store contains all changes that were committed before the call, through any
    /// manager.
    ///
    /// # Errors
    /// Fails without a quorum. Requests continue with the old state, so that users can examine
    /// the cluster.
    pub async fn catch_up(&self) -> Result<(), Unconfirmed> {
        let Confirmations { begun, last } = &*self.confirmations;
        let begun_before_request = begun.load(Ordering::SeqCst);
        let mut last = last.lock().await;
        // A confirmation that began before this request arrived may have missed earlier changes.
        if last.number <= begun_before_request {
            let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
            let is_worth_waiting = self.status.time_without_leader() < ELECTION_MAX;
            let is_confirmed = is_worth_waiting && self.proposer.read_barrier().await.is_ok();
            *last = Confirmation { number, has_succeeded: is_confirmed };
        }
        if last.has_succeeded {
            Ok(())
        } else {
            Err(Unconfirmed { age: self.status.time_without_leader() })
        }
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
        assert!(api.catch_up().now_or_never().is_none());
        api.catch_up().await.unwrap();
        assert_eq!(quorum.barriers.load(Ordering::SeqCst), 2);
    }
}
