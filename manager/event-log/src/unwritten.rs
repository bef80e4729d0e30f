//! Events that wait for space on the disk, and the events that report lost ones.

use std::collections::VecDeque;
use std::sync::Arc;

use events::Recorded;
use types::{Event, EventIndex, EventKind, Timestamp};

/// Ordinary events and the audit log each have a series of files. These are their array indexes.
const ORDINARY_SERIES: usize = 0;
const AUDIT_SERIES: usize = 1;
/// Approximate maximum size of the waiting events, for each series.
const BYTES_MAX: usize = 4 << 20;

/// The action of a loss report, and its cause if the waiting events exceed their limit.
const MISSED: &str = "missed";
const DISK_FAILED: &str = "this manager could not write them to its disk";

/// Events in order that are not on disk yet.
#[derive(Default)]
pub(crate) struct Unwritten {
    events: VecDeque<Arc<Recorded>>,
    /// Size of the events of each series.
    bytes: [usize; 2],
}

impl Unwritten {
    /// Appends events. Those beyond the limit are dropped, and one event reports how many.
    pub(crate) fn extend(&mut self, events: impl IntoIterator<Item = Arc<Recorded>>) {
        let mut lost: [Vec<Arc<Recorded>>; 2] = Default::default();
        for event in events {
            let series = series_of(&event);
            if self.bytes[series] < BYTES_MAX {
                self.bytes[series] += event.bytes();
                self.events.push_back(event);
            } else {
                lost[series].push(event);
            }
        }
        for events in lost {
            if let Some(first) = events.first() {
                self.count_lost(first, events.len());
            }
        }
    }

    /// Reports `count` lost events from `first` on. If the series ends with such a report already,
    /// increases its count instead.
    fn count_lost(&mut self, first: &Event, count: usize) {
        let series = series_of(first);
        let last = self.events.iter_mut().rfind(|event| series_of(event) == series);
        let mut report = loss_reports(first.index, first.time, DISK_FAILED)[series].clone();
        match last.filter(|last| last.node.is_none() && last.attribute("cause") == DISK_FAILED) {
            Some(last) => {
                let earlier: usize = last.attribute("events").parse().unwrap_or_default();
                report.index = last.index;
                *last = Arc::new(Recorded::new(report.with("events", earlier + count)));
            }
            None => {
                let report = report.with("events", count);
                self.bytes[series] += report.bytes();
                let position = self.events.partition_point(|event| event.index < report.index);
                self.events.insert(position, Arc::new(Recorded::new(report)));
            }
        }
    }

    pub(crate) fn events(&self) -> &VecDeque<Arc<Recorded>> {
        &self.events
    }

    /// Removes the first events, which were written.
    pub(crate) fn remove(&mut self, count: usize) {
        for event in self.events.drain(..count) {
            let bytes = &mut self.bytes[series_of(&event)];
            *bytes = bytes.saturating_sub(event.bytes());
        }
    }
}

pub(crate) fn series_of(event: &Event) -> usize {
    if event.kind == EventKind::Audit { AUDIT_SERIES } else { ORDINARY_SERIES }
}

/// The events that report lost ones, for each series.
pub(crate) fn loss_reports(index: EventIndex, time: Timestamp, cause: &str) -> [Event; 2] {
    [EventKind::Daemon, EventKind::Audit].map(|kind| Event {
        index,
        ..Event::of_cluster(time, kind, MISSED, "").with("cause", cause)
    })
}

/// Like [`loss_reports`], but the two reports get the two indexes that precede `index`.
pub(crate) fn loss_reports_before(index: EventIndex, time: Timestamp, cause: &str) -> [Event; 2] {
    let mut events = loss_reports(index.previous(), time, cause);
    events[ORDINARY_SERIES].index = events[AUDIT_SERIES].index.previous();
    events
}
