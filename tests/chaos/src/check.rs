//! Finds violations of the product's guarantees in a history, the record of a chaos run.

mod books;
mod containers;
pub(crate) mod durability;
mod laptop;
mod limits;
mod linearizability;
mod managers;
mod notifications;
mod outages;
mod passwords;
mod releases;
mod requests;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod truth;
mod wiki;
mod work;
mod year;

use crate::history::{History, Resource, Time, node_name};

/// Maximum number of violations of one checker. Later ones mostly have the same cause.
const VIOLATIONS_MAX: usize = 20;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the checker.
    pub checker: &'static str,
    pub at: Time,
    pub message: String,
}

/// The times and messages of a checker's violations.
type Problems = Vec<(Time, String)>;
type Checker = fn(&History) -> Problems;

/// The names of the checkers in reports. The comment of each function states its guarantee.
const CHECKERS: &[(&str, Checker)] = &[
    ("linearizability", linearizability::check),
    ("changes", durability::check_marks),
    ("rows", durability::check_rows),
    ("never empty", durability::check_never_empty),
    ("audit", durability::check_audit),
    ("leader", managers::check_leader),
    ("schedule", managers::check_scheduled_job),
    ("volume", containers::check_volume),
    ("stops", containers::check_stops),
    ("members", containers::check_members),
    ("replacements", containers::check_replacements),
    ("local", containers::check_local),
    ("requests", requests::check),
    ("passwords", passwords::check),
    ("releases", releases::check),
    ("notifications", notifications::check),
    ("silence", truth::check_silence),
    ("false alarms", truth::check_false_alarms),
    ("migrations", books::check),
    ("wiki", wiki::check),
    ("work", work::check),
    ("context", laptop::check),
    ("progress", progress),
    ("convergence", convergence),
    ("leaks", leaks),
    ("secrets", secrets),
    ("crashes", crashes),
];

/// The others concern the application and its clients, which a run with failovers lacks.
const FAILOVER_CHECKERS: [&str; 5] = ["never empty", "volume", "convergence", "secrets", "crashes"];
/// The checkers of a run with PostgreSQL, whose containers do not report.
const POSTGRES_CHECKERS: [&str; 4] = ["rows", "convergence", "secrets", "crashes"];

/// The checkers of a run with `--days`.
const YEAR_CHECKERS: &[(&str, Checker)] = &[
    ("recovery", year::check_recovery),
    ("stops", year::check_stops),
    ("disk", year::check_disk),
    ("growth", year::check_growth),
    ("volume", containers::check_volume),
    ("secrets", secrets),
    ("crashes", crashes),
];

/// Runs all checkers, and returns their first violations in the order of time.
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    let applies = |name| {
        (!history.schedule.tests_failover() || FAILOVER_CHECKERS.contains(&name))
            && (!history.schedule.tests_postgres() || POSTGRES_CHECKERS.contains(&name))
    };
    let checkers = if history.year.is_some() { YEAR_CHECKERS } else { CHECKERS };
    for &(checker, find) in checkers.iter().filter(|(name, _)| applies(*name)) {
        let mut problems = find(history);
        problems.sort();
        let omitted = problems.len().saturating_sub(VIOLATIONS_MAX);
        problems.truncate(VIOLATIONS_MAX);
        if omitted > 0
            && let Some((_, message)) = problems.last_mut()
        {
            message.push_str(&format!(" ({omitted} more follow)"));
        }
        for (at, message) in problems {
            violations.push(Violation { checker, at, message });
        }
    }
    violations.sort_by_key(|violation| violation.at);
    violations
}

/// Each kind of store call and application request succeeds after the faults. Otherwise a swarm
/// that never answers would pass all other checks, and no read would reveal a lost last write.
fn progress(history: &History) -> Problems {
    let missing = history.kinds_without_success(history.healed).into_iter();
    problems_at_end(history, missing.map(|name| format!("no {name} succeeded after the faults")))
}

/// After the faults, the nodes run exactly what the store requires.
fn convergence(history: &History) -> Problems {
    problems_at_end(history, history.end.unsettled.iter().cloned())
}

/// After the removal of the application, no node uses more resources than before it.
fn leaks(history: &History) -> Problems {
    let leaked = history.end.resources.iter().filter(|resource| resource.is_leaked());
    let messages = leaked.map(|Resource { node, name, before, after, .. }| {
        let owner = node_name(*node);
        format!("{owner} had {before} {name} before the application, and has {after} after it")
    });
    problems_at_end(history, messages)
}

/// No disk contains a secret in plaintext.
fn secrets(history: &History) -> Problems {
    let files = history.end.secrets_on_disk.iter();
    problems_at_end(history, files.map(|file| format!("{file} contains a secret")))
}

/// No daemon panics, exits by itself or reports a damaged file.
fn crashes(history: &History) -> Problems {
    problems_at_end(history, history.end.crashes.iter().cloned())
}

fn problems_at_end(history: &History, messages: impl Iterator<Item = String>) -> Problems {
    messages.map(|message| (history.finished, message)).collect()
}

#[cfg(test)]
mod tests {
    use super::testing::healthy;
    use super::*;

    fn failed_checkers(change: impl FnOnce(&mut History)) -> Vec<&'static str> {
        let mut history = healthy();
        change(&mut history);
        check(&history).iter().map(|violation| violation.checker).collect()
    }

    #[test]
    fn healthy_history_is_accepted() {
        assert_eq!(check(&healthy()), Vec::new());
    }

    #[test]
    fn clients_must_succeed_after_the_faults() {
        let failed = failed_checkers(|history| history.healed = history.finished);
        assert_eq!(failed, ["progress"; 6], "one for each kind of call and request");
    }

    #[test]
    fn problems_at_the_end_are_rejected() {
        let failed = failed_checkers(|history| {
            history.end.unsettled.push("n1 lacks a route".to_owned());
            history.end.secrets_on_disk.push("n2/log".to_owned());
            history.end.crashes.push("n3 panicked".to_owned());
        });
        assert_eq!(failed, ["convergence", "secrets", "crashes"]);
    }

    #[test]
    fn growth_beyond_the_tolerance_is_a_leak() {
        for (after, leak_count) in [(9, 0), (12, 0), (13, 1)] {
            let resource =
                Resource { node: 0, name: "mounts".to_owned(), before: 10, after, tolerance: 2 };
            let failed = failed_checkers(|history| history.end.resources.push(resource));
            assert_eq!(failed, vec!["leaks"; leak_count]);
        }
    }
}
