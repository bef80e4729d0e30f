//! Proposals and linearizable reads. Followers forward them to the leader.
//!
//! A call is repeated with another leader as long as it certainly has written nothing. If a
//! proposal was sent and no response arrives, it may still be committed: the call then fails with
//! [`Error::Indeterminate`] and is not repeated. A read has no effect, so it can always be
//! repeated. Both return only after this member has applied the entry, so that its caller can read
//! the result.
//!
//! A member is *separated* if it has no leader, and no contact with a quorum that could elect one.
//! Its calls then fail early. Forwarded proposals can be large, so they use the connection for
//! entries. Reads are small, and use that for heartbeats.
//!
//! ```text
//! follower -> leader   Propose(data)
//! leader   -> follower Committed(index 42, result), after a quorum has the entry
//! follower             waits until it has applied entry 42, and returns the result
//!
//! follower -> leader   ReadIndex
//! leader   -> follower 57, after a quorum has confirmed its leadership
//! follower             waits until it has applied entry 57
//! ```

use std::time::Duration;

use bytes::Bytes;
use proto::raft as pb;
use tokio::time::Instant;

use crate::core::{CoreError, with_timeout};
use crate::handle::Inner;
use crate::transport::{CallError, Lane};
use crate::{Error, Member, MemberState, Raft};

/// Minimum delay between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Maximum delay between two attempts while a leader is known. Nothing signals when a new leader is
/// ready, so it is polled, often enough that a transfer of leadership takes less than 100 ms.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(20);
/// Time for which a forwarded proposal still waits for its response after the leader has changed.
const SUPERSEDED_GRACE: Duration = Duration::from_millis(500);
/// The leader has this much less time than the member that forwards a call, so that its response
/// arrives in time.
const FORWARD_MARGIN: Duration = Duration::from_millis(200);
/// The error for an unknown result. [`Error::with_waited`] sets its duration for the caller.
const INDETERMINATE: Error = Error::Indeterminate { waited_ms: 0 };

/// A proposal that was committed and applied on this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Index in the log.
    pub index: u64,
    /// The result of [`StateMachine::apply`](crate::StateMachine::apply) on the leader.
    pub response: Vec<u8>,
}

/// The result of one attempt.
enum Attempt<T> {
    Done(T),
    /// Nothing was written, so another leader can be tried. Contains the ID of the member that
    /// rejected the call, if it is known.
    Again(Option<u64>),
    /// This member is a leader without quorum.
    NoQuorum,
    Failed(Error),
}

impl Raft {
    /// Appends `data` to the log. Returns once it is committed and applied on this member.
    ///
    /// Followers forward the call to the leader.
    ///
    /// # Errors
    /// With [`Error::NoLeader`], nothing was written. With [`Error::Indeterminate`], the proposal
    /// may still be committed.
    #[boxed::future]
    pub async fn propose(&self, data: Vec<u8>) -> Result<Committed, Error> {
        self.inner.check_size(&data)?;
        let data = Bytes::from(data);
        let inner = &self.inner;
        // A shutdown waits until this guard is dropped.
        let _in_progress = inner.proposals.token();
        let attempt = |time_left| inner.try_propose(data.clone(), time_left);
        inner.retry_until_accepted(INDETERMINATE, attempt).await
    }

    /// Like [`propose`](Self::propose), but only if this member is the leader. The decisions of a
    /// leader must not be written by its successor.
    ///
    /// # Errors
    /// With [`Error::NoLeader`], this member is not the leader, and nothing was written. Otherwise
    /// as for [`propose`](Self::propose).
    #[boxed::future]
    pub async fn propose_leading(&self, data: Vec<u8>) -> Result<Committed, Error> {
        let inner = &self.inner;
        inner.check_size(&data)?;
        let _in_progress = inner.proposals.token();
        inner.check_running()?;
        let time_limit = inner.proposal_timeout();
        let started = Instant::now();
        match inner.write(Bytes::from(data), time_limit).await {
            Ok(committed) => Ok(committed),
            Err(CoreError::NotLeader(_) | CoreError::NoQuorum | CoreError::InProgress) => {
                Err(Error::NoLeader)
            }
            Err(CoreError::Indeterminate) => Err(INDETERMINATE.with_waited(started.elapsed())),
            Err(CoreError::Invalid(reason)) => Err(Error::Refused { reason }),
            Err(CoreError::Failed(reason)) => Err(Error::Failed { reason }),
        }
    }

    /// Returns once this member has applied everything that was committed before the call, so that
    /// reading the local state is linearizable.
    #[boxed::future]
    pub async fn read_barrier(&self) -> Result<(), Error> {
        let inner = &self.inner;
        let timeout = Error::Timeout { what: "the read barrier", waited_ms: 0 };
        inner.retry_until_accepted(timeout, |time_left| inner.try_read(time_left)).await
    }
}

impl Inner {
    fn check_size(&self, data: &[u8]) -> Result<(), Error> {
        let max_bytes = self.options.proposal_bytes_max;
        if data.len() > max_bytes {
            return Err(Error::TooLarge { size_bytes: data.len(), max_bytes });
        }
        Ok(())
    }

    fn proposal_timeout(&self) -> Duration {
        Duration::from_millis(self.options.proposal_timeout_ms)
    }

    /// Repeats `attempt` with the remaining time until a leader accepts it. Fails with `on_timeout`
    /// if no time remains. Sets the duration in that error, and in those of the attempts.
    async fn retry_until_accepted<T, F>(
        &self,
        on_timeout: Error,
        mut attempt: impl FnMut(Duration) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Attempt<T>>,
    {
        let started = Instant::now();
        let time_limit = self.proposal_timeout();
        let timeouts = &self.shared.timeouts;
        let leader_wait = timeouts.scaled(Duration::from_millis(self.options.leader_wait_ms));
        // A leader without quorum gives up sooner than a follower: the majority elects another
        // leader, which this member probably cannot reach.
        let quorum_wait = timeouts.contact_timeout();
        let mut first_refused_at = None;
        let mut no_quorum_since = None;
        loop {
            self.check_running()?;
            let time_left = time_limit.saturating_sub(started.elapsed());
            if time_left.is_zero() {
                return Err(on_timeout.with_waited(time_limit));
            }
            let term = self.status.borrow().term;
            let outcome = attempt(time_left).await;
            let waiting_since = *first_refused_at.get_or_insert_with(Instant::now);
            let (rejected_by, wait_limit) = match outcome {
                Attempt::Done(done) => return Ok(done),
                Attempt::Failed(error) => {
                    // A stopped member returns its own error, whatever openraft reports.
                    self.check_running()?;
                    return Err(error.with_waited(started.elapsed()));
                }
                Attempt::Again(rejected_by) => {
                    no_quorum_since = None;
                    (rejected_by, leader_wait.saturating_sub(waiting_since.elapsed()))
                }
                // A leader that was just elected has no responses from a quorum yet, so it waits
                // briefly.
                Attempt::NoQuorum => {
                    let since = *no_quorum_since.get_or_insert_with(Instant::now);
                    let wait_limit = quorum_wait.saturating_sub(since.elapsed());
                    (Some(self.shared.member_id()), wait_limit)
                }
            };
            let wait_limit = wait_limit.min(time_left);
            if wait_limit.is_zero() {
                return Err(Error::NoLeader);
            }
            // Contacts with other members only begin with an election, so one gets time first.
            let separation = async {
                tokio::time::sleep_until(started + timeouts.contact_timeout()).await;
                self.wait_until_separated().await;
            };
            tokio::select! {
                () = self.wait_for_leader(rejected_by, term, wait_limit) => {}
                () = separation => return Err(Error::NoLeader),
            }
        }
    }

    /// Returns when this member is separated. Never returns after the member has stopped.
    async fn wait_until_separated(&self) {
        let mut status = self.status.clone();
        // One check is not enough: after a pause of this process, messages may wait to be read.
        let mut was_separated = false;
        while status.wait_for(|status| status.leader.is_none()).await.is_ok() {
            let is_separated = self.is_separated();
            if is_separated && was_separated {
                return;
            }
            was_separated = is_separated;
            tokio::time::sleep(self.shared.timeouts.heartbeat_interval()).await;
        }
        std::future::pending().await
    }

    fn is_separated(&self) -> bool {
        let status = self.core.status();
        let voters = || status.members.iter().filter(|member| member.voter);
        let has_contact = |id| id == status.member_id || self.shared.timeouts.has_contact(id);
        let contacts = voters().filter(|member| has_contact(member.id)).count();
        let lacks_quorum = contacts * 2 <= voters().count();
        status.leader.is_none() && lacks_quorum
    }

    /// Writes as leader. The result is unknown after `timeout`, or if this member is separated
    /// meanwhile.
    async fn write(&self, data: Bytes, timeout: Duration) -> Result<Committed, CoreError> {
        tokio::select! {
            biased;
            written = with_timeout(timeout, self.core.write(data)) => written,
            () = self.wait_until_separated() => Err(CoreError::Indeterminate),
        }
    }

    /// Waits for a leader other than `rejected_by`, or for a later term.
    async fn wait_for_leader(&self, rejected_by: Option<u64>, term: u64, wait_limit: Duration) {
        tokio::time::sleep(RETRY_PAUSE.min(wait_limit)).await;
        if self.status.borrow().leader.is_none() {
            // Any leader is acceptable, including the previous one if it was not ready.
            self.wait_status(wait_limit, |status| {
                status.leader.is_some() || status.condition != MemberState::Running
            })
            .await;
            return;
        }
        // The known leader only needs time to become ready, or will be replaced.
        self.wait_status(wait_limit.min(RETRY_PAUSE_MAX), |status| {
            let is_other_leader = status.leader.is_some_and(|leader| Some(leader) != rejected_by);
            let is_later_term = status.leader.is_some() && status.term > term;
            is_other_leader || is_later_term || status.condition != MemberState::Running
        })
        .await;
    }

    /// Waits until a member other than `leader` leads, and then for `grace`.
    async fn wait_until_superseded(&self, leader: u64, grace: Duration) {
        let mut status = self.status.clone();
        let is_replaced =
            status.wait_for(|status| status.leader.is_some_and(|id| id != leader)).await.is_ok();
        if !is_replaced {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(grace).await;
    }

    async fn try_propose(&self, data: Bytes, time_left: Duration) -> Attempt<Committed> {
        match self.write(data.clone(), time_left).await {
            Ok(committed) => Attempt::Done(committed),
            Err(CoreError::NotLeader(Some(leader))) if leader.id != self.shared.member_id() => {
                self.forward_proposal(&leader, data, time_left).await
            }
            Err(error) => attempt_from_error(error),
        }
    }

    async fn forward_proposal(
        &self,
        leader: &Member,
        data: Bytes,
        time_left: Duration,
    ) -> Attempt<Committed> {
        let deadline = Instant::now() + time_left;
        let request =
            pb::ProposeRequest { data: data.into(), timeout_ms: forwarded_timeout_ms(time_left) };
        // Errors before a request was sent can be retried safely, so this connects first. The call
        // below reuses the connection.
        let connected = tokio::select! {
            connected = self.peers.client(&leader.addr, Lane::Entries) => connected,
            () = self.wait_until_separated() => return Attempt::Failed(Error::NoLeader),
        };
        if let Err(error) = connected {
            return self.attempt_from_call(error, leader.id);
        }
        let call = self.peers.call(&leader.addr, Lane::Entries, time_left, |client| async move {
            client.propose(request).await
        });
        let reply = tokio::select! {
            reply = call => reply,
            () = self.wait_until_superseded(leader.id, SUPERSEDED_GRACE) => {
                return Attempt::Failed(INDETERMINATE);
            }
            () = self.wait_until_separated() => return Attempt::Failed(INDETERMINATE),
        };
        let committed = match reply.map(|reply| reply.outcome) {
            Ok(Some(pb::propose_response::Outcome::Committed(committed))) => committed,
            Ok(Some(pb::propose_response::Outcome::Refusal(refusal))) => {
                return attempt_from_refusal(refusal, leader.id);
            }
            // The response has an outcome that this release does not know.
            Ok(None) => return Attempt::Failed(INDETERMINATE),
            Err(error) => return self.attempt_from_call(error, leader.id),
        };
        if !self.wait_applied(committed.index, deadline).await {
            return Attempt::Failed(INDETERMINATE);
        }
        Attempt::Done(Committed { index: committed.index, response: committed.response })
    }

    async fn try_read(&self, time_left: Duration) -> Attempt<()> {
        let deadline = Instant::now() + time_left;
        let leader = match with_timeout(time_left, self.core.read_index()).await {
            Ok(_) => return Attempt::Done(()),
            Err(CoreError::NotLeader(Some(leader))) if leader.id != self.shared.member_id() => {
                leader
            }
            // Reads have no effect, so an unknown result can be retried.
            Err(CoreError::Indeterminate) => return Attempt::Again(None),
            Err(error) => return attempt_from_error(error),
        };
        let request = pb::ReadIndexRequest { timeout_ms: forwarded_timeout_ms(time_left) };
        let call = self.peers.call(&leader.addr, Lane::Control, time_left, |client| async move {
            client.read_index(request).await
        });
        let reply = tokio::select! {
            reply = call => reply,
            () = self.wait_until_superseded(leader.id, Duration::ZERO) => {
                return Attempt::Again(Some(leader.id));
            }
            () = self.wait_until_separated() => return Attempt::Again(Some(leader.id)),
        };
        match reply.map(|reply| reply.outcome) {
            Ok(Some(pb::read_index_response::Outcome::Index(index))) => {
                if self.wait_applied(index, deadline).await {
                    return Attempt::Done(());
                }
                Attempt::Failed(Error::Timeout { what: "applying committed entries", waited_ms: 0 })
            }
            Ok(Some(pb::read_index_response::Outcome::Refusal(refusal))) => {
                attempt_from_refusal(refusal, leader.id)
            }
            // A read is repeated after an unknown outcome, or without a response.
            Ok(None) | Err(CallError::Broken { .. } | CallError::Timeout { .. }) => {
                Attempt::Again(Some(leader.id))
            }
            Err(error) => self.attempt_from_call(error, leader.id),
        }
    }

    /// Waits until the local state includes `index`. Returns false after `deadline`.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        let mut applied = self.shared.applied();
        let wait = async { applied.wait_for(|last_applied| *last_applied >= index).await.is_ok() };
        tokio::select! {
            biased;
            is_applied = tokio::time::timeout_at(deadline, wait) => is_applied.unwrap_or(false),
            () = self.wait_until_separated() => false,
        }
    }

    fn attempt_from_call<T>(&self, error: CallError, leader: u64) -> Attempt<T> {
        match error {
            CallError::Connect { .. } => Attempt::Again(Some(leader)),
            CallError::Removed { .. } => {
                self.shared.record_own_removal();
                Attempt::Failed(Error::MemberRemoved { id: self.shared.member_id() })
            }
            // The leader refuses the certificate, as after a demotion. This member does not record
            // its removal, because the refusal may rest on outdated state.
            CallError::Denied { .. } => {
                Attempt::Failed(Error::MemberRemoved { id: self.shared.member_id() })
            }
            CallError::Timeout { .. } | CallError::Broken { .. } => {
                tracing::debug!(%error, "no response to forwarded proposal");
                Attempt::Failed(INDETERMINATE)
            }
        }
    }

    /// Appends `data` on behalf of another member.
    pub(crate) async fn serve_proposal(
        &self,
        data: Bytes,
        timeout: Duration,
    ) -> Result<Committed, pb::Refusal> {
        self.check_size(&data).map_err(|error| error.to_refusal())?;
        if let Err(error) = self.state_machine.check(&data) {
            let reason = pb::refusal::Reason::Unspecified.into();
            return Err(pb::Refusal { reason, detail: error.to_string(), ..Default::default() });
        }
        let _in_progress = self.proposals.token();
        if self.shutdown.is_cancelled() {
            // This member is shutting down. Nothing was written, so the sender can try again.
            return Err(Error::Stopped.to_refusal());
        }
        self.write(data, timeout.min(self.proposal_timeout())).await.map_err(refusal_from_error)
    }

    /// Returns a read index to another member.
    pub(crate) async fn serve_read_index(&self, timeout: Duration) -> Result<u64, pb::Refusal> {
        let time_limit = timeout.min(self.proposal_timeout());
        with_timeout(time_limit, self.core.read_index()).await.map_err(refusal_from_error)
    }
}

/// The time limit that the leader gets for a forwarded call: shorter by [`FORWARD_MARGIN`], but at
/// least half of that, so that even a late call can succeed.
fn forwarded_timeout_ms(time_left: Duration) -> u32 {
    let time_left = time_left.saturating_sub(FORWARD_MARGIN).max(FORWARD_MARGIN / 2);
    u32::try_from(time_left.as_millis()).unwrap_or(u32::MAX)
}

/// Converts an error of the local consensus to the result of an attempt.
fn attempt_from_error<T>(error: CoreError) -> Attempt<T> {
    match error {
        CoreError::NotLeader(leader) => Attempt::Again(leader.map(|member| member.id)),
        CoreError::NoQuorum => Attempt::NoQuorum,
        CoreError::Indeterminate => Attempt::Failed(INDETERMINATE),
        CoreError::InProgress => Attempt::Again(None),
        CoreError::Invalid(reason) => Attempt::Failed(Error::Refused { reason }),
        CoreError::Failed(reason) => Attempt::Failed(Error::Failed { reason }),
    }
}

/// Converts the refusal of a forwarded call to the result of an attempt.
fn attempt_from_refusal<T>(refusal: pb::Refusal, leader: u64) -> Attempt<T> {
    use pb::refusal::Reason;
    match refusal.reason() {
        Reason::NotLeader | Reason::NoLeader => Attempt::Again(Some(leader)),
        // A stopping leader refuses before it writes, so its successor can be tried.
        Reason::Stopped => Attempt::Again(Some(leader)),
        // The call concerns no particular member, for which 0 stands.
        _ => Attempt::Failed(Error::from_refusal(refusal, 0)),
    }
}

fn refusal_from_error(error: CoreError) -> pb::Refusal {
    use pb::refusal::Reason;
    let refusal = |reason: Reason, detail: &str, leader: Option<Member>| pb::Refusal {
        values: None,
        reason: reason.into(),
        detail: detail.to_owned(),
        leader: leader.map(|member| crate::transport::member_to_pb(member.id, &member.addr)),
    };
    match error {
        CoreError::NotLeader(leader) => refusal(Reason::NotLeader, "another member leads", leader),
        CoreError::NoQuorum => refusal(Reason::NoLeader, "the leader has no quorum", None),
        CoreError::Indeterminate => refusal(Reason::Indeterminate, "no response in time", None),
        CoreError::InProgress => refusal(Reason::NotLeader, "the membership is changing", None),
        CoreError::Invalid(reason) => refusal(Reason::Unspecified, &reason, None),
        // The entry may have been written before the member failed.
        CoreError::Failed(reason) => refusal(Reason::Indeterminate, &reason, None),
    }
}
