//! Creates a group with a single member: from the log of a stopped member whose peers were lost, or
//! from a snapshot.
//!
//! Both append a membership that only contains this member. At its next start, the member elects
//! itself and commits its complete log. So every entry that it has acknowledged to a leader
//! remains, even if it never learned of the commit. The log is changed in one atomic write: a crash
//! leaves either the old or the new group.

use std::sync::Arc;

use files::failed_to;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use proto::raft as pb;

use crate::handle::interrupted;
use crate::log::encryption::{Keyring, Sealer};
use crate::log::recover::{self, Recovered};
use crate::log::{self, Backend, Durability, Op, record};
use crate::snapshot::SnapshotFile;
use crate::{Error, Member, MemoryDisk, Options, Raft, transport};

/// Creates the first proposal of the new group, from the ID of its member.
pub type FirstProposal = Box<dyn FnOnce(u64) -> Vec<u8> + Send>;

/// The state with which a new group starts.
pub struct Seed {
    /// Index of the last entry that the state contains. The log continues after it.
    pub index: u64,
    /// The state, as encoded by [`StateMachine::snapshot`](crate::StateMachine::snapshot).
    pub state: Vec<u8>,
    /// Members of previous groups, which can never join.
    pub removed: Vec<u64>,
}

/// Makes a stopped member, reachable at `addr`, the only one of its group. The others are removed.
///
/// If a quorum of the other members still works, two separate groups exist afterwards.
///
/// # Errors
/// [`Error::Empty`] if the member has never joined a group, and other errors if its files are
/// unusable. Nothing is changed then.
#[boxed::future]
pub async fn force_new_group(
    options: Options,
    addr: String,
    first_proposal: FirstProposal,
) -> Result<(), Error> {
    blocking(move || {
        let mut files = Files::open(options)?;
        let (in_log, in_snapshot) = files.last_log_ids();
        // If the snapshot is ahead, it was installed, but the entries it replaces are still there.
        let is_ahead = |snapshot: &pb::LogId| in_log.is_none_or(|last| last.index < snapshot.index);
        if let Some(last) = in_snapshot.filter(is_ahead) {
            let purge = files.purge_operations(&last)?;
            return files.append_group(purge, last, &addr, first_proposal);
        }
        let Some(last) = in_log else { return Err(Error::Empty { dir: files.options.dir }) };
        files.append_group(vec![], last, &addr, first_proposal)
    })
    .await
}

/// Creates a group that starts with `seed`. Its only member is reachable at `addr`.
#[boxed::future]
pub async fn create_group(
    options: Options,
    addr: String,
    seed: Seed,
    first_proposal: FirstProposal,
) -> Result<(), Error> {
    blocking(move || {
        let mut files = Files::open(options)?;
        if files.last_log_ids() != (None, None) {
            return Err(Error::AlreadyInitialized);
        }
        let id = files.recovered.member_id;
        // The new group has no history, so its first term is 1.
        let last = pb::LogId { term: 1, leader: id, index: seed.index };
        let header = pb::SnapshotHeader {
            last_log_id: Some(last),
            membership: Some(pb::StoredMembership {
                log_id: Some(last),
                membership: Some(single_voter(id, &addr)),
            }),
            removed: seed.removed,
            size_bytes: 0, // `write` sets it.
        };
        files.snapshots.write(header, seed.state)?;
        let ops = files.purge_operations(&last)?;
        files.append_group(ops, last, &addr, first_proposal)
    })
    .await
}

impl Raft {
    /// The other voters that respond now. They could form a second group after [`force_new_group`].
    #[boxed::future]
    pub async fn responding_voters(&self) -> Vec<Member> {
        let inner = &self.inner;
        let members = self.current_status().members.into_iter();
        let others = members.filter(|member| member.voter && member.id != self.member_id());
        let checks: FuturesUnordered<_> = others
            .map(|member| async move {
                let responds = inner.health_check(member.id, &member.addr).await.is_ok();
                responds.then_some(member)
            })
            .collect();
        checks.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }
}

async fn blocking(work: impl FnOnce() -> Result<(), Error> + Send + 'static) -> Result<(), Error> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Error::Failed { reason: interrupted("writing the new group", &error) })?
}

/// Files of a stopped member.
struct Files {
    options: Options,
    sealer: Arc<Sealer>,
    backend: Box<dyn Backend>,
    snapshots: SnapshotFile,
    /// The content of the log when it was opened.
    recovered: Recovered,
}

impl Files {
    fn open(options: Options) -> Result<Self, Error> {
        options.check()?;
        let keys = options.keys();
        // The first key encrypts, and all of them decrypt.
        let keyring = Keyring::new(Sealer::new(&keys[0], &keys[1..]));
        let sealer = keyring.sealer();
        let dir = &options.dir;
        let disk = options.disk.as_ref().map(MemoryDisk::attach);
        let mut backend: Box<dyn Backend> = match &disk {
            Some(disk) => Box::new(disk.clone()),
            None => log::open(dir)?,
        };
        let recovered = recover::recover(&mut *backend, &sealer, dir, options.member_id)?;
        let snapshots = match disk {
            Some(disk) => SnapshotFile::on_simulated_disk(disk, keyring)?,
            None => SnapshotFile::open(dir, keyring)?,
        };
        Ok(Self { options, sealer, backend, snapshots, recovered })
    }

    /// IDs of the last entry in the log, and of the last one in the snapshot.
    fn last_log_ids(&self) -> (Option<pb::LogId>, Option<pb::LogId>) {
        let entry = self.recovered.entries.last();
        let in_log = entry.and_then(|entry| entry.log_id).or(self.recovered.purged);
        let in_snapshot = self.snapshots.current().and_then(|snapshot| snapshot.header.last_log_id);
        (in_log, in_snapshot)
    }

    /// Returns the operations that remove all entries and let the log start after `last`.
    fn purge_operations(&self, last: &pb::LogId) -> Result<Vec<Op>, Error> {
        let purged = self
            .sealer
            .seal(record::PURGED, &last.encode_to_vec())
            .map_err(failed_to("write log in", &self.options.dir))?;
        // A large entry is stored in several records, its parts.
        let mut ops: Vec<Op> = log::wal::deletions(&self.recovered.part_counts).collect();
        ops.push(Op::Put(record::PURGED.to_vec(), purged));
        Ok(ops)
    }

    /// Commits `ops`, and appends the new membership and the first proposal after `last`.
    fn append_group(
        &mut self,
        mut ops: Vec<Op>,
        last: pb::LogId,
        addr: &str,
        first_proposal: FirstProposal,
    ) -> Result<(), Error> {
        use pb::entry::Payload;
        let id = self.recovered.member_id;
        let voted_term = self.recovered.vote.map_or(0, |vote| vote.term);
        let term = voted_term.max(last.term) + 1;
        let payloads =
            [Payload::Membership(single_voter(id, addr)), Payload::Data(first_proposal(id))];
        // With a vote of the entries' term that a quorum has granted (`committed`), the member
        // would count as their leader. A later vote that is not granted makes it hold an election.
        let vote = pb::Vote { term: term + 1, candidate: id, committed: false };
        let value_bytes_max = self.backend.value_bytes_max();
        let write = || {
            for (index, payload) in (last.index + 1..).zip(payloads) {
                let entry = pb::Entry {
                    log_id: Some(pb::LogId { term, leader: id, index }),
                    payload: Some(payload),
                };
                let encoded = entry.encode_to_vec();
                record::put_entry(&self.sealer, index, &encoded, value_bytes_max, &mut ops)?;
            }
            let sealed_vote = self.sealer.seal(record::VOTE, &vote.encode_to_vec())?;
            ops.push(Op::Put(record::VOTE.to_vec(), sealed_vote));
            self.backend.commit(ops, Durability::Now)
        };
        Ok(write().map_err(failed_to("write log in", &self.options.dir))?)
    }
}

fn single_voter(id: u64, addr: &str) -> pb::Membership {
    pb::Membership {
        voters: vec![pb::VoterSet { ids: vec![id] }],
        members: vec![transport::member_to_pb(id, addr)],
    }
}
