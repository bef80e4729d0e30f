//! Checks that the reads and writes of the register, a label of one config, are linearizable.
//!
//! Each value is written once, so no search is needed. A write and the reads of its value form a
//! group, which must take effect without another write in between. Group A precedes group B if a
//! call of A ends before a call of B starts. The groups can be ordered unless this relation has a
//! cycle. Checking pairs suffices: the group with the earliest end in a cycle precedes all others
//! in it, including the one that precedes it. For example, if 1 and then 2 are written, and a later
//! read returns 1, the groups of 1 and 2 precede each other.

use std::collections::BTreeMap;

use super::Problems;
use crate::history::{Call, History, Outcome, Time, node_name};

const INITIAL_VALUE: u64 = 0;

/// A write and the reads that returned its value.
#[derive(Default)]
struct Group {
    write_start: Time,
    earliest_end: Time,
    latest_start: Time,
}

pub(super) fn check(history: &History) -> Problems {
    let mut groups = groups_of_writes(history);
    let mut problems = Vec::new();
    for operation in &history.operations {
        let (Call::Read(Some(value)), Outcome::Done) = (operation.call, &operation.outcome) else {
            continue;
        };
        let span = operation.span;
        match groups.get_mut(&value) {
            Some(group) if group.write_start <= span.end => {
                group.earliest_end = group.earliest_end.min(span.end);
                group.latest_start = group.latest_start.max(span.start);
            }
            _ => {
                let node = node_name(operation.manager);
                let text = format!("{node} returned {value}, whose write failed or had not begun");
                problems.push((span.end, text));
            }
        }
    }
    let mut sorted: Vec<(u64, Group)> = groups.into_iter().collect();
    sorted.sort_by_key(|(_, group)| group.earliest_end);
    for (index, (value, group)) in sorted.iter().enumerate() {
        // The groups that precede this one come first. A conflict is one that it also precedes.
        let conflict = sorted[index + 1..]
            .iter()
            .take_while(|(_, other)| other.earliest_end < group.latest_start)
            .find(|(_, other)| group.earliest_end < other.latest_start);
        if let Some((other_value, other)) = conflict {
            let text = format!(
                "the register had {value} by {:.2?} and {other_value} by {:.2?}, but later \
                 {value} again",
                group.earliest_end, other.earliest_end
            );
            problems.push((group.latest_start, text));
        }
    }
    problems
}

/// The groups of the initial value and of all writes that may have taken effect. A write with an
/// unknown result counts as never ending, so it precedes nothing unless its value was read.
fn groups_of_writes(history: &History) -> BTreeMap<u64, Group> {
    let mut groups = BTreeMap::from([(INITIAL_VALUE, Group::default())]);
    for operation in &history.operations {
        let Call::Write(value) = operation.call else { continue };
        let earliest_end = match operation.outcome {
            Outcome::Done => operation.span.end,
            Outcome::Unknown(_) => Time::MAX,
            Outcome::Failed(_) => continue,
        };
        let start = operation.span.start;
        groups.insert(value, Group { write_start: start, earliest_end, latest_start: start });
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, add_call, failed, unknown};
    use crate::history::Operation;

    #[test]
    fn stale_reads_and_lost_writes_are_rejected() {
        // The value 2 is written from 1 to 2 s, and two reads follow. 0 is the initial value.
        for (outcome, reads, is_valid) in [
            (Outcome::Done, [2, 2], true),
            (Outcome::Done, [0, 0], false),
            (Outcome::Done, [2, 0], false),
            (unknown(), [0, 0], true),
            (unknown(), [0, 2], true),
            (unknown(), [2, 0], false),
            (failed(), [0, 0], true),
            (failed(), [0, 2], false),
            (Outcome::Done, [2, 1], false),
        ] {
            let is_accepted = accepts(check, |history| {
                add_call(history, Call::Write(2), 1, 2, outcome.clone());
                add_call(history, Call::Read(Some(reads[0])), 3, 4, Outcome::Done);
                add_call(history, Call::Read(Some(reads[1])), 5, 6, Outcome::Done);
            });
            assert_eq!(is_accepted, is_valid, "{outcome} {reads:?}");
        }
    }

    /// Linearizability by its definition: tries every order of `calls`, starting from `value`.
    fn has_order(value: u64, calls: &[Operation]) -> bool {
        let is_done = |call: &Operation| call.outcome == Outcome::Done;
        if !calls.iter().any(is_done) {
            return true; // The remaining calls have unknown results, and need not take effect.
        }
        (0..calls.len()).any(|index| {
            let mut rest = calls.to_vec();
            let next = rest.remove(index);
            let precedes = |other: &Operation| is_done(other) && other.span.end < next.span.start;
            !rest.iter().any(precedes)
                && match next.call {
                    Call::Write(written) => has_order(written, &rest),
                    read => read == Call::Read(Some(value)) && has_order(value, &rest),
                }
        })
    }

    #[test]
    fn verdicts_equal_those_of_an_exhaustive_search() {
        // The MINSTD random number generator.
        let mut state = 1_u64;
        let mut random_below = |limit: u64| {
            state = state * 48_271 % 2_147_483_647;
            state % limit
        };
        let mut accepted = 0;
        for _ in 0..2000 {
            let mut history = History::default();
            // Three writes, a third of them with an unknown result, overlap with three reads.
            for number in 1..=6 {
                let (operation, outcome) = match (number, random_below(3)) {
                    (1..=3, 0) => (Call::Write(number), unknown()),
                    (1..=3, _) => (Call::Write(number), Outcome::Done),
                    _ => (Call::Read(Some(random_below(4))), Outcome::Done),
                };
                let start = 1 + random_below(8);
                add_call(&mut history, operation, start, start + random_below(6), outcome);
            }
            let is_valid = has_order(INITIAL_VALUE, &history.operations);
            assert_eq!(check(&history).is_empty(), is_valid, "{history:?}");
            accepted += usize::from(is_valid);
        }
        // Both verdicts are frequent, so the comparison covers both.
        assert!((200..1800).contains(&accepted), "{accepted}");
    }
}
