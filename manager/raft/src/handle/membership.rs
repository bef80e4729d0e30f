//! Membership changes and leadership transfer. Any member accepts requests and forwards them to the
//! leader.
//!
//! A new member first receives the log as a learner, so that the quorum never depends on a member
//! that is far behind. A voter is only removed if a quorum of the remaining voters responds. Each
//! step is idempotent, so after a change of leader the request is simply repeated.
//!
//! ```text
//! new member -> follower   AddMember(4, addr)
//! follower   -> leader     AddMember(4, addr, forwarded)
//! leader     -> addr       Health: does member 4 respond there?
//! leader                   commits AddLearner(4), and waits until 4 lacks at most 100 entries
//! leader                   commits Promote(4), and responds
//! ```

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::raft as pb;
use tokio::time::Instant;

use crate::core::{CoreError, MembershipChange, with_timeout};
use crate::handle::Inner;
use crate::membership::{self, Addition, Delivery, Removal};
use crate::transport::{CallError, Lane};
use crate::{Error, Member, Raft, Status};

/// Maximum number of missing entries when a learner is promoted.
const CATCH_UP_LAG_MAX: u64 = 100;
/// Delay before a change is repeated while another one is in progress.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time limit for notifying a removed member.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

impl Raft {
    /// Adds member `id` at `addr` as a learner, and promotes it to a voter after it has caught up.
    /// For a known member this changes its address.
    ///
    /// # Errors
    /// [`Error::Unreachable`] or [`Error::WrongMember`] if the member does not respond at `addr`,
    /// [`Error::MemberRemoved`] for a removed ID, [`Error::Timeout`] if it does not catch up.
    #[boxed::future]
    pub async fn add_member(&self, id: u64, addr: &str) -> Result<(), Error> {
        self.inner.add_member(id, addr, Delivery::Direct).await
    }

    /// Removes member `id`. A leader that removes itself transfers leadership first.
    #[boxed::future]
    pub async fn remove_member(&self, id: u64) -> Result<(), Error> {
        self.inner.remove_member(id, Delivery::Direct).await
    }

    /// Completes a change of the voters that a previous leader began. Only on the leader.
    #[boxed::future]
    pub async fn complete_change(&self) -> Result<(), Error> {
        let timeout = Duration::from_millis(self.inner.options.proposal_timeout_ms);
        let deadline = Instant::now() + timeout;
        self.inner.change(MembershipChange::Complete, deadline).await
    }

    /// Whether member `id` was removed. It can never return.
    pub fn is_removed(&self, id: u64) -> bool {
        self.inner.shared.is_removed(id)
    }

    /// The status of this moment. [`status`](Self::status) publishes changes a little later.
    pub fn current_status(&self) -> Status {
        self.inner.core.status()
    }

    /// Requests that the member at `remote` adds this new member, reachable at `own_addr`.
    ///
    /// The service of this member must be running, because the leader checks it.
    #[boxed::future]
    pub async fn join(&self, remote: &str, own_addr: &str) -> Result<(), Error> {
        let id = self.member_id();
        let joined = self.inner.request_addition(remote, id, own_addr, Delivery::Direct).await;
        if matches!(joined, Err(Error::MemberRemoved { id: removed }) if removed == id) {
            // Removals are permanent, so the refusal holds even if the state of `remote` is old. A
            // learner requests no votes, so it has no other way to learn of its removal.
            self.inner.shared.record_own_removal();
        }
        joined
    }

    /// Transfers leadership to member `to`, or to the most up-to-date reachable voter.
    ///
    /// # Errors
    /// [`Error::NoLeader`] if this member is not the leader, [`Error::UnknownMember`] without
    /// another voter, [`Error::Timeout`] if the transfer fails.
    #[boxed::future]
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), Error> {
        self.inner.transfer_leadership(to).await
    }
}

impl Inner {
    pub(crate) async fn add_member(
        &self,
        id: u64,
        addr: &str,
        delivery: Delivery,
    ) -> Result<(), Error> {
        let timeout_ms = self.options.health_check_ms + self.options.catch_up_timeout_ms;
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        loop {
            let result = match self.leader_or_wait(delivery).await? {
                Leader::Me => self.add_as_leader(id, addr, deadline).await,
                Leader::Other { addr: leader } => {
                    self.request_addition(&leader, id, addr, Delivery::Forwarded).await
                }
            };
            if !should_repeat(&result, deadline) {
                return result;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    pub(crate) async fn remove_member(&self, id: u64, delivery: Delivery) -> Result<(), Error> {
        let deadline = Instant::now() + Duration::from_millis(self.options.proposal_timeout_ms);
        loop {
            let result = match self.leader_or_wait(delivery).await? {
                Leader::Me => self.remove_as_leader(id, deadline).await,
                Leader::Other { addr } => self.forward_remove(&addr, id).await,
            };
            if !should_repeat(&result, deadline) {
                return result;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn add_as_leader(&self, id: u64, addr: &str, deadline: Instant) -> Result<(), Error> {
        if self.shared.is_removed(id) {
            return Err(Error::MemberRemoved { id });
        }
        let members = self.core.status().members;
        let plan = membership::plan_addition(&members, id, addr);
        // The address of a NAT is often unreachable from behind it, and a single member needs none.
        let is_only_member = members.iter().all(|member| member.id == id);
        if plan != Addition::Nothing && !is_only_member {
            self.health_check(id, addr).await?;
        }
        let promote = match plan {
            Addition::Nothing => return Ok(()),
            Addition::Promote => true,
            Addition::Readdress { promote } => {
                // The new address is used before the change is committed, because the commit may
                // need the vote of this member.
                self.shared.set_addr(id, addr);
                let change = MembershipChange::Readdress { id, addr: addr.to_owned() };
                self.change(change, deadline).await?;
                promote
            }
            Addition::AddLearner => {
                let change = MembershipChange::AddLearner { id, addr: addr.to_owned() };
                self.change(change, deadline).await?;
                true
            }
        };
        if promote {
            self.await_catch_up(id, deadline).await?;
            self.change(MembershipChange::Promote { id }, deadline).await?;
        }
        tracing::info!(member = id, addr, "member added");
        Ok(())
    }

    async fn remove_as_leader(&self, id: u64, deadline: Instant) -> Result<(), Error> {
        let members = self.core.status().members;
        let removal = membership::plan_removal(&members, id, self.shared.is_removed(id))?;
        if removal == Removal::RemoveVoter {
            self.confirm_quorum_without(id, &members).await?;
        }
        let change = match removal {
            Removal::Nothing => return Ok(()),
            Removal::RemoveVoter if id == self.shared.member_id() => {
                // The leader hands over to any voter except itself. After `NoLeader`, the caller
                // repeats the request with the new leader.
                self.transfer_leadership(None).await?;
                return Err(Error::NoLeader);
            }
            Removal::RemoveLearner => MembershipChange::RemoveLearner { id },
            Removal::RemoveVoter => MembershipChange::RemoveVoter { id },
        };
        self.change(change, deadline).await?;
        tracing::info!(member = id, "member removed");
        if let Some(member) = members.into_iter().find(|member| member.id == id) {
            self.notify_removed(id, member.addr);
        }
        Ok(())
    }

    /// Confirms with health checks that a quorum of the other voters responds. The status is not
    /// enough, because it shows a failed member as reachable for some time.
    async fn confirm_quorum_without(&self, id: u64, members: &[Member]) -> Result<(), Error> {
        let other_voters = || members.iter().filter(|member| member.voter && member.id != id);
        let quorum = other_voters().count() / 2 + 1;
        let own_id = self.shared.member_id();
        let mut checks: FuturesUnordered<_> = other_voters()
            .map(|member| async move {
                member.id == own_id || self.health_check(member.id, &member.addr).await.is_ok()
            })
            .collect();
        let mut reachable = 0;
        while reachable < quorum {
            match checks.next().await {
                Some(responds) => reachable += usize::from(responds),
                None => return Err(Error::QuorumLoss { id, reachable, quorum }),
            }
        }
        Ok(())
    }

    /// Commits a change. While another one is in progress, tries again until `deadline`.
    async fn change(&self, change: MembershipChange, deadline: Instant) -> Result<(), Error> {
        let started_at = Instant::now();
        let timeout =
            |what| Error::Timeout { what, waited_ms: 0 }.with_waited(started_at.elapsed());
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            match with_timeout(time_left, self.core.change(change.clone())).await {
                Ok(()) => return Ok(()),
                Err(CoreError::InProgress) => tokio::time::sleep(RETRY_PAUSE.min(time_left)).await,
                Err(CoreError::NotLeader(_) | CoreError::NoQuorum) => return Err(Error::NoLeader),
                Err(CoreError::Indeterminate) => {
                    return Err(timeout("the membership change"));
                }
                Err(CoreError::Invalid(reason)) => return Err(Error::Refused { reason }),
                Err(CoreError::Failed(reason)) => {
                    self.check_running()?;
                    return Err(Error::Failed { reason });
                }
            }
            if Instant::now() >= deadline {
                return Err(timeout("another membership change"));
            }
        }
    }

    /// Checks that the right member responds at the address.
    pub(crate) async fn health_check(&self, id: u64, addr: &str) -> Result<(), Error> {
        let timeout = Duration::from_millis(self.options.health_check_ms);
        let response = self
            .peers
            .call(addr, Lane::Control, timeout, |client| async move {
                client.health(pb::HealthRequest {}).await
            })
            .await;
        let unreachable = |reason| Error::Unreachable { addr: addr.to_owned(), reason };
        let health = response.map_err(|error| unreachable(error.to_string()))?;
        if health.member_id != id {
            return Err(Error::WrongMember {
                addr: addr.to_owned(),
                expected: id,
                actual: health.member_id,
            });
        }
        Ok(())
    }

    /// Waits until learner `id` has nearly all entries. Ends early if leadership is lost.
    async fn await_catch_up(&self, id: u64, deadline: Instant) -> Result<(), Error> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let caught_up = self
            .core
            .wait_for(time_left, |observed| {
                let matched = observed.matched.get(&id).copied();
                let is_close = |matched: u64| matched + CATCH_UP_LAG_MAX >= observed.last_log;
                !observed.leads || !observed.is_running() || matched.is_some_and(is_close)
            })
            .await;
        if !self.core.observation().leads {
            return Err(Error::NoLeader);
        }
        if !caught_up {
            let waited_ms = self.options.catch_up_timeout_ms;
            return Err(Error::Timeout { what: "the replication to the new member", waited_ms });
        }
        Ok(())
    }

    /// Notifies a removed member, which receives no further messages from the group.
    fn notify_removed(&self, id: u64, addr: String) {
        let peers = self.peers.clone();
        let token = self.shutdown.clone();
        self.tasks.spawn(async move {
            let call = peers.call(&addr, Lane::Control, NOTICE_TIMEOUT, |client| async move {
                client.notify_removed(pb::NotifyRemovedRequest { id }).await
            });
            let result = tokio::select! {
                () = token.cancelled() => return,
                result = call => result,
            };
            if let Err(error) = result {
                // The member still learns of its removal when it requests votes.
                tracing::debug!(member = id, %error, "failed to notify removed member");
            }
        });
    }

    /// Returns the leader, and waits for an election if there is none. A request is forwarded
    /// only once.
    async fn leader_or_wait(&self, delivery: Delivery) -> Result<Leader, Error> {
        self.check_running()?;
        let time_limit = Duration::from_millis(self.options.leader_wait_ms);
        self.wait_status(time_limit, |status| status.leader.is_some()).await;
        self.check_running()?;
        let status = self.core.status();
        if status.is_leader {
            return Ok(Leader::Me);
        }
        let addr = status.leader_addr().filter(|_| delivery == Delivery::Direct);
        Ok(Leader::Other { addr: addr.ok_or(Error::NoLeader)?.to_owned() })
    }

    /// Requests that the member at `remote` adds member `id`, which is reachable at `addr`. Changes
    /// are not urgent, so they avoid [`Lane::Control`], the connection for heartbeats and votes.
    async fn request_addition(
        &self,
        remote: &str,
        id: u64,
        addr: &str,
        delivery: Delivery,
    ) -> Result<(), Error> {
        let forwarded = delivery == Delivery::Forwarded;
        let member = Some(crate::transport::member_to_pb(id, addr));
        let request = pb::AddMemberRequest { member, forwarded };
        let timeout_ms = self.options.health_check_ms + self.options.catch_up_timeout_ms;
        let sent_at = Instant::now();
        let response = self
            .peers
            .call(remote, Lane::Entries, Duration::from_millis(timeout_ms), |client| async move {
                client.add_member(request).await
            })
            .await;
        self.membership_response(response, remote, id, sent_at.elapsed())
    }

    async fn forward_remove(&self, remote: &str, id: u64) -> Result<(), Error> {
        let request = pb::RemoveMemberRequest { id, forwarded: true };
        let timeout = Duration::from_millis(self.options.proposal_timeout_ms);
        let sent_at = Instant::now();
        let response = self
            .peers
            .call(remote, Lane::Entries, timeout, |client| async move {
                client.remove_member(request).await
            })
            .await;
        self.membership_response(response, remote, id, sent_at.elapsed())
    }

    fn membership_response(
        &self,
        response: Result<pb::MembershipResponse, CallError>,
        remote: &str,
        id: u64,
        waited: Duration,
    ) -> Result<(), Error> {
        match response {
            Ok(pb::MembershipResponse { refusal: None, .. }) => Ok(()),
            Ok(pb::MembershipResponse { refusal: Some(refusal), .. }) => {
                Err(Error::from_refusal(refusal, id).with_waited(waited))
            }
            Err(CallError::Removed { .. }) => {
                self.shared.record_own_removal();
                Err(Error::MemberRemoved { id: self.shared.member_id() })
            }
            Err(error) => {
                Err(Error::Unreachable { addr: remote.to_owned(), reason: error.to_string() })
            }
        }
    }
}

enum Leader {
    Me,
    Other { addr: String },
}

/// Whether to repeat a change. Changes are idempotent, so a change of leader is no reason to fail.
fn should_repeat(result: &Result<(), Error>, deadline: Instant) -> bool {
    matches!(result, Err(Error::NoLeader)) && Instant::now() < deadline
}
