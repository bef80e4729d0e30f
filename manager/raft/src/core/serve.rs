//! Handles requests of other members.

use std::sync::Arc;

use futures::StreamExt as _;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
};
use proto::raft as pb;
use proto::rpc::{Responses, Streaming};
use tokio::time::Instant;
use tonic::Status;

use super::shared_state::SharedState;
use super::types::{TypeConfig, Vote};
use super::{Ballot, Core, codec};
use crate::snapshot::Snapshot;
use crate::transport::removed_status;

/// Largest accepted state in a snapshot. It must fit into memory twice: encoded and restored.
const STATE_BYTES_MAX: u64 = 16 << 30;

/// Rejects a request for another member, or from a removed one, which thereby learns of its
/// removal. Each request carries a vote whose candidate is its sender.
fn admit(shared: &SharedState, recipient: u64, sender: Option<pb::Vote>) -> Result<(), Status> {
    let own_id = shared.member_id();
    if recipient != own_id {
        let message = format!("this is member {own_id:x}, not {recipient:x}");
        return Err(Status::failed_precondition(message));
    }
    if sender.is_some_and(|vote| shared.is_removed(vote.candidate)) {
        return Err(removed_status());
    }
    Ok(())
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

impl Core {
    pub(crate) async fn serve_append(
        &self,
        mut requests: Streaming<pb::AppendEntriesRequest>,
    ) -> Result<Responses<pb::AppendEntriesResponse>, Status> {
        // The first request identifies the sender of the stream.
        let Some(first) = requests.message().await? else {
            return Ok(Box::pin(futures::stream::empty()));
        };
        admit(&self.shared, first.to, first.vote)?;
        let shared = Arc::clone(&self.shared);
        let input = futures::stream::once(async { Ok(first) })
            .chain(requests)
            .map(move |request| {
                let request: pb::AppendEntriesRequest = request.ok()?;
                admit(&shared, request.to, request.vote).ok()?;
                receive_append(request, &shared).ok()
            })
            // An invalid request ends the stream; the leader opens another one.
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready);
        let results = self.raft.stream_append(input);
        let responses = results.map(|result| result.map(append_response).map_err(unavailable));
        Ok(Box::pin(responses))
    }

    pub(crate) async fn serve_vote(
        &self,
        request: pb::VoteRequest,
        ballot: Ballot,
    ) -> Result<pb::VoteResponse, Status> {
        admit(&self.shared, request.to, request.vote)?;
        if let Some(vote) = request.vote {
            let round_trip = None;
            self.shared.timeouts.record_contact(vote.candidate, round_trip);
        }
        let mut vote_request = VoteRequest::<TypeConfig>::new(
            codec::required_vote(request.vote)?,
            request.last_log_id.map(codec::log_id_from_pb),
        );
        if request.leadership_transfer {
            let reading = self.raft.with_raft_state(|state| *state.vote_ref());
            let own_vote = reading.await.map_err(unavailable)?;
            vote_request.leadership_transfer_from = predecessor(&vote_request.vote, own_vote);
        }
        let response = match ballot {
            Ballot::PreVote => self.raft.pre_vote(vote_request).await.map_err(unavailable)?,
            Ballot::Vote => self.raft.vote(vote_request).await.map_err(unavailable)?,
        };
        Ok(pb::VoteResponse {
            vote: Some(codec::vote_to_pb(&response.vote)),
            granted: response.vote_granted,
            last_log_id: response.last_log_id.as_ref().map(codec::log_id_to_pb),
        })
    }

    pub(crate) async fn serve_snapshot(
        &self,
        mut chunks: Streaming<pb::SnapshotChunk>,
    ) -> Result<pb::InstallSnapshotResponse, Status> {
        use pb::snapshot_chunk::Part;
        let Some(pb::SnapshotChunk { part: Some(Part::Request(request)) }) =
            chunks.message().await?
        else {
            return Err(Status::invalid_argument(
                "the first message of a snapshot must be its header",
            ));
        };
        admit(&self.shared, request.to, request.vote)?;
        let vote = codec::required_vote(request.vote)?;
        let header =
            request.header.ok_or_else(|| Status::invalid_argument("the header is missing"))?;
        let meta = codec::meta_from_header(&header)?;
        let size = usize::try_from(header.size_bytes)
            .ok()
            .filter(|_| header.size_bytes <= STATE_BYTES_MAX)
            .ok_or_else(|| Status::resource_exhausted("the state is too large"))?;
        let mut state = Vec::new();
        while let Some(chunk) = chunks.message().await? {
            let Some(Part::Data(data)) = chunk.part else {
                return Err(Status::invalid_argument("expected data after the header"));
            };
            if state.len() + data.len() > size {
                return Err(Status::invalid_argument("more data than announced"));
            }
            state.extend_from_slice(&data);
            // Each chunk shows that the leader is alive, as a heartbeat does.
            self.shared.record_leader_contact(vote.leader_id.node_id, Instant::now());
        }
        if state.len() != size {
            return Err(Status::invalid_argument("less data than announced"));
        }
        let snapshot = openraft::Snapshot { meta, snapshot: Snapshot::in_memory(header, state) };
        let response =
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(unavailable)?;
        Ok(pb::InstallSnapshotResponse { vote: Some(codec::vote_to_pb(&response.vote)) })
    }

    pub(crate) async fn serve_transfer(
        &self,
        request: pb::TransferLeaderRequest,
    ) -> Result<pb::TransferLeaderResponse, Status> {
        admit(&self.shared, request.to, request.from_leader)?;
        let transfer = TransferLeaderRequest::<TypeConfig>::new(
            codec::required_vote(request.from_leader)?,
            request.successor,
            request.last_log_id.map(codec::log_id_from_pb),
        );
        // openraft waits for missing entries in this task, so the task needs the member's
        // task-local clock, which runs slower on slow networks.
        let handling = Box::pin(self.raft.handle_transfer_leader(transfer));
        let response = self.shared.timeouts.clock.scope(handling).await.map_err(unavailable)?;
        // An empty refusal means that the transfer is accepted.
        let refusal = response.err().map(|error| error.to_string()).unwrap_or_default();
        Ok(pb::TransferLeaderResponse { refusal })
    }
}

/// The leader that has transferred its leadership to `successor`, if this member still follows it.
///
/// openraft ignores a leader's lease only for the successor of that leader. The request does not
/// name the leader, but a successor always asks for the next term. A delayed request therefore
/// cannot end the lease of a leader in a later term.
fn predecessor(successor: &Vote, own_vote: Vote) -> Option<Vote> {
    let is_next_term = own_vote.leader_id.term.checked_add(1) == Some(successor.leader_id.term);
    (own_vote.committed && is_next_term).then_some(own_vote)
}

/// Converts a request for openraft. A committed vote shows that it is from a leader: then this also
/// records the contact, and the timeout factor and unreachable members of a heartbeat.
fn receive_append(
    request: pb::AppendEntriesRequest,
    shared: &SharedState,
) -> Result<AppendEntriesRequest<TypeConfig>, codec::Malformed> {
    let vote = codec::required_vote(request.vote)?;
    if vote.committed {
        shared.record_leader_contact(vote.leader_id.node_id, Instant::now());
        // Only heartbeats carry a factor; in other requests the field is zero.
        let is_heartbeat = request.timeout_factor > 0;
        if is_heartbeat {
            shared.timeouts.adopt_factor(request.timeout_factor);
            shared.set_unreachable_from_leader(request.unreachable.into_iter().collect());
        }
    }
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: request.prev.map(codec::log_id_from_pb),
        leader_commit: request.leader_commit.map(codec::log_id_from_pb),
        entries: request.entries.into_iter().map(codec::entry_from_pb).collect::<Result<_, _>>()?,
    })
}

fn append_response(result: AppendResult<TypeConfig>) -> pb::AppendEntriesResponse {
    use pb::append_entries_response::Outcome;
    let outcome = match result {
        Ok(last) => Outcome::Matched(pb::Matched { last: last.as_ref().map(codec::log_id_to_pb) }),
        Err(AppendError::Conflict { log_id, .. }) => {
            Outcome::Conflict(codec::log_id_to_pb(&log_id))
        }
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(codec::vote_to_pb(&vote)),
    };
    pb::AppendEntriesResponse { outcome: Some(outcome) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_ends_only_the_lease_of_the_previous_term() {
        let successor = Vote::new(5, 2);
        let leader = Vote::new_committed(4, 1);
        assert_eq!(predecessor(&successor, leader), Some(leader));
        assert_eq!(predecessor(&successor, Vote::new(4, 1)), None, "a candidate has no lease");
        for term in [3, 5, u64::MAX] {
            assert_eq!(predecessor(&successor, Vote::new_committed(term, 1)), None, "{term}");
        }
    }
}
