//! Finds violations of the product's guarantees in a history, the record of a chaos run.

mod containers;
mod durability;
mod limits;
mod linearizability;
mod managers;
mod outages;
mod releases;
mod requests;
#[cfg(test)]
pub(crate) mod testing;
mod work;

use crate::history::{Call, History, Outcome, RequestKind, Resource, Time};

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
type Findings = Vec<(Time, String)>;
type Checker = fn(&History) -> Findings;

const CHECKERS: &[(&str, Checker)] = &[
    ("linearizability", linearizability::check),
    ("changes", durability::changes),
    ("rows", durability::rows),
    ("never empty", durability::never_empty),
    ("audit", durability::audit),
    ("leader", managers::leader),
    ("schedule", managers::schedule),
    ("volume", containers::volume),
    ("stops", containers::stops),
    ("replacements", containers::replacements),
    ("local", containers::local),
    ("requests", requests::check),
    ("releases", releases::check),
    ("work", work::check),
    ("progress", progress),
    ("convergence", convergence),
    ("leaks", leaks),
    ("secrets", secrets),
    ("crashes", crashes),
];

/// Runs all checkers, and returns their first violations in the order of time.
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for &(checker, find) in CHECKERS {
        let mut findings = find(history);
        findings.sort();
        let omitted = findings.len().saturating_sub(VIOLATIONS_MAX);
        findings.truncate(VIOLATIONS_MAX);
        if omitted > 0
            && let Some((_, message)) = findings.last_mut()
        {
            message.push_str(&format!(" ({omitted} more follow)"));
        }
        for (at, message) in findings {
            violations.push(Violation { checker, at, message });
        }
    }
    violations.sort_by_key(|violation| violation.at);
    violations
}

/// Each kind of store call and application request succeeds after the faults. Otherwise a swarm
/// that never answers would pass all other checks, and no read would reveal a lost last write.
fn progress(history: &History) -> Findings {
    let calls = history.operations.iter().map(|operation| {
        let name = match operation.call {
            Call::Read(_) => "read",
            Call::Write(_) => "update",
            Call::Mark(_) => "creation",
        };
        (name, operation.span, &operation.outcome)
    });
    let requests = history.requests.iter().map(|request| {
        let name = match request.kind {
            RequestKind::Page => "page request",
            RequestKind::Routed => "routed request",
            RequestKind::Write(_) => "database write",
        };
        (name, request.span, &request.outcome)
    });
    let mut missing =
        vec!["read", "update", "creation", "page request", "routed request", "database write"];
    for (name, span, outcome) in calls.chain(requests) {
        if span.start >= history.healed && *outcome == Outcome::Done {
            missing.retain(|other| *other != name);
        }
    }
    findings_at_end(history, missing, |name| format!("no {name} succeeded after the faults"))
}

fn convergence(history: &History) -> Findings {
    findings_at_end(history, &history.end.unsettled, String::clone)
}

fn leaks(history: &History) -> Findings {
    let resources = history.end.resources.iter();
    let grown = resources.filter(|resource| resource.after > resource.before + resource.tolerance);
    findings_at_end(history, grown, |resource| {
        let node = resource.node + 1;
        let Resource { name, before, after, .. } = resource;
        format!("n{node} had {before} {name} before the application, and has {after} after it")
    })
}

fn secrets(history: &History) -> Findings {
    findings_at_end(history, &history.end.secrets_on_disk, |file| {
        format!("{file} contains a secret")
    })
}

fn crashes(history: &History) -> Findings {
    findings_at_end(history, &history.end.crashes, String::clone)
}

fn findings_at_end<T>(
    history: &History,
    problems: impl IntoIterator<Item = T>,
    describe: impl Fn(T) -> String,
) -> Findings {
    problems.into_iter().map(|problem| (history.finished, describe(problem))).collect()
}

#[cfg(test)]
mod tests {
    use super::testing::healthy;
    use super::*;

    fn failed_checkers(change: impl FnOnce(&mut History)) -> Vec<&'static str> {
        let mut history = healthy();
        change(&mut history);
        check(&history).iter().map(|found| found.checker).collect()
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
        for (after, leaks) in [(9, 0), (12, 0), (13, 1)] {
            let resource =
                Resource { node: 0, name: "mounts".to_owned(), before: 10, after, tolerance: 2 };
            let failed = failed_checkers(|history| history.end.resources.push(resource));
            assert_eq!(failed, vec!["leaks"; leaks]);
        }
    }
}
