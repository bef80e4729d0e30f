//! Compares what was acknowledged with what exists at the end: changes, rows and audit entries.
//!
//! A *mark* is a numbered config that a client creates and never removes. Node index 0 is `n1`.

use std::collections::{BTreeMap, BTreeSet};

use super::Problems;
use crate::history::{AuditEntry, Call, History, Outcome, RequestKind, Span, Time, node_name};
use crate::schedule::WorkKind;

/// The period and outcome of each attempt to store a number, by that number. The number is a row of
/// the database or a mark.
type Attempts<'a> = BTreeMap<u64, (Span, &'a Outcome)>;

/// Every manager has the acknowledged marks, and all agree on those with an unknown result.
pub(super) fn check_marks(history: &History) -> Problems {
    let attempts = mark_attempts(history);
    let marks_by_manager = &history.end.marks;
    let Some((first, first_marks)) = marks_by_manager.first_key_value() else {
        return vec![(history.finished, "no manager listed its marks".to_owned())];
    };
    let first_name = node_name(*first);
    let mut problems = compare(&format!("the store of {first_name}"), &attempts, first_marks);
    for (manager, stored) in marks_by_manager {
        if let Some(mark) = stored.symmetric_difference(first_marks).next() {
            let text =
                format!("only one of {first_name} and {} has mark {mark}", node_name(*manager));
            problems.push((history.finished, text));
        }
    }
    problems
}

/// The database has the acknowledged rows.
pub(super) fn check_rows(history: &History) -> Problems {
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
pub(super) fn check_never_empty(history: &History) -> Problems {
    let writes = history.requests.iter().filter(|request| {
        matches!(request.kind, RequestKind::Write(_)) && request.outcome == Outcome::Done
    });
    let Some(first_row_at) = writes.map(|request| request.span.end).min() else { return vec![] };
    let databases_without_rows = history.containers.iter().filter(|container| container.is_empty);
    databases_without_rows
        .filter(|container| container.start > first_row_at)
        .map(|container| (container.start, format!("{container} started on an empty volume")))
        .collect()
}

/// Each mark has an entry in every manager's audit log, or that log has a *gap*, a record that
/// entries are missing, where the entry belongs. A gap elsewhere in the log excuses nothing.
pub(super) fn check_audit(history: &History) -> Problems {
    let logs = history.audit.iter();
    logs.flat_map(|(manager, entries)| audit_of(history, *manager, entries)).collect()
}

fn audit_of(history: &History, manager: usize, entries: &[AuditEntry]) -> Problems {
    let attempts = mark_attempts(history);
    // A change with an unknown result can take effect at any later time, an unsent one at any time.
    let creation_period = |mark: &u64| match attempts.get(mark) {
        Some((span, Outcome::Done)) => *span,
        Some((span, _)) => Span::new(span.start, Time::MAX),
        None => Span::new(Time::ZERO, Time::MAX),
    };
    let mut missing: BTreeSet<u64> = history.end.marks.values().flatten().copied().collect();
    // For each entry, the period in which its mark was created, or `None` for a gap.
    let mut log: Vec<Option<Span>> = Vec::new();
    // A manager that joins knows only events since the last snapshot, so its log starts with a gap.
    let mut promotions = history.work.iter().filter(|work| work.kind == WorkKind::Promote);
    if promotions.any(|work| work.node == Some(manager)) {
        log.push(None);
    }
    for entry in entries {
        match entry {
            AuditEntry::Mark(mark) => {
                missing.remove(mark);
                log.push(Some(creation_period(mark)));
            }
            AuditEntry::Gap(..) => log.push(None),
        }
    }
    let mut problems = Vec::new();
    for mark in missing {
        let span = creation_period(&mark);
        let is_earlier = |entry: &Option<Span>| entry.is_some_and(|other| other.end < span.start);
        let is_later = |entry: &Option<Span>| entry.is_some_and(|other| other.start > span.end);
        let last_earlier = log.iter().rposition(is_earlier).unwrap_or(0);
        let mut between = log[last_earlier..].iter().take_while(|entry| !is_later(entry));
        if !between.any(Option::is_none) {
            let text =
                format!("{} has neither mark {mark} nor a gap in its place", node_name(manager));
            problems.push((span.start, text));
        }
    }
    problems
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

/// Finds the numbers that `owner` has lost, has despite a failure, or has without an attempt.
pub(crate) fn compare(owner: &str, attempts: &Attempts<'_>, stored: &BTreeSet<u64>) -> Problems {
    let mut problems = Vec::new();
    for (number, (span, outcome)) in attempts {
        let text = match (outcome, stored.contains(number)) {
            (Outcome::Done, false) => format!("{owner} has lost the acknowledged number {number}"),
            (Outcome::Failed(error), true) => format!("{owner} has {number} despite: {error}"),
            _ => continue,
        };
        problems.push((span.end, text));
    }
    for number in stored {
        if !attempts.contains_key(number) {
            let text = format!("{owner} has {number}, which no client sent");
            problems.push((Time::ZERO, text));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    // Times are seconds. `add_call` takes a start and an end, `add_work` a node before those, and
    // `add_request` and `start_container` a node and a time. The base history has row 1, and mark 1
    // (at 95 s) in the log of manager 0.

    use super::*;
    use crate::check::testing::{
        accepts, add_call, add_request, add_work, failed, secs, start_container, unknown,
    };
    use crate::history::Role;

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
        for (outcome, exists, is_valid) in cases() {
            let is_accepted = accepts(check_marks, |history| {
                add_call(history, Call::Mark(2), 1, 2, outcome.clone());
                if exists {
                    store_mark(history, 2);
                }
            });
            assert_eq!(is_accepted, is_valid, "{outcome} {exists}");
        }
        // A mark that no client sent, no list of marks at all, and a manager whose list differs.
        assert!(!accepts(check_marks, |history| store_mark(history, 9)));
        assert!(!accepts(check_marks, |history| history.end.marks.clear()));
        assert!(!accepts(check_marks, |history| {
            history.end.marks.insert(2, BTreeSet::new());
        }));
    }

    #[test]
    fn lost_rows_are_rejected() {
        for (outcome, exists, is_valid) in cases() {
            let is_accepted = accepts(check_rows, |history| {
                add_request(history, RequestKind::Write(2), 0, 1, outcome.clone());
                if exists {
                    history.end.rows = Some([1, 2].into());
                }
            });
            assert_eq!(is_accepted, is_valid, "{outcome} {exists}");
        }
        assert!(!accepts(check_rows, |history| history.end.rows = None));
    }

    #[test]
    fn database_is_only_empty_before_its_first_row() {
        for (at, is_valid) in [(0, true), (99, false)] {
            let is_accepted = accepts(check_never_empty, |history| {
                add_request(history, RequestKind::Write(2), 0, 1, Outcome::Done);
                start_container(history, Role::Database, 0, at);
                history.containers.last_mut().unwrap().is_empty = true;
            });
            assert_eq!(is_accepted, is_valid, "{at}");
        }
    }

    #[test]
    fn only_a_new_manager_may_lack_the_start_of_the_audit_log() {
        // Manager 0 or another node is promoted, and mark 2 is created before or after mark 1.
        for (promoted, at, is_valid) in [(0, 1, true), (1, 1, false), (0, 97, false)] {
            let is_accepted = accepts(check_audit, |history| {
                add_work(history, WorkKind::Promote, promoted, 10, 11);
                add_call(history, Call::Mark(2), at, at + 1, Outcome::Done);
                store_mark(history, 2);
            });
            assert_eq!(is_accepted, is_valid, "{promoted} {at}");
        }
    }

    #[test]
    fn missing_audit_entry_needs_a_gap_in_its_place() {
        // The log is [mark 2, mark 1]. The missing mark 3 was created between them, at position 1.
        for (outcome, gap_position, is_valid) in [
            (Outcome::Done, None, false),
            (Outcome::Done, Some(0), false),
            (Outcome::Done, Some(1), true),
            (Outcome::Done, Some(2), false),
            (unknown(), None, false),
            (unknown(), Some(2), true),
        ] {
            let is_accepted = accepts(check_audit, |history| {
                add_call(history, Call::Mark(2), 1, 2, Outcome::Done);
                add_call(history, Call::Mark(3), 3, 4, outcome.clone());
                store_mark(history, 2);
                store_mark(history, 3);
                let log = history.audit.get_mut(&0).unwrap();
                log.insert(0, AuditEntry::Mark(2));
                if let Some(gap_position) = gap_position {
                    let gap = AuditEntry::Gap(secs(5), "a snapshot".to_owned());
                    log.insert(gap_position, gap);
                }
            });
            assert_eq!(is_accepted, is_valid, "{outcome} {gap_position:?}");
        }
    }
}
