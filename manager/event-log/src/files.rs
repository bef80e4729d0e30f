//! Events on the disk of a manager, encrypted like its Raft log.
//!
//! Each file consists of blocks: the length in four little-endian bytes, and an encrypted list of
//! events (`WatchResponse`). Audit events and ordinary events each have their own *series* of
//! files, so that busy containers do not displace the audit log. An event that stands in for lost
//! ones is a *loss report*.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use events::{Batch, Recorded};
use files::{FileError, failed_to};
use parking_lot::Mutex;
use prost::Message as _;
use proto::convert::{decode_event, encode_event};
use proto::events::WatchResponse;
use seal::{StoreKey, Zeroizing};
use types::{Event, EventIndex, EventQuery, Timestamp};

use crate::migrate;
use crate::segments::Series;
use crate::unwritten::{
    AUDIT_SERIES, ORDINARY_SERIES, Unwritten, loss_report, loss_reports_before, series_of,
};

/// Version of the files.
const FORMAT: u32 = 1;
/// The associated data with which the blocks of both series are encrypted.
const SEAL_CONTEXT: &[u8] = b"events";
/// No valid block is larger. A damaged length is cut to this size, so that decryption detects it.
const BLOCK_BYTES_MAX: usize = 16 << 20;
/// Maximum number of events in a block.
const BLOCK_EVENTS_MAX: usize = 500;
/// A block that ends with this many zeros was cut off: ciphertext does not do so by chance.
const ZEROS_MIN: usize = 8;

// Causes in loss reports.
const TOO_SLOW: &str = "they arrived faster than this manager could store them";
const DAMAGED: &str = "a file with events on this manager is damaged";

/// Where a manager keeps events.
#[derive(Clone)]
pub struct DiskOptions {
    /// Created with mode 0700 if missing.
    pub dir: PathBuf,
    /// Keys of 32 bytes. The first one encrypts, all decrypt.
    pub keys: Vec<Zeroizing<[u8; 32]>>,
    pub events: Limit,
    pub audit: Limit,
}

/// Limits of stored events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub bytes: u64,
    pub age: Duration,
}

impl DiskOptions {
    /// Options with the default limits: a week of events, and a year of the audit log.
    #[must_use]
    pub fn new(dir: PathBuf, keys: Vec<Zeroizing<[u8; 32]>>) -> Self {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        let limit = |days| Limit { bytes: 64 << 20, age: DAY * days };
        Self { dir, keys, events: limit(7), audit: limit(365) }
    }
}

pub(crate) struct Files {
    dir: PathBuf,
    state: Mutex<State>,
}

struct State {
    keys: Arc<Vec<StoreKey>>,
    /// The elements are [`ORDINARY_SERIES`] and [`AUDIT_SERIES`].
    series: [Series; 2],
    /// Index of the last event on disk or in `unwritten`.
    last_appended: EventIndex,
    unwritten: Unwritten,
}

/// Part of the events on disk.
pub(crate) struct Chunk {
    pub(crate) batch: Batch,
    /// All events up to this index were read.
    pub(crate) reached: EventIndex,
}

impl Files {
    /// Opens the directory. Blocks.
    pub(crate) fn open(options: DiskOptions) -> Result<Self, FileError> {
        let dir = options.dir;
        files::create_private_dir(&dir).map_err(failed_to("create", &dir))?;
        files::require_format(&dir, FORMAT)?;
        let open = |name, limit| Series::open(&dir, name, limit).map_err(failed_to("read", &dir));
        let mut series = [open("events", options.events)?, open("audit", options.audit)?];
        let keys = Arc::new(store_keys(&options.keys));
        let mut last_appended = EventIndex::default();
        for series in &mut series {
            let last = last_index(series, &keys).map_err(failed_to("repair", &dir))?;
            last_appended = last_appended.max(last);
        }
        let state = State { keys, series, last_appended, unwritten: Unwritten::default() };
        Ok(Self { dir, state: Mutex::new(state) })
    }

    pub(crate) fn last_appended(&self) -> EventIndex {
        self.state.lock().last_appended
    }

    /// Appends events. They remain in memory until [`Self::flush`] succeeds.
    pub(crate) fn append(&self, batch: Batch) {
        let mut state = self.state.lock();
        let previous_end = state.last_appended;
        let mut reports = vec![];
        if let Some(first) = batch.events.first()
            && batch.missed > 0
        {
            reports.extend(loss_reports_before(first.index, first.time, TOO_SLOW).map(recorded));
        }
        state.last_appended =
            batch.events.last().map_or(previous_end, |last| last.index.max(previous_end));
        let events = reports.into_iter().chain(batch.events);
        state.unwritten.extend(events.filter(|event| event.index > previous_end));
    }

    /// Writes the appended events. Blocks. After an error, the next call retries those that were
    /// not written.
    pub(crate) fn flush(&self) -> Result<(), FileError> {
        let mut state = self.state.lock();
        while !state.unwritten.events().is_empty() {
            let written = state.write_next();
            written.map_err(failed_to("write events in", &self.dir))?;
        }
        let pruned = state.series.iter_mut().try_for_each(Series::prune);
        pruned.map_err(failed_to("delete events in", &self.dir))
    }

    /// Whether ordinary events after this index were deleted. The audit log is not considered.
    pub(crate) fn has_deleted_after(&self, after: EventIndex) -> bool {
        self.state.lock().series[ORDINARY_SERIES].has_deleted_after(after)
    }

    /// Reads the next events after an index that match a query. Blocks.
    pub(crate) fn read(&self, after: EventIndex, query: &EventQuery) -> Chunk {
        let state = self.state.lock();
        // One file of each series is read, so the chunk only reaches to the earlier of their ends.
        let mut reached = state.last_appended.max(after);
        let mut paths = vec![];
        for (series_index, series) in state.series.iter().enumerate() {
            if (series_index != AUDIT_SERIES || query.with_audit)
                && let Some((path, end)) = series.next_after(after)
            {
                reached = end.map_or(reached, |end| reached.min(end));
                paths.push((path, series_index));
            }
        }
        let keys = Arc::clone(&state.keys);
        let is_wanted = |event: &Recorded| {
            after < event.index && event.index <= reached && query.selects(event)
        };
        let unwritten = state.unwritten.events().iter();
        let mut events: Vec<_> = unwritten.filter(|event| is_wanted(event)).cloned().collect();
        drop(state);
        for (path, series_index) in paths {
            if query.since.is_some_and(|since| ends_before(&path, since)) {
                continue;
            }
            let found = read_file(&path, &keys).unwrap_or_else(|error| {
                if error.kind() == io::ErrorKind::NotFound {
                    // The file was deleted in the meantime, because of its age or the size limit.
                    return vec![];
                }
                tracing::warn!(path = %path.display(), %error, "failed to read stored events");
                // The report of the damage gets a time that the query selects.
                let time = query.since.or(query.until).unwrap_or_default();
                vec![recorded(loss_report(series_index, reached, time, DAMAGED))]
            });
            events.extend(found.into_iter().filter(|event| is_wanted(event)));
        }
        // Events that were unwritten above may be in the files by now, and then appear twice.
        events.sort_by_key(|event| (event.index, event.kind, event.time));
        let is_same = |second: &Event, first: &Event| second == first;
        events.dedup_by(|second, first| is_same(second, first));
        Chunk { batch: Batch { missed: 0, events }, reached }
    }

    /// Encrypts all files with a new key. Blocks.
    pub(crate) fn rotate_key(&self, key: &Zeroizing<[u8; 32]>) -> Result<(), FileError> {
        let mut state = self.state.lock();
        let new = store_keys(std::slice::from_ref(key));
        state.series.iter_mut().for_each(Series::close);
        for path in state.series.iter().flat_map(Series::paths) {
            reencrypt(&path, &state.keys, &new).map_err(failed_to("encrypt", &path))?;
        }
        state.keys = Arc::new(new);
        Ok(())
    }
}

impl State {
    /// Writes the first unwritten events to both series, or to none: after a restart, the Raft log
    /// only repeats the events after the last one on disk.
    fn write_next(&mut self) -> io::Result<()> {
        let count = self.unwritten.events().len().min(BLOCK_EVENTS_MAX);
        let ends = self.series.each_ref().map(Series::end);
        // The audit log is written first, so that a crash between the two writes loses none of it.
        let written = [AUDIT_SERIES, ORDINARY_SERIES]
            .into_iter()
            .try_for_each(|series_index| self.write_block(series_index, count))
            .and_then(|()| self.series.iter_mut().rev().try_for_each(Series::sync));
        if written.is_ok() {
            self.unwritten.remove_written(count);
            return written;
        }
        for (series, end) in self.series.iter_mut().zip(ends) {
            if let Err(error) = series.truncate(end) {
                tracing::debug!(%error, "failed to remove incomplete events");
            }
        }
        written
    }

    /// Writes those of the first `count` unwritten events that belong to a series.
    fn write_block(&mut self, series_index: usize, count: usize) -> io::Result<()> {
        let next = self.unwritten.events().iter().take(count);
        let mut events = next.filter(|event| series_of(event) == series_index).peekable();
        let Some(first) = events.peek().map(|event| event.index) else { return Ok(()) };
        let events = events.map(|event| event.encoded(encode_event).to_vec());
        let message = WatchResponse { missed: 0, events: events.collect() };
        let block = encode_block(&self.keys, message.encode_to_vec())?;
        self.series[series_index].append(first, &block)
    }
}

/// The index of the last event of a series. Deletes the files at its end that a crash or a full
/// disk has left without an event.
fn last_index(series: &mut Series, keys: &[StoreKey]) -> io::Result<EventIndex> {
    while let Some(path) = series.paths().pop() {
        match read_file(&path, keys).map(|events| events.last().map(|event| event.index)) {
            Ok(Some(last)) => return Ok(last),
            Ok(None) => series.remove_last()?,
            Err(_) => {
                // Readers log the error. The name still ends with the index of the first event.
                let first = path.to_str().and_then(|path| path.rsplit_once('-')?.1.parse().ok());
                return Ok(first.unwrap_or_default());
            }
        }
    }
    Ok(EventIndex::default())
}

fn recorded(event: Event) -> Arc<Recorded> {
    Arc::new(Recorded::new(event))
}

fn store_keys(keys: &[Zeroizing<[u8; 32]>]) -> Vec<StoreKey> {
    let keys = keys.iter().map(|key| StoreKey::try_from(&key[..]));
    keys.map(|key| key.expect("the key has 32 bytes")).collect()
}

fn encode_block(keys: &[StoreKey], message: Vec<u8>) -> io::Result<Vec<u8>> {
    let key = keys.first().ok_or_else(|| io::Error::other("no key"))?;
    let sealed = key.seal(SEAL_CONTEXT, Zeroizing::new(message)).map_err(io::Error::other)?;
    let length = u32::try_from(sealed.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes()[..], &sealed].concat())
}

/// Whether all events in a file happened before this time, judging by its modification time.
fn ends_before(path: &Path, time: Timestamp) -> bool {
    let modified = std::fs::metadata(path).and_then(|file| file.modified());
    modified.is_ok_and(|modified| modified < UNIX_EPOCH + Duration::from_nanos(time.0))
}

/// Reads the complete blocks of a file.
fn blocks(path: &Path, keys: &[StoreKey]) -> io::Result<Vec<Zeroizing<Vec<u8>>>> {
    let content = std::fs::read(path)?;
    let mut blocks = vec![];
    let mut unread = &content[..];
    while let Some((length, body)) = unread.split_first_chunk() {
        let length = usize::try_from(u32::from_le_bytes(*length)).map_err(io::Error::other)?;
        let Some((block, rest)) = body.split_at_checked(length.min(BLOCK_BYTES_MAX)) else {
            // The manager has crashed while it wrote this block.
            break;
        };
        let Some(opened) =
            keys.iter().map(|key| key.open(SEAL_CONTEXT, block)).find_map(Result::ok)
        else {
            // After a power loss, a file can be longer than its data, and then ends with zeros.
            let last_bytes = block.iter().rev().take(ZEROS_MIN);
            if last_bytes.chain(rest).all(|byte| *byte == 0) {
                break;
            }
            return Err(io::Error::other("a block is damaged"));
        };
        blocks.push(opened);
        unread = rest;
    }
    Ok(blocks)
}

/// Reads all events of a file.
fn read_file(path: &Path, keys: &[StoreKey]) -> io::Result<Vec<Arc<Recorded>>> {
    let mut all = vec![];
    for block in blocks(path, keys)? {
        let message = WatchResponse::decode(&block[..])?;
        let decoded = message.events.iter().map(|event| decode_event(event));
        let events: Vec<Event> = decoded.collect::<Result<_, _>>().map_err(io::Error::other)?;
        let reports = migrate::loss_reports(message.missed, &events);
        all.extend(reports.into_iter().chain(events).map(recorded));
    }
    Ok(all)
}

/// Keeps the modification time, on which [`ends_before`] and the age limit rely.
fn reencrypt(path: &Path, old: &[StoreKey], new: &[StoreKey]) -> io::Result<()> {
    let modified = std::fs::metadata(path)?.modified()?;
    // An interrupted rotation may have encrypted the file already.
    let blocks: Vec<Vec<u8>> = blocks(path, old)
        .or_else(|_| blocks(path, new))?
        .into_iter()
        .map(|mut block| encode_block(new, std::mem::take(&mut *block)))
        .collect::<io::Result<_>>()?;
    files::replace(path, &blocks.concat())?;
    File::open(path)?.set_modified(modified)
}
