//! Log storage for openraft: keeps the entries in memory, and forwards all changes to disk.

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
use super::types::{Entry, LogId, TypeConfig, Vote};
use crate::log::recover::Recovered;
use crate::log::wal::{self, Done, Wal};

/// Maximum size of the entries that are read for one message to a follower. A larger entry is sent
/// alone.
const READ_BYTES_MAX: usize = 1 << 20;

/// Size that is counted for each entry in addition to its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The log of a member.
#[derive(Clone)]
pub(crate) struct LogStore {
    cache: Arc<Mutex<Cache>>,
    wal: Wal,
}

/// Reads entries from memory.
#[derive(Clone)]
pub(crate) struct LogReader {
    cache: Arc<Mutex<Cache>>,
}

#[derive(Default)]
struct Cache {
    entries: BTreeMap<u64, Entry>,
    /// The last entry that was deleted because a snapshot contains it.
    purged: Option<LogId>,
    committed: Option<LogId>,
    vote: Option<Vote>,
}

impl LogStore {
    pub(crate) fn new(recovered: Recovered, wal: Wal) -> Result<Self, Malformed> {
        let mut cache = Cache {
            entries: BTreeMap::new(),
            purged: recovered.purged.map(codec::log_id_from_pb),
            committed: recovered.committed.map(codec::log_id_from_pb),
            vote: recovered.vote.map(codec::vote_from_pb),
        };
        for entry in recovered.entries {
            let entry = codec::entry_from_pb(entry)?;
            cache.entries.insert(entry.log_id.index, entry);
        }
        Ok(Self { cache: Arc::new(Mutex::new(cache)), wal })
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.cache.lock().entries.range(range).map(|(_, e)| e.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += ENTRY_OVERHEAD_BYTES + payload_bytes(entry);
            is_first || bytes <= READ_BYTES_MAX
        };
        let cache = self.cache.lock();
        Ok(cache.entries.range(start..end).map(|(_, e)| e).take_while(fits).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cache.lock().vote)
    }
}

fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let cache = self.cache.lock();
        let last_entry = cache.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: last_entry.or(cache.purged) })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { cache: Arc::clone(&self.cache) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let encoded = codec::vote_to_pb(vote).encode_to_vec();
        self.wal.run(|done| wal::Command::Vote(encoded, done)).await?;
        self.cache.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.cache.lock().committed = committed;
        if let Some(committed) = committed {
            // The ID is written with the next change of the log.
            self.wal.set_committed(codec::log_id_to_pb(&committed).encode_to_vec());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.cache.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut cache = self.cache.lock();
            for entry in entries {
                let index = entry.log_id.index;
                records.push((index, codec::entry_to_pb(&entry).encode_to_vec()));
                cache.entries.insert(index, entry);
            }
        }
        let done = Done::new(move |outcome| callback.io_completed(outcome));
        self.wal.send(wal::Command::Append(records, done)).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_removed = last.map_or(0, |id| id.index + 1);
        drop(self.cache.lock().entries.split_off(&first_removed));
        self.wal.run(|done| wal::Command::Truncate(first_removed, done)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut cache = self.cache.lock();
            cache.entries = cache.entries.split_off(&(upto.index + 1));
            cache.purged = cache.purged.max(Some(upto));
        }
        let encoded = codec::log_id_to_pb(&upto).encode_to_vec();
        self.wal.send(wal::Command::Purge(upto.index, encoded)).await
    }
}
