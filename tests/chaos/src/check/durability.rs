//! Compares what was acknowledged with what exists at the end: changes, rows and audit entries.
//!
//! A *mark* is a numbered config that a client creates and never removes. Node index 0 is `n1`.

use std::collections::{BTreeMap, BTreeSet};

use super::Findings;
use crate::history::{AuditEntry, Call, History, Outcome, RequestKind, Span, Time};
use crate::schedule::WorkKind;

/// The period and outcome of each attempt to store a number, by that number. The number is a row of
/// the database or a mark.
type Attempts<'a> = BTreeMap<u64, (Span, &'a Outcome)>;

/// Every manager has the acknowledged changes, and all agree on those with an unknown result.
pub(super) fn changes(history: &History) -> Findings {
    let attempts = mark_attempts(history);
    let marks_by_manager = &history.end.marks;
    let Some((first, expected)) = marks_by_manager.first_key_value() else {
        return vec![(history.finished, "no manager listed its marks".to_owned())];
    };
    let mut findings = compare(&format!("the store of n{}", first + 1), &attempts, expected);
    for (manager, stored) in marks_by_manager {
        if let Some(mark) = stored.symmetric_difference(expected).next() {
            let first = first + 1;
            let manager = manager + 1;
            let text = format!("only one of n{first} and n{manager} has mark {mark}");
            findings.push((history.finished, text));
        }
    }
    findings
}

/// The database has the acknowledged rows.
pub(super) fn rows(history: &History) -> Findings {
    let Some(stored) = &history.end.rows else {
        return vec![(history.finished, "the database did not answer".to_owned())];
    };
    let mut attempts = Attempts::new();
    for request in &history.requests {
        if let RequestKind::Write(row) = request.kind {
            attempts.insert(row, (request.span, &request.outcome));
        }
    }
    compare("the database", &attempts, stored)
}

/// Once the database has rows, it never starts without them: no command of a run discards data.
pub(super) fn never_empty(history: &History) -> Findings {
    let writes = history.requests.iter().filter(|request| {
        matches!(request.kind, RequestKind::Write(_)) && request.outcome == Outcome::Done
    });
    let first_row = writes.map(|request| request.span.end).min().unwrap_or(Time::MAX);
    let empty = history.containers.iter().filter(|container| container.is_empty);
    empty
        .filter(|container| container.start > first_row)
        .map(|container| (container.start, format!("{container} started on an empty volume")))
        .collect()
}

/// Each mark has an entry in every manager's audit log, or that log records a gap where the entry
/// belongs. A gap elsewhere in the log excuses nothing.
pub(super) fn audit(history: &History) -> Findings {
    let logs = history.audit.iter();
    logs.flat_map(|(manager, entries)| audit_of(history, *manager, entries)).collect()
}

fn audit_of(history: &History, manager: usize, entries: &[AuditEntry]) -> Findings {
    let attempts = mark_attempts(history);
    // A change with an unknown result can take effect at any later time.
    let period = |mark: &u64| match attempts.get(mark) {
        Some((span, Outcome::Done)) => *span,
        Some((span, _)) => Span::new(span.start, Time::MAX),
        None => Span::new(Time::ZERO, Time::MAX),
    };
    let mut missing: BTreeSet<u64> = history.end.marks.values().flatten().copied().collect();
    // For each entry, the period in which its mark was created, or `None` for a gap.
    let mut log: Vec<Option<Span>> = Vec::new();
    // "A manager that joins knows only events since the last snapshot" (docs/design/streams.md).
    let mut work = history.work.iter();
    if work.any(|work| work.kind == WorkKind::Promote && work.node == Some(manager)) {
        log.push(None);
    }
    for entry in entries {
        match entry {
            AuditEntry::Mark(mark) => {
                missing.remove(mark);
                log.push(Some(period(mark)));
            }
            AuditEntry::Gap(..) => log.push(None),
        }
    }
    let mut findings = Vec::new();
    for mark in missing {
        let change = period(&mark);
        let is_earlier = |entry: &Option<Span>| entry.is_some_and(|other| other.end < change.start);
        let is_later = |entry: &Option<Span>| entry.is_some_and(|other| other.start > change.end);
        let last_earlier = log.iter().rposition(is_earlier).unwrap_or(0);
        let mut between = log[last_earlier..].iter().take_while(|entry| !is_later(entry));
        if !between.any(Option::is_none) {
            let text = format!("n{} has neither mark {mark} nor a gap in its place", manager + 1);
            findings.push((change.start, text));
        }
    }
    findings
}

fn mark_attempts(history: &History) -> Attempts<'_> {
    let mut attempts = Attempts::new();
    for operation in &history.operations {
        if let Call::Mark(mark) = operation.call {
            attempts.insert(mark, (operation.span, &operation.outcome));
        }
    }
    attempts
}

fn compare(owner: &str, attempts: &Attempts<'_>, stored: &BTreeSet<u64>) -> Findings {
    let mut findings = Vec::new();
    for (number, (span, outcome)) in attempts {
        let text = match (outcome, stored.contains(number)) {
            (Outcome::Done, false) => format!("{owner} has lost the acknowledged number {number}"),
            (Outcome::Failed(error), true) => format!("{owner} has {number} despite: {error}"),
            _ => continue,
        };
        findings.push((span.end, text));
    }
    for number in stored {
        if !attempts.contains_key(number) {
            let text = format!("{owner} has {number}, which no client sent");
            findings.push((Time::ZERO, text));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    // Times are seconds. `call` takes a start and an end, `work` a node before those, and
    // `request` a node and a time. The base history has row 1, and mark 1 (at 95 s) in the log of
    // manager 0.

    use super::*;
    use crate::check::testing::{accepts, call, failed, request, secs, unknown, work};

    /// The result of an attempt, whether its number exists at the end, and whether that is correct.
    fn cases() -> [(Outcome, bool, bool); 6] {
        [
            (Outcome::Done, true, true),
            (Outcome::Done, false, false),
            (unknown(), true, true),
            (unknown(), false, true),
            (failed(), true, false),
            (failed(), false, true),
        ]
    }

    fn store_mark(history: &mut History, mark: u64) {
        for marks in history.end.marks.values_mut() {
            marks.insert(mark);
        }
    }

    #[test]
    fn lost_changes_are_rejected() {
        for (outcome, exists, expected) in cases() {
            let is_accepted = accepts(changes, |history| {
                call(history, Call::Mark(2), 1, 2, outcome.clone());
                if exists {
                    store_mark(history, 2);
                }
            });
            assert_eq!(is_accepted, expected, "{outcome} {exists}");
        }
        // A mark that no client sent, no list of marks at all, and a manager whose list differs.
        assert!(!accepts(changes, |history| store_mark(history, 9)));
        assert!(!accepts(changes, |history| history.end.marks.clear()));
        assert!(!accepts(changes, |history| {
            history.end.marks.insert(2, BTreeSet::new());
        }));
    }

    #[test]
    fn lost_rows_are_rejected() {
        for (outcome, exists, expected) in cases() {
            let is_accepted = accepts(rows, |history| {
                request(history, RequestKind::Write(2), 0, 1, outcome.clone());
                if exists {
                    history.end.rows = Some([1, 2].into());
                }
            });
            assert_eq!(is_accepted, expected, "{outcome} {exists}");
        }
        assert!(!accepts(rows, |history| history.end.rows = None));
    }

    #[test]
    fn database_is_only_empty_before_its_first_row() {
        for (at, expected) in [(0, true), (99, false)] {
            let is_accepted = accepts(never_empty, |history| {
                request(history, RequestKind::Write(2), 0, 1, Outcome::Done);
                crate::check::testing::start(history, crate::history::Role::Database, 0, at);
                history.containers.last_mut().unwrap().is_empty = true;
            });
            assert_eq!(is_accepted, expected, "{at}");
        }
    }

    #[test]
    fn only_a_new_manager_may_lack_the_start_of_the_audit_log() {
        for (promoted, at, expected) in [(0, 1, true), (1, 1, false), (0, 97, false)] {
            let is_accepted = accepts(audit, |history| {
                work(history, WorkKind::Promote, promoted, 10, 11);
                call(history, Call::Mark(2), at, at + 1, Outcome::Done);
                store_mark(history, 2);
            });
            assert_eq!(is_accepted, expected, "{promoted} {at}");
        }
    }

    #[test]
    fn missing_audit_entry_needs_a_gap_in_its_place() {
        // The log is [mark 2, mark 1]. The missing mark 3 was created between them, at position 1.
        for (outcome, gap_position, expected) in [
            (Outcome::Done, None, false),
            (Outcome::Done, Some(0), false),
            (Outcome::Done, Some(1), true),
            (Outcome::Done, Some(2), false),
            (unknown(), None, false),
            (unknown(), Some(2), true),
        ] {
            let is_accepted = accepts(audit, |history| {
                call(history, Call::Mark(2), 1, 2, Outcome::Done);
                call(history, Call::Mark(3), 3, 4, outcome.clone());
                store_mark(history, 2);
                store_mark(history, 3);
                let log = history.audit.get_mut(&0).unwrap();
                log.insert(0, AuditEntry::Mark(2));
                if let Some(gap_position) = gap_position {
                    let gap = AuditEntry::Gap(secs(5), "a snapshot".to_owned());
                    log.insert(gap_position, gap);
                }
            });
            assert_eq!(is_accepted, expected, "{outcome} {gap_position:?}");
        }
    }
}
