//! Events that are not on disk yet, and *loss reports*: events that stand in for lost ones.

use std::collections::VecDeque;
use std::sync::Arc;

use events::Recorded;
use types::{Event, EventIndex, EventKind, Timestamp};

/// Ordinary events and the audit log each have a series of files. These are their array indexes.
pub(crate) const ORDINARY_SERIES: usize = 0;
pub(crate) const AUDIT_SERIES: usize = 1;
/// Approximate maximum size of the waiting events, for each series.
const BYTES_MAX: usize = 4 << 20;

const LOSS_ACTION: &str = "missed";
/// The attribute of a loss report with the number of lost events.
pub(crate) const LOSS_COUNT: &str = "events";
/// The cause in a loss report if the waiting events exceed their limit.
const DISK_FAILED: &str = "this manager could not write them to its disk";

/// The events that are not on disk yet, ordered by index.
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
                self.report_lost(first, events.len());
            }
        }
    }

    /// Reports `count` lost events from `first` on. If the series ends with such a report already,
    /// increases its count instead.
    fn report_lost(&mut self, first: &Event, count: usize) {
        let series = series_of(first);
        let last = self.events.iter_mut().rfind(|event| series_of(event) == series);
        let mut report = loss_report(series, first.index, first.time, DISK_FAILED);
        // Events with a node were reported by that node, and must not be merged.
        match last.filter(|last| last.node.is_none() && last.attribute("cause") == DISK_FAILED) {
            Some(last) => {
                let earlier: usize = last.attribute(LOSS_COUNT).parse().unwrap_or_default();
                report.index = last.index;
                *last = Arc::new(Recorded::new(report.with(LOSS_COUNT, earlier + count)));
            }
            None => {
                let report = report.with(LOSS_COUNT, count);
                self.bytes[series] += report.bytes();
                // The other series can already have later events.
                let position = self.events.partition_point(|event| event.index < report.index);
                self.events.insert(position, Arc::new(Recorded::new(report)));
            }
        }
    }

    pub(crate) fn events(&self) -> &VecDeque<Arc<Recorded>> {
        &self.events
    }

    /// Removes the first events. A report whose count has grown can be larger than `bytes` records.
    pub(crate) fn remove_written(&mut self, count: usize) {
        for event in self.events.drain(..count) {
            let bytes = &mut self.bytes[series_of(&event)];
            *bytes = bytes.saturating_sub(event.bytes());
        }
    }
}

pub(crate) fn series_of(event: &Event) -> usize {
    if event.kind == EventKind::Audit { AUDIT_SERIES } else { ORDINARY_SERIES }
}

/// The loss report for a series. It is about no object, and so has an empty ID.
pub(crate) fn loss_report(series: usize, index: EventIndex, time: Timestamp, cause: &str) -> Event {
    let kind = if series == AUDIT_SERIES { EventKind::Audit } else { EventKind::Daemon };
    Event { index, ..Event::of_cluster(time, kind, LOSS_ACTION, "").with("cause", cause) }
}

/// The loss reports of both series, with the two indexes that precede `index`.
pub(crate) fn loss_reports_before(index: EventIndex, time: Timestamp, cause: &str) -> [Event; 2] {
    let audit = loss_report(AUDIT_SERIES, index.previous(), time, cause);
    let ordinary = loss_report(ORDINARY_SERIES, audit.index.previous(), time, cause);
    [ordinary, audit]
}
