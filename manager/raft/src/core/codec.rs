//! Conversions between openraft's types and protobuf messages.

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::vote::RaftLeaderId as _;
use openraft::{BasicNode, EntryPayload};
use proto::raft as pb;
use proto::raft::entry::Payload;

use super::types::{
    Command, Entry, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};

type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;

/// An incomplete or contradictory message.
#[derive(Debug, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct Malformed(pub(crate) String);

impl From<Malformed> for tonic::Status {
    fn from(malformed: Malformed) -> Self {
        Self::invalid_argument(malformed.to_string())
    }
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, Malformed> {
    field.ok_or_else(|| Malformed(format!("{name} is missing")))
}

pub(crate) fn log_id_to_pb(id: &LogId) -> pb::LogId {
    pb::LogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(crate) fn log_id_from_pb(id: pb::LogId) -> LogId {
    LogId { leader_id: LeaderId::new(id.term, id.leader), index: id.index }
}

pub(crate) fn vote_to_pb(vote: &Vote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        candidate: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_pb(vote: pb::Vote) -> Vote {
    Vote { leader_id: LeaderId::new(vote.term, vote.candidate), committed: vote.committed }
}

pub(crate) fn required_vote(vote: Option<pb::Vote>) -> Result<Vote, Malformed> {
    required(vote, "vote").map(vote_from_pb)
}

pub(crate) fn membership_to_pb(membership: &Membership) -> pb::Membership {
    pb::Membership {
        voters: membership
            .get_joint_config()
            .iter()
            .map(|set| pb::VoterSet { ids: set.iter().copied().collect() })
            .collect(),
        members: membership
            .nodes()
            .map(|(id, node)| pb::Member { id: *id, addr: node.addr.clone() })
            .collect(),
    }
}

pub(crate) fn membership_from_pb(membership: pb::Membership) -> Result<Membership, Malformed> {
    // A new log has an empty membership, which is valid although it has no voters.
    if membership.voters.is_empty() && membership.members.is_empty() {
        return Ok(Membership::default());
    }
    let voters: Vec<BTreeSet<u64>> =
        membership.voters.into_iter().map(|set| set.ids.into_iter().collect()).collect();
    let nodes = membership.members.into_iter().map(|node| (node.id, BasicNode::new(node.addr)));
    let members: BTreeMap<u64, BasicNode> = nodes.collect();
    Membership::new(voters, members).map_err(|error| Malformed(error.to_string()))
}

pub(crate) fn stored_membership_to_pb(stored: &StoredMembership) -> pb::StoredMembership {
    pb::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_pb),
        membership: Some(membership_to_pb(stored.membership())),
    }
}

pub(crate) fn stored_membership_from_pb(
    stored: Option<pb::StoredMembership>,
) -> Result<StoredMembership, Malformed> {
    let stored = required(stored, "membership")?;
    let membership = membership_from_pb(required(stored.membership, "membership")?)?;
    Ok(StoredMembership::new(stored.log_id.map(log_id_from_pb), membership))
}

pub(crate) fn entry_to_pb(entry: &Entry) -> pb::Entry {
    let payload = match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Normal(Command(data)) => Some(Payload::Data(data.to_vec())),
        EntryPayload::Membership(members) => Some(Payload::Membership(membership_to_pb(members))),
    };
    pb::Entry { log_id: Some(log_id_to_pb(&entry.log_id)), payload }
}

pub(crate) fn entry_from_pb(entry: pb::Entry) -> Result<Entry, Malformed> {
    let log_id = log_id_from_pb(required(entry.log_id, "log id")?);
    let payload = match entry.payload {
        None => EntryPayload::Blank,
        Some(Payload::Data(data)) => EntryPayload::Normal(Command(data.into())),
        Some(Payload::Membership(group)) => EntryPayload::Membership(membership_from_pb(group)?),
    };
    Ok(Entry { log_id, payload })
}

pub(crate) fn meta_from_header(header: &pb::SnapshotHeader) -> Result<SnapshotMeta, Malformed> {
    Ok(SnapshotMeta {
        last_log_id: header.last_log_id.map(log_id_from_pb),
        last_membership: stored_membership_from_pb(header.membership.clone())?,
    })
}

pub(crate) fn append_to_pb(
    target: u64,
    request: &AppendEntriesRequest<TypeConfig>,
) -> pb::AppendEntriesRequest {
    pb::AppendEntriesRequest {
        to: target,
        vote: Some(vote_to_pb(&request.vote)),
        prev: request.prev_log_id.as_ref().map(log_id_to_pb),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_pb),
        entries: request.entries.iter().map(entry_to_pb).collect(),
        // The remaining fields are only for heartbeats, in which the caller sets them.
        ..Default::default()
    }
}

/// Converts a follower's response. The inner error means that it has rejected the entries.
pub(crate) fn append_result_from_pb(
    response: pb::AppendEntriesResponse,
) -> Result<AppendResult<TypeConfig>, Malformed> {
    use pb::append_entries_response::Outcome;
    match required(response.outcome, "outcome")? {
        Outcome::Matched(matched) => Ok(Ok(matched.last.map(log_id_from_pb))),
        // Without a hint, the leader finds the last common entry by a binary search.
        Outcome::Conflict(id) => {
            Ok(Err(AppendError::Conflict { log_id: log_id_from_pb(id), hint: None }))
        }
        Outcome::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote_from_pb(vote)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_roundtrip() {
        // A joint consensus of the old and the new voters, with member 4 as a learner.
        let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])];
        let members: BTreeMap<u64, BasicNode> =
            [1, 2, 3, 4].map(|id| (id, BasicNode::new(format!("10.0.0.{id}:2377")))).into();
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Command(vec![1, 2, 3].into())),
            EntryPayload::Normal(Command(bytes::Bytes::new())),
            EntryPayload::Membership(Membership::new(voters, members).unwrap()),
            EntryPayload::Membership(Membership::default()),
        ];
        let log_id = log_id_from_pb(pb::LogId { term: 3, leader: 2, index: 7 });
        for payload in payloads {
            let entry = Entry { log_id, payload };
            assert_eq!(entry_from_pb(entry_to_pb(&entry)).unwrap(), entry);
        }
    }

    #[test]
    fn incomplete_messages_are_rejected() {
        let membership =
            pb::Membership { voters: vec![pb::VoterSet { ids: vec![1] }], members: vec![] };
        assert!(membership_from_pb(membership).is_err());
        assert!(entry_from_pb(pb::Entry::default()).is_err(), "an entry needs a log ID");
        assert!(required_vote(None).is_err(), "a vote must be present");
    }
}
