//! Checks that the managers have a leader, and that it starts scheduled jobs.
//!
//! An *obstacle* is a period in which no progress can be expected, so a time limit starts again
//! when it ends. A *limit*, such as [`ELECTION`], is displayed as the promise of the manual.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Problems;
use super::limits::{ELECTION, SLACK};
use super::outages::{self, Effect};
use crate::history::{History, Outcome, Span, Time};
use crate::schedule::{FaultKind, WorkKind};

const MINUTE: Duration = Duration::from_secs(60);

/// The periods in which the managers may be unable to elect a leader.
fn election_obstacles(history: &History) -> Vec<Span> {
    let mut obstacles: Vec<Span> = Vec::new();
    // Each failed node, with the period until it has reconnected.
    let mut failures: Vec<(usize, Span)> = Vec::new();
    for fault in &history.faults {
        let span = outages::with_reconnection(fault.span);
        let spares_daemon =
            matches!(outages::effect(fault), Effect::Container | Effect::NoDatapath);
        if outages::is_partial(fault) {
            obstacles.push(span); // Nodes that remain partly connected can disturb each election.
        } else if !spares_daemon {
            failures.extend(fault.nodes.iter().map(|node| (*node, span)));
            // A query to the failed manager has to time out first.
            obstacles.push(outages::with_reconnection(Span::instant(span.start)));
        }
    }
    // A manager that restarts only counts for the majority once its daemon has started.
    let starts = history.daemon_starts.iter();
    failures.extend(starts.map(|(node, span)| (*node, outages::with_reconnection(*span))));
    let failure_spans = failures.iter().map(|(_, span)| *span);
    obstacles.extend(outages::periods_where(history, failure_spans, |at| {
        let current = failures.iter().filter(|(_, span)| span.contains(at));
        let nodes: BTreeSet<usize> = current.map(|(node, _)| *node).collect();
        nodes.len() > 1 // Two failed nodes can mean that there is no quorum.
    }));
    for work in &history.work {
        if matches!(work.kind, WorkKind::Promote | WorkKind::Demote | WorkKind::Remove) {
            obstacles.push(work.span); // A change of the members can also change the leader.
        }
    }
    obstacles
}

/// A leader is elected in time while at most one node has failed, which leaves a quorum. Other
/// checkers excuse many failures while there is no leader, so this checker limits that time.
pub(super) fn check_leader(history: &History) -> Problems {
    let obstacles = election_obstacles(history);
    let mut problems = Vec::new();
    // Queries that succeed late only show a busy machine.
    let has_failed_query = |span: &Span| {
        let mut samples = history.leaders.iter();
        samples.any(|sample| sample.leader.is_none() && span.contains(sample.at))
    };
    for leaderless in outages::leaderless(history).into_iter().filter(has_failed_query) {
        for span in between_successes(history, leaderless) {
            let limit = ELECTION.time * timeout_factor(history, span) + SLACK;
            let deadline = outages::deadline(span.start, limit, &obstacles);
            if span.end > deadline {
                let text = format!("no leader from {span} despite a quorum; {ELECTION}");
                problems.push((deadline, text));
            }
        }
    }
    problems
}

/// The highest factor by which Raft stretched its timeouts in a period: "one distant or overloaded
/// manager slows the failover of all" (docs/design/raft.md).
fn timeout_factor(history: &History, span: Span) -> u32 {
    let changes = &history.timeout_factors;
    let in_effect_at_start = changes.iter().rfind(|(at, _)| *at < span.start);
    let during_span = changes.iter().filter(|(at, _)| span.contains(*at));
    let factors = during_span.chain(in_effect_at_start).map(|(_, factor)| *factor);
    factors.max().unwrap_or(1)
}

/// Splits a period at each successful call. Such a call proves that a leader existed, even if the
/// queries for the leader were too slow to show it.
fn between_successes(history: &History, span: Span) -> Vec<Span> {
    let calls = history.operations.iter();
    let done = calls.filter(|call| call.outcome == Outcome::Done && span.contains(call.span.end));
    let mut times: Vec<Time> = done.map(|call| call.span.end).collect();
    times.extend([span.start, span.end]);
    times.sort();
    times.windows(2).map(|pair| Span::new(pair[0], pair[1])).collect()
}

/// The job that is scheduled for each minute runs at most once per minute, and exactly once if
/// there was a leader before the next minute. After an outage, only the last missed run starts.
pub(super) fn check_scheduled_job(history: &History) -> Problems {
    let mut runs: BTreeMap<Duration, BTreeSet<&str>> = BTreeMap::new();
    for run in &history.job_runs {
        runs.entry(run.scheduled).or_default().insert(&run.id);
    }
    let mut problems = Vec::new();
    for (scheduled, ids) in &runs {
        if ids.len() > 1 {
            let at = scheduled.saturating_sub(history.epoch); // From Unix time to that of the test.
            problems.push((at, format!("one minute started the runs {ids:?}")));
        }
    }
    let mut obstacles = outages::leaderless(history);
    for fault in &history.faults {
        // A leader whose clock was ahead has already passed later minutes.
        if fault.kind == FaultKind::ClockJump {
            obstacles.push(Span::new(fault.span.start, history.finished));
        }
    }
    let first_minute = Time::from_secs((history.epoch.as_secs() / 60 + 1) * 60);
    let mut minute_start = first_minute - history.epoch;
    while minute_start < history.finished {
        // The run has to start, and a manager has to list it.
        let deadline = outages::deadline(minute_start, SLACK * 2, &obstacles);
        let is_due = deadline < history.finished.min(minute_start + MINUTE);
        if is_due && !runs.contains_key(&(history.epoch + minute_start)) {
            let text = "this minute started no run, although the swarm had a leader";
            problems.push((minute_start, text.to_owned()));
        }
        minute_start += MINUTE;
    }
    problems
}

#[cfg(test)]
mod tests {
    // Times are seconds. `add_fault` takes a node, a start and an end; `add_call` and `lose_leader`
    // a start and an end. An election may take 3.8 s. The scheduled job is due at 30 and 90 s.

    use super::*;
    use crate::check::testing::{accepts, add_call, add_fault, failed, lose_leader, secs};
    use crate::history::Call;

    #[test]
    fn leader_may_be_missing_only_without_a_quorum() {
        for (nodes, until, is_valid) in
            [(1, 12, true), (1, 30, false), (2, 30, true), (2, 50, false)]
        {
            let is_accepted = accepts(check_leader, |history| {
                for node in 0..nodes {
                    add_fault(history, FaultKind::KillDaemon, node, 10, 30);
                }
                lose_leader(history, 10, until);
            });
            assert_eq!(is_accepted, is_valid, "{nodes} nodes until {until}");
        }
    }

    #[test]
    fn starting_daemon_is_no_part_of_the_quorum() {
        for (started_at, is_valid) in [(31, false), (45, true)] {
            let is_accepted = accepts(check_leader, |history| {
                for node in 0..2 {
                    add_fault(history, FaultKind::KillDaemon, node, 10, 30);
                    history.daemon_starts.push((node, Span::new(secs(30), secs(started_at))));
                }
                lose_leader(history, 10, 50);
            });
            assert_eq!(is_accepted, is_valid, "{started_at}");
        }
    }

    #[test]
    fn successful_call_proves_a_leader() {
        for (outcome, is_valid) in [(Outcome::Done, true), (failed(), false)] {
            let is_accepted = accepts(check_leader, |history| {
                lose_leader(history, 10, 14);
                add_call(history, Call::Write(2), 11, 12, outcome.clone());
            });
            assert_eq!(is_accepted, is_valid, "{outcome}");
        }
    }

    #[test]
    fn slow_queries_prove_no_lack_of_a_leader() {
        assert!(accepts(check_leader, |history| {
            lose_leader(history, 10, 14);
            history.leaders.retain(|sample| sample.leader.is_some());
        }));
    }

    #[test]
    fn election_takes_longer_only_while_the_timeouts_are_longer() {
        for (reset, is_valid) in [(8, false), (30, true)] {
            let is_accepted = accepts(check_leader, |history| {
                history.timeout_factors = vec![(secs(5), 10), (secs(reset), 1)];
                lose_leader(history, 10, 18);
            });
            assert_eq!(is_accepted, is_valid, "{reset}");
        }
    }

    #[test]
    fn second_run_of_a_minute_is_rejected() {
        assert!(!accepts(check_scheduled_job, |history| {
            let mut second = history.job_runs[0].clone();
            second.id.push('b');
            history.job_runs.push(second);
        }));
    }

    #[test]
    fn run_may_be_missing_only_if_its_minute_had_no_leader() {
        for (until, is_valid) in [(25, false), (60, false), (89, true)] {
            let is_accepted = accepts(check_scheduled_job, |history| {
                history.job_runs.remove(0);
                lose_leader(history, 20, until);
            });
            assert_eq!(is_accepted, is_valid, "until {until}");
        }
    }
}
