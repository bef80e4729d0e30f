//! Reads the blocks of events that were stored in an old format.

use types::Event;

use crate::unwritten::{AUDIT_SERIES, LOSS_COUNT, ORDINARY_SERIES, loss_report};

const NOT_STORED: &str = "this manager failed to store them";

/// A block that was stored before loss reports only has the number of `missed` events, of both
/// series together. Returns the reports that precede its `events`.
pub(crate) fn loss_reports(missed: u64, events: &[Event]) -> Vec<Event> {
    let Some(first) = events.first().filter(|_| missed > 0) else { return vec![] };
    let report =
        |series| loss_report(series, first.index, first.time, NOT_STORED).with(LOSS_COUNT, missed);
    [ORDINARY_SERIES, AUDIT_SERIES].map(report).into()
}
