//! Transfer of the leadership, on the leader and on its successor.
//!
//! The leader first completes a membership change. It responds to the proposals that it has
//! accepted, and rejects new ones, which their senders repeat with the successor. The successor
//! connects to the others before it requests votes.
//!
//! ```text
//! leader 1                 selects the reachable voter with the longest log: 2
//! leader 1 -> member 2     TransferLeader(successor 2)
//! member 2 -> members      Health, until it has connections to a quorum
//! member 2 -> members      Vote, without waiting for an election timeout
//! leader 1                 returns when it knows another leader, or repeats the request
//! ```

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::raft as pb;
use tokio::time::Instant;
use tonic::Status;

use crate::Error;
use crate::handle::Inner;
use crate::transport::Lane;

impl Inner {
    /// Transfers leadership to `to`, or to the other reachable voter that has the longest log.
    pub(crate) async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), Error> {
        // Waits for a change of the voters to end. Completing it needs a quorum of the previous
        // voters, which the next leader may lack if this member stops after the transfer. After a
        // timeout, the transfer is attempted anyway.
        let wait_limit = self.shared.timeouts.contact_timeout();
        self.core.wait_for(wait_limit, |latest| !latest.are_voters_changing || !latest.leads).await;
        let observed = self.core.observation();
        if !observed.leads {
            return Err(Error::NoLeader);
        }
        let own_id = observed.member_id;
        if to == Some(own_id) {
            return Ok(());
        }
        let is_reachable_voter = |id: u64| {
            let members = self.core.status().members;
            members.iter().any(|member| member.id == id && member.voter && member.reachable)
        };
        let most_up_to_date = || {
            let candidates = observed.voters.iter().copied().filter(|id| *id != own_id);
            candidates
                .filter(|id| is_reachable_voter(*id))
                .max_by_key(|id| observed.matched.get(id))
        };
        // ID 0 belongs to no member: the error means that there is no candidate.
        let successor = to.or_else(most_up_to_date).ok_or(Error::UnknownMember { id: 0 })?;
        if !observed.voters.contains(&successor) {
            return Err(Error::UnknownMember { id: successor });
        }
        // There is time for two attempts, because the request or the votes can be lost.
        let time_limit = wait_limit * 2;
        let deadline = Instant::now() + time_limit;
        while Instant::now() < deadline {
            self.core.transfer_leader(successor).await?;
            // A member that has stopped meanwhile no longer leads either.
            let leader_change = self.core.wait_for(wait_limit, |latest| {
                !latest.is_running() || latest.current_leader.is_some_and(|leader| leader != own_id)
            });
            if leader_change.await {
                return Ok(());
            }
        }
        Err(Error::Timeout {
            what: "the leadership transfer",
            waited_ms: u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX),
        })
    }

    /// Takes over the leadership if this member is the successor.
    pub(crate) async fn serve_transfer(
        self: &Arc<Self>,
        request: pb::TransferLeaderRequest,
    ) -> Result<pb::TransferLeaderResponse, Status> {
        if request.successor == self.shared.member_id() {
            self.connect_to_quorum().await;
        }
        self.core.serve_transfer(request).await
    }

    /// Connects to the other voters, until a quorum responds on both lanes: the connections for
    /// votes and for entries. Followers have no connections to each other, and a request for a vote
    /// could time out while its connection is being opened.
    async fn connect_to_quorum(self: &Arc<Self>) {
        let own_id = self.shared.member_id();
        let members = self.core.status().members.into_iter();
        let others: Vec<_> = members.filter(|member| member.voter && member.id != own_id).collect();
        // This member belongs to the quorum, so half of the others suffice.
        let mut missing_for_quorum = others.len().div_ceil(2);
        // Connecting delays the election by at most the longest election timeout.
        let time_limit = self.shared.timeouts.lease();
        let connect = |addr: String, lane| {
            let peers = self.peers.clone();
            async move {
                let health = peers.call(&addr, lane, time_limit, |client| async move {
                    client.health(pb::HealthRequest {}).await
                });
                health.await.is_ok()
            }
        };
        let mut connecting: FuturesUnordered<_> = others
            .into_iter()
            .map(|member| {
                let control_lane = connect(member.addr.clone(), Lane::Control);
                let entries_lane = connect(member.addr, Lane::Entries);
                // Slower connection attempts continue after a quorum is reached, because the new
                // leader needs all members.
                self.tasks.spawn(async {
                    let (has_control, has_entries) = tokio::join!(control_lane, entries_lane);
                    has_control && has_entries
                })
            })
            .collect();
        while missing_for_quorum > 0
            && let Some(joined) = connecting.next().await
        {
            let has_both_lanes = joined.unwrap_or(false);
            missing_for_quorum -= usize::from(has_both_lanes);
        }
    }
}
