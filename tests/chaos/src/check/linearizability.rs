//! Checks that the reads and writes of the register, a label of one config, are linearizable.
//!
//! Each value is written once, so no search is needed. A write and the reads of its value form a
//! group, which must take effect without another write in between. Group A precedes group B if a
//! call of A ends before a call of B starts. The groups can be ordered unless this relation has a
//! cycle. Checking pairs suffices: in any cycle, the group with the earliest end and its
//! predecessor precede each other.

use std::collections::BTreeMap;

use super::Findings;
use crate::history::{Call, History, Outcome, Time};

/// A write and the reads that returned its value.
#[derive(Default)]
struct Group {
    write_start: Time,
    /// The earliest end and the latest start among the calls of the group.
    first_end: Time,
    last_start: Time,
}

pub(super) fn check(history: &History) -> Findings {
    let mut groups = writes(history);
    let mut findings = Vec::new();
    for operation in &history.operations {
        let (Call::Read(Some(value)), Outcome::Done) = (operation.call, &operation.outcome) else {
            continue;
        };
        let span = operation.span;
        match groups.get_mut(&value) {
            Some(group) if group.write_start <= span.end => {
                group.first_end = group.first_end.min(span.end);
                group.last_start = group.last_start.max(span.start);
            }
            _ => {
                let node = operation.manager + 1;
                let text = format!("n{node} returned {value}, whose write failed or had not begun");
                findings.push((span.end, text));
            }
        }
    }
    let mut groups: Vec<(u64, Group)> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| group.first_end);
    for (index, (value, group)) in groups.iter().enumerate() {
        let conflict = groups[index + 1..]
            .iter()
            .take_while(|(_, other)| other.first_end < group.last_start)
            .find(|(_, other)| group.first_end < other.last_start);
        if let Some((newer, other)) = conflict {
            let first = group.first_end;
            let second = other.first_end;
            let text = format!(
                "the register had {value} by {first:.2?} and {newer} by {second:.2?}, but later \
                 {value} again"
            );
            findings.push((group.last_start, text));
        }
    }
    findings
}

/// The groups of the initial value and of all writes that may have taken effect. A write with an
/// unknown result counts as never ending, so it precedes nothing unless its value was read.
fn writes(history: &History) -> BTreeMap<u64, Group> {
    let mut groups = BTreeMap::from([(0, Group::default())]);
    for operation in &history.operations {
        let Call::Write(value) = operation.call else { continue };
        let first_end = match operation.outcome {
            Outcome::Done => operation.span.end,
            Outcome::Unknown(_) => Time::MAX,
            Outcome::Failed(_) => continue,
        };
        let group = Group {
            write_start: operation.span.start,
            first_end,
            last_start: operation.span.start,
        };
        groups.insert(value, group);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, call, failed, unknown};
    use crate::history::Operation;

    #[test]
    fn stale_reads_and_lost_writes_are_rejected() {
        // The value 2 is written from 1 to 2 s, and two reads follow. 0 is the initial value.
        for (outcome, reads, expected) in [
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
                call(history, Call::Write(2), 1, 2, outcome.clone());
                call(history, Call::Read(Some(reads[0])), 3, 4, Outcome::Done);
                call(history, Call::Read(Some(reads[1])), 5, 6, Outcome::Done);
            });
            assert_eq!(is_accepted, expected, "{outcome} {reads:?}");
        }
    }

    /// Linearizability by its definition: tries every order of `calls`, starting from `value`.
    fn has_order(value: u64, calls: &[Operation]) -> bool {
        let is_done = |call: &Operation| call.outcome == Outcome::Done;
        if !calls.iter().any(is_done) {
            return true;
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
            for number in 1..=6 {
                let (kind, outcome) = match (number, random_below(3)) {
                    (1..=3, 0) => (Call::Write(number), unknown()),
                    (1..=3, _) => (Call::Write(number), Outcome::Done),
                    _ => (Call::Read(Some(random_below(4))), Outcome::Done),
                };
                let start = 1 + random_below(8);
                call(&mut history, kind, start, start + random_below(6), outcome);
            }
            let expected = has_order(0, &history.operations);
            assert_eq!(check(&history).is_empty(), expected, "{history:?}");
            accepted += usize::from(expected);
        }
        // Both verdicts are frequent, so the comparison covers both.
        assert!((200..1800).contains(&accepted), "{accepted}");
    }
}
