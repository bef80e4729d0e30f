//! Checks that changes of the leader do not flood the receiver of notifications.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Problems, outages};
use crate::history::{History, Notification, Span};

/// The promised pause between two messages. It counts from the start of the leader's search for
/// findings, which can wait for the checks of all nodes, so arrivals only have to keep half of it.
const PAUSE: Duration = Duration::from_mins(1);
/// The time in which an undisturbed leader stores that a message has arrived.
const STORING_TIME: Duration = Duration::from_secs(5);

/// No release is announced twice, and messages keep their distance. The exception is a message that
/// arrives around a fault or a change of the leader, because the swarm may not have stored it.
pub(super) fn check(history: &History) -> Problems {
    let disturbances = outages::disturbed_periods(history, |_| true);
    let mut problems = Problems::new();
    let mut releases = BTreeSet::new();
    let mut silent_until = Duration::ZERO;
    for Notification { unix_time, text } in &history.notifications {
        let at = unix_time.saturating_sub(history.epoch);
        let storing = Span::new(at, at + STORING_TIME);
        let is_stored = !disturbances.iter().any(|span| span.overlaps(storing));
        if *unix_time < silent_until {
            problems.push((at, format!("a message has followed another too soon: {text:?}")));
        }
        for line in text.lines().filter(|line| line.starts_with("release: ")) {
            if releases.contains(line) {
                problems.push((at, format!("a message has repeated {line:?}")));
            } else if is_stored {
                releases.insert(line);
            }
        }
        if is_stored {
            silent_until = *unix_time + PAUSE / 2;
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{accepts, lose_leader, secs};

    #[test]
    fn message_is_only_repeated_if_its_leader_has_failed() {
        // The first message announces the release of `a` at 10 s.
        for (second_at, service, leader_lost_at, is_valid) in
            [(80, "b", 50, true), (25, "b", 50, false), (80, "a", 50, false), (25, "a", 11, true)]
        {
            let is_accepted = accepts(check, |history| {
                lose_leader(history, leader_lost_at, leader_lost_at + 5);
                for (at, name) in [(10, "a"), (second_at, service)] {
                    history.notifications.push(Notification {
                        unix_time: history.epoch + secs(at),
                        text: format!("Swarm 1:\nrelease: {name}: deployment 2 is paused"),
                    });
                }
            });
            assert_eq!(is_accepted, is_valid, "{second_at} {service} {leader_lost_at}");
        }
    }
}
