//! Audit events of this node that the leader has not acknowledged, and their file.
//!
//! The file is written in the background, and not synced. Its name shows whether it is complete: a
//! daemon renames it when it starts, and again when it has stopped and saved everything. Renaming
//! also works on a full disk.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use events::{Follower, Journal};
use prost::Message;
use proto::convert::{decode_event, encode_event};
use types::{Event, EventIndex, EventKind, Timestamp};

use crate::Files;

/// Version of the file's format.
const VERSION: u32 = 1;
/// Name of the file after a clean stop of the daemon.
const CLOSED_FILE: &str = "audit";
/// Name of the file while a daemon runs, and after a crash.
const OPEN_FILE: &str = "audit.open";
/// Maximum size of the encoded events. Beyond it, the oldest are only counted.
const BYTES_MAX: usize = 2 << 20;

// The causes that a `loss_event` states.
const CAUSE_NOT_CLOSED: &str =
    "the daemon crashed or could not write to its disk, so its last events may be missing";
pub(crate) const CAUSE_NO_MANAGER: &str = "the node could not send them to a manager in time";
const CAUSE_OVERFLOW: &str = "the node had more events than it could keep";

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint32, tag = "1")]
    version: u32,
    /// An event index is a pair (`entry`, `number`). All events of one run of a daemon have the
    /// same `entry`, usually its start time in seconds, and `number` counts them.
    #[prost(uint64, tag = "2")]
    entry: u64,
    #[prost(uint64, tag = "3")]
    dropped: u64,
    #[prost(bytes = "vec", repeated, tag = "4")]
    events: Vec<Vec<u8>>,
}

/// Identifies the contents of a backlog, so that an unchanged one is not saved again.
/// The default is that of an empty backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    first_and_last: Option<(EventIndex, EventIndex)>,
    dropped: u64,
}

/// Copies of the audit events in the journal, the daemon's buffer in memory of its recent events.
#[derive(Debug)]
pub(crate) struct Backlog {
    journal: Journal,
    journal_reader: Follower,
    /// The index before the first event of this daemon.
    start: EventIndex,
    events: VecDeque<(EventIndex, Vec<u8>)>,
    bytes: usize,
    /// Number of events that exceeded the limit, and were not reported yet.
    dropped: u64,
}

impl Backlog {
    pub(crate) fn new(journal: &Journal) -> Self {
        let start = EventIndex { number: 0, ..journal.last() };
        Self {
            journal: journal.clone(),
            journal_reader: journal.follow_all(),
            start,
            events: VecDeque::new(),
            bytes: 0,
            dropped: 0,
        }
    }

    /// Continues the backlog of the previous daemon, with a new journal. Blocks.
    ///
    /// # Errors
    /// The file cannot be used, and remains as it is.
    pub(crate) fn restore(dir: &Path, now: Timestamp) -> io::Result<Self> {
        let saved = Files::in_dir(dir);
        let closed_content = saved.read(CLOSED_FILE)?;
        let is_closed = closed_content.is_some();
        let Some(bytes) = closed_content.or(saved.read(OPEN_FILE)?) else {
            return Ok(Self::new(&Journal::starting_at(now)));
        };
        // A power failure can leave an empty or incomplete file.
        let stored = Stored::decode(&bytes[..]).unwrap_or_default();
        if stored.version > VERSION {
            return Err(io::Error::other("a newer version of swarmd has written it"));
        }
        if is_closed {
            std::fs::rename(dir.join(CLOSED_FILE), dir.join(OPEN_FILE))?;
            files::sync_dir(dir)?;
        }
        // The leader recognizes repeats by their index, so indexes rise even if the clock does not.
        let entry_by_clock = Journal::starting_at(now).last().entry;
        let entry = entry_by_clock.max(stored.entry.saturating_add(1));
        let mut backlog = Self::new(&Journal::after(EventIndex { entry, number: 0 }));
        backlog.dropped = stored.dropped;
        // A damaged event is skipped, so that it does not cost the others.
        for event in stored.events.iter().filter_map(|event| decode_event(event).ok()) {
            backlog.push(&event);
        }
        let was_unreadable = stored.version == 0;
        if !is_closed || was_unreadable {
            // Not every user may see audit events, so the loss is reported as both kinds.
            for kind in [EventKind::Daemon, EventKind::Audit] {
                backlog.journal.report(loss_event(kind, now, CAUSE_NOT_CLOSED));
            }
        }
        Ok(backlog)
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    pub(crate) fn start(&self) -> EventIndex {
        self.start
    }

    /// Discards all events so far.
    pub(crate) fn clear(&mut self) {
        self.journal_reader = self.journal.follow();
        self.events.clear();
        self.bytes = 0;
        self.dropped = 0;
    }

    /// Copies the journal's new audit events. Reports a loss if it overflowed since the last call.
    fn copy_new_events(&mut self) {
        while let Some(batch) = self.journal_reader.take() {
            if batch.missed > 0
                && let Some(next) = batch.events.first()
            {
                self.journal.report(loss_event(EventKind::Audit, next.time, CAUSE_OVERFLOW));
            }
            for event in batch.events.iter().filter(|event| event.kind == EventKind::Audit) {
                self.push(event);
            }
        }
    }

    fn push(&mut self, event: &Event) {
        let encoded = encode_event(event);
        self.bytes += encoded.len();
        self.events.push_back((event.index, encoded));
        while self.bytes > BYTES_MAX {
            self.pop();
            self.dropped += 1;
        }
    }

    fn pop(&mut self) {
        let popped = self.events.pop_front();
        self.bytes -= popped.map_or(0, |(_, encoded)| encoded.len());
    }

    /// Returns at most `count_max` of the oldest events, up to and including the index `last`.
    pub(crate) fn oldest_until(&mut self, last: EventIndex, count_max: usize) -> Vec<Event> {
        self.copy_new_events();
        let events = self.events.iter().take(count_max).take_while(|(index, _)| *index <= last);
        events.filter_map(|(_, encoded)| decode_event(encoded).ok()).collect()
    }

    /// Removes the events that the leader has stored, and reports the number of dropped events.
    pub(crate) fn acknowledge(&mut self, delivered: &[Event]) {
        self.copy_new_events();
        for event in delivered.iter().filter(|event| event.kind == EventKind::Audit) {
            match self.events.front() {
                Some((first, _)) if *first == event.index => self.pop(),
                // The backlog has dropped this event while it was on its way, so it is not lost
                // after all.
                _ => self.dropped = self.dropped.saturating_sub(1),
            }
        }
        if self.dropped > 0
            && let Some(first_delivered) = delivered.first()
        {
            let event = loss_event(EventKind::Audit, first_delivered.time, CAUSE_NO_MANAGER);
            let count = std::mem::take(&mut self.dropped);
            self.journal.report(event.with("events", count));
        }
    }

    /// Copies the journal's new audit events, and returns the resulting extent.
    pub(crate) fn extent(&mut self) -> Extent {
        self.copy_new_events();
        let first = self.events.front().map(|(index, _)| *index);
        let last = self.events.back().map(|(index, _)| *index);
        Extent { first_and_last: first.zip(last), dropped: self.dropped }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let events = self.events.iter().map(|(_, encoded)| encoded.clone());
        let stored = Stored {
            version: VERSION,
            entry: self.start.entry,
            dropped: self.dropped,
            events: events.collect(),
        };
        stored.encode_to_vec()
    }
}

/// Replaces the file. Blocks.
pub(crate) fn write(dir: &Path, content: &[u8]) -> io::Result<()> {
    files::replace_volatile(&dir.join(OPEN_FILE), content)
}

/// Marks the file as complete. Blocks.
pub(crate) fn close(dir: &Path) -> io::Result<()> {
    std::fs::File::open(dir.join(OPEN_FILE))?.sync_data()?;
    std::fs::rename(dir.join(OPEN_FILE), dir.join(CLOSED_FILE))
}

/// An event that reports lost events. It concerns no object, so its object ID is empty.
pub(crate) fn loss_event(kind: EventKind, time: Timestamp, cause: &str) -> Event {
    Event::local(time, kind, "missed", "").with("cause", cause)
}
