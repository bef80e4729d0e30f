//! Requests to the leader for the addresses of local containers on networks of the swarm.
//!
//! A leader with an older daemon ignores these requests, and does not report its version. To detect
//! such a leader, each session starts with a request, usually without containers. A current leader
//! responds to an empty request at once, so silence means that the leader is too old.

use std::time::Duration;

use executor::ConnectedContainers;
use tokio::time::Instant;
use types::local::ContainerAttachments;

/// Time after which a leader that has ignored a request without containers counts as too old.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The problem of each container if the leader is too old.
const TOO_OLD: &str = "the leader does not attach containers without a service to networks of the \
                       swarm: upgrade managers of earlier versions";

#[derive(Debug, Default)]
pub(crate) struct Attaching {
    /// The request to which the leader has not responded yet.
    pending: Option<ConnectedContainers>,
    support: Support,
}

/// Whether the leader attaches local containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Support {
    #[default]
    Unknown,
    /// An empty request was sent. Without a response by this time, support counts as missing.
    ExpectedUntil(Instant),
    Missing,
    Confirmed,
}

impl Attaching {
    /// Whether [`Self::request`] can be called: the leader handles one request at a time.
    pub(crate) fn is_ready(&self) -> bool {
        self.pending.is_none() || self.support == Support::Missing
    }

    /// Records a request for the addresses of `containers`, which the caller then sends.
    ///
    /// # Errors
    /// If the leader would ignore the request: a refusal for each container, in place of its
    /// response.
    pub(crate) fn request(
        &mut self,
        containers: &ConnectedContainers,
        now: Instant,
    ) -> Result<(), Vec<ContainerAttachments>> {
        // `containers` is `None` until the daemon has restored them, which counts as empty.
        let mut ids = containers.as_deref().into_iter().flat_map(|by_id| by_id.keys().copied());
        if self.support == Support::Missing {
            let refusal =
                |id| ContainerAttachments { id, attachments: vec![], problem: TOO_OLD.into() };
            return Err(ids.map(refusal).collect());
        }
        let is_empty = ids.next().is_none();
        if self.support == Support::Unknown && is_empty {
            self.support = Support::ExpectedUntil(now + SILENCE_MAX);
        }
        self.pending = Some(containers.clone());
        Ok(())
    }

    /// Records that the leader has responded, and returns the request that the response answers.
    pub(crate) fn record_response(&mut self) -> Option<ConnectedContainers> {
        self.confirm_support();
        self.pending.take()
    }

    /// Records that the leader supports the requests, as a message that old ones never send proves.
    pub(crate) fn confirm_support(&mut self) {
        self.support = Support::Confirmed;
    }

    /// Marks the leader as too old at the deadline of an empty request. Waits forever without one.
    pub(crate) async fn expired(&mut self) {
        let Support::ExpectedUntil(end) = self.support else { return std::future::pending().await };
        tokio::time::sleep_until(end).await;
        self.support = Support::Missing;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::TaskId;
    use types::local::ConnectedContainer;

    use super::*;

    fn containers(count: u128) -> ConnectedContainers {
        let container = |id| ConnectedContainer { id, name: String::new(), networks: vec![] };
        let ids = (1..=count).map(TaskId::from_number);
        Some(Arc::new(ids.map(|id| (id, container(id))).collect()))
    }

    async fn expires(attaching: &mut Attaching) -> bool {
        let expired = tokio::time::timeout(SILENCE_MAX * 2, attaching.expired());
        expired.await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn containers_are_refused_while_the_leader_ignores_requests() {
        let mut attaching = Attaching::default();
        attaching.request(&containers(0), Instant::now()).unwrap();
        assert!(!attaching.is_ready(), "the next request waits for the response");
        assert!(expires(&mut attaching).await);
        assert!(attaching.is_ready());
        let refused = attaching.request(&containers(1), Instant::now());
        assert!(refused.unwrap_err()[0].problem.contains("upgrade managers"));
        // A late response shows that the leader was only slow, so requests are accepted again.
        assert_eq!(attaching.record_response(), Some(containers(0)));
        attaching.request(&containers(1), Instant::now()).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn busy_leader_is_not_mistaken_for_an_earlier_version() {
        // No deadline applies to a request with containers, or after another sign of support.
        for (count, is_confirmed) in [(1, false), (0, true)] {
            let mut attaching = Attaching::default();
            let request = containers(count);
            attaching.request(&request, Instant::now()).unwrap();
            if is_confirmed {
                attaching.confirm_support();
            }
            assert!(!expires(&mut attaching).await, "{count} containers");
        }
    }
}
