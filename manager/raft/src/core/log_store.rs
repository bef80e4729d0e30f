//! Log storage for openraft: keeps all entries in memory, and sends changes to the [`Wal`], which
//! writes them to disk. [`Wal::run`] waits for the disk, and [`Wal::send`] only queues a change.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use prost::Message as _;

use super::codec::{self, Malformed};
use super::types::{Command, Entry, LogId, TypeConfig, Vote};
use crate::log::recover::Recovered;
use crate::log::wal::{self, Done, Wal};

/// Maximum size of the entries that are read for one message to a follower. A larger entry is sent
/// alone.
const READ_BYTES_MAX: usize = 1 << 20;

/// Size that is counted for each entry in addition to its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;

#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<Mutex<MemoryLog>>,
    wal: Wal,
}

/// Reads entries from memory.
#[derive(Clone)]
pub(crate) struct LogReader {
    log: Arc<Mutex<MemoryLog>>,
}

/// The whole log. The disk is only read at startup.
#[derive(Default)]
struct MemoryLog {
    entries: BTreeMap<u64, Entry>,
    /// The last entry that was deleted because a snapshot contains it.
    purged: Option<LogId>,
    committed: Option<LogId>,
    vote: Option<Vote>,
}

impl LogStore {
    pub(crate) fn new(recovered: Recovered, wal: Wal) -> Result<Self, Malformed> {
        let mut log = MemoryLog {
            entries: BTreeMap::new(),
            purged: recovered.purged.map(codec::log_id_from_pb),
            committed: recovered.committed.map(codec::log_id_from_pb),
            vote: recovered.vote.map(codec::vote_from_pb),
        };
        for entry in recovered.entries {
            let entry = codec::entry_from_pb(entry)?;
            log.entries.insert(entry.log_id.index, entry);
        }
        Ok(Self { log: Arc::new(Mutex::new(log)), wal })
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.log.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (_, entry) in self.log.lock().entries.range(start..end) {
            bytes += ENTRY_OVERHEAD_BYTES + payload_bytes(entry);
            if bytes > READ_BYTES_MAX && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.lock().vote)
    }
}

fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Command(data)) => data.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.log.lock();
        let last_entry = log.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: last_entry.or(log.purged) })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { log: Arc::clone(&self.log) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let encoded = codec::vote_to_pb(vote).encode_to_vec();
        self.wal.run(|done| wal::Command::Vote(encoded, done)).await?;
        self.log.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.lock().committed = committed;
        if let Some(committed) = committed {
            // The ID is only written with the next change of the log. If a crash loses it, the
            // member learns again from a leader which entries are committed.
            self.wal.set_committed(codec::log_id_to_pb(&committed).encode_to_vec());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut log = self.log.lock();
            for entry in entries {
                let index = entry.log_id.index;
                records.push((index, codec::entry_to_pb(&entry).encode_to_vec()));
                log.entries.insert(index, entry);
            }
        }
        let done = Done::new(move |outcome| callback.io_completed(outcome));
        self.wal.send(wal::Command::Append(records, done)).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_removed = last.map_or(0, |id| id.index + 1);
        drop(self.log.lock().entries.split_off(&first_removed));
        self.wal.run(|done| wal::Command::Truncate { from: first_removed, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut log = self.log.lock();
            log.entries = log.entries.split_off(&(upto.index + 1));
            log.purged = log.purged.max(Some(upto));
        }
        let encoded_id = codec::log_id_to_pb(&upto).encode_to_vec();
        // This need not wait for the disk: a crash only leaves entries that a snapshot contains.
        self.wal.send(wal::Command::Purge { upto: upto.index, encoded_id }).await
    }
}
