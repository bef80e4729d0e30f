//! Checks that requests fail only during an *excuse*: a period in which a fault explains it.
//!
//! In the test application, web tasks serve pages by themselves and pass writes to a database. The
//! operator's planned work must never fail a request for a page.

use std::collections::BTreeMap;

use super::Problems;
use super::limits::{DETECTION, HANG, WITHDRAWAL};
use super::outages::{self, Effect};
use crate::history::{
    Container, Fault, History, Outcome, Request, RequestKind, Role, Span, Time, node_name,
};
use crate::schedule::{FaultKind, WorkKind};

pub(super) fn check(history: &History) -> Problems {
    // A cache of the periods in which requests may fail, by node, `is_write` and `is_routed`.
    let mut cache: BTreeMap<(usize, bool, bool), Vec<Span>> = BTreeMap::new();
    let mut problems = Vec::new();
    for request in &history.requests {
        let Request { node, kind, ref outcome, .. } = *request;
        if *outcome == Outcome::Done {
            continue;
        }
        let is_write = matches!(kind, RequestKind::Write(_));
        let is_routed = kind == RequestKind::Routed;
        let path = RequestPath { history, node, is_write, is_routed };
        let spans = cache.entry((node, is_write, is_routed)).or_insert_with(|| path.excuses());
        if !spans.iter().any(|span| span.overlaps(request.span))
            && !is_write_from_task_unknown_to_database(history, request)
        {
            let text = format!("{kind:?} through {}: {outcome}; {DETECTION}", node_name(node));
            problems.push((request.span.start, text));
        }
    }
    problems
}

/// Whether a write timed out in a web task that started while the daemon on the database's node was
/// off. That node does not know the new task, so its answers cannot reach it.
fn is_write_from_task_unknown_to_database(history: &History, request: &Request) -> bool {
    let (RequestKind::Write(_), Outcome::Unknown(response)) = (request.kind, &request.outcome)
    else {
        return false;
    };
    if !response.contains("timed out") {
        return false; // The application reports its errors only as text.
    }
    let mut tasks = outages::with_role(history, Role::Web);
    let Some(task) = tasks.find(|task| response.contains(&task.name)) else { return false };
    database_nodes(history, request.span).any(|node| {
        let spans = outages::fault_periods(history, node, &[Effect::NoDaemon]);
        spans.iter().any(|off| {
            let span = Span::new(off.start, outages::known_at(history, off.end, &[node]));
            span.contains(task.start) && span.overlaps(request.span)
        })
    })
}

/// The time by which the daemons have replaced the processes that a fault has frozen, and the other
/// nodes have noticed. Every other fault postpones it.
fn replaced_at(history: &History, fault: &Fault) -> Time {
    let obstacles = outages::disturbed_periods(history, |other| !std::ptr::eq(other, fault));
    outages::deadline(fault.span.start, HANG.with_slack() + DETECTION.with_slack(), &obstacles)
}

/// The nodes that run a container of the database during `span`.
fn database_nodes(history: &History, span: Span) -> impl Iterator<Item = usize> {
    outages::with_role(history, Role::Database)
        .filter(move |database| outages::lifetime(history, database).overlaps(span))
        .map(|database| database.node)
}

/// The requests of one kind through one node.
struct RequestPath<'a> {
    history: &'a History,
    /// The entry node, to which the client connects.
    node: usize,
    /// Whether the requests also need the database.
    is_write: bool,
    /// Whether they pass through the proxy of the entry node.
    is_routed: bool,
}

impl RequestPath<'_> {
    /// The periods in which these requests may fail.
    fn excuses(&self) -> Vec<Span> {
        let history = self.history;
        let faults = history.faults.iter();
        let mut spans: Vec<Span> = faults.flat_map(|fault| self.excuses_of_fault(fault)).collect();
        spans.extend(self.periods_without_web_tasks());
        // A node without a session does not learn that a task has stopped.
        let disturbed =
            outages::disturbed_periods(history, |fault| fault.nodes.contains(&self.node));
        for container in outages::with_role(history, Role::Web) {
            let Some(stopped_at) = container.terminated.or(container.end) else { continue };
            if disturbed.iter().any(|span| span.contains(stopped_at)) {
                spans.push(self.until_known(Span::instant(stopped_at), &[]));
            }
        }
        // An entry node that joins or leaves the swarm does not publish the port.
        for work in &history.work {
            let is_own_node = work.node == Some(self.node);
            if is_own_node && matches!(work.kind, WorkKind::Join | WorkKind::Remove) {
                let span = outages::effective_period(history, work).unwrap_or(work.span);
                let end = outages::known_to_all_at(history, span.end);
                spans.push(Span::new(span.start, end));
            }
        }
        if self.is_write {
            // The database leaves DNS and load balancing before it stops.
            for span in outages::shortages(history, Role::Database) {
                let start = span.start.saturating_sub(WITHDRAWAL.with_slack());
                spans.push(self.until_known(Span::new(start, span.end), &[]));
            }
        }
        spans
    }

    /// Extends a period until `nodes` and the entry node have learned of its end. A write can pass
    /// through any node, so for writes all nodes must have learned of it.
    fn until_known(&self, span: Span, nodes: &[usize]) -> Span {
        let end = if self.is_write {
            outages::known_to_all_at(self.history, span.end)
        } else {
            let mut nodes = nodes.to_vec();
            nodes.push(self.node);
            outages::known_at(self.history, span.end, &nodes)
        };
        Span::new(span.start, end)
    }

    fn excuses_of_fault(&self, fault: &Fault) -> Vec<Span> {
        let history = self.history;
        let span = fault.span;
        let mut whole_fault = self.until_known(span, &fault.nodes);
        let recovery = Span::new(span.end, whole_fault.end);
        let overlaps = |node: usize, effects: &[Effect]| {
            let others = outages::fault_periods(history, node, effects);
            others.iter().any(|other| other.overlaps(span))
        };
        let hits_database =
            self.is_write && database_nodes(history, span).any(|node| fault.nodes.contains(&node));
        let excuses_whole_fault = match outages::effect(fault) {
            Effect::Unreachable => {
                // The entry node needs its own gossip and daemon to avoid an unreachable node's
                // tasks. If it has both, requests may fail only until detection and during
                // recovery.
                let can_avoid = !outages::is_partial(fault)
                    && !hits_database
                    && !fault.nodes.contains(&self.node)
                    && !overlaps(self.node, &[Effect::NoDaemon, Effect::NoDatapath]);
                if can_avoid {
                    let detected_at = span.start + DETECTION.with_slack();
                    return vec![Span::new(span.start, detected_at), recovery];
                }
                true
            }
            Effect::NoDaemon => {
                // A node that has lost both its daemon and its gossip is marked as down.
                let is_down =
                    fault.nodes.contains(&self.node) && overlaps(self.node, &[Effect::NoDatapath]);
                // A daemon that starts on a full disk pauses the containers, which delays recovery.
                let has_full_disk = |node: &usize| overlaps(*node, &[Effect::Impaired]);
                if !is_down && fault.nodes.iter().any(has_full_disk) {
                    return vec![recovery];
                }
                is_down
            }
            // Only writes need DNS and an encrypted network. Routed requests need the proxy of the
            // entry node. If all networks are encrypted, that node needs its tunnels for all requests.
            Effect::NoDatapath => {
                if fault.kind == FaultKind::PauseDataPath {
                    whole_fault.end = whole_fault.end.min(replaced_at(history, fault));
                }
                let has_tunnels = history.schedule.encrypts_all();
                self.is_write
                    || ((self.is_routed || has_tunnels) && fault.nodes.contains(&self.node))
            }
            Effect::Lossy => true,
            Effect::Container => history.containers.iter().any(|container| {
                fault.container.as_ref() == Some(&container.name) && self.needs(container)
            }),
            Effect::Impaired => fault.kind == FaultKind::FullDisk && hits_database,
        };
        if excuses_whole_fault { vec![whole_fault] } else { Vec::new() }
    }

    fn needs(&self, container: &Container) -> bool {
        container.role == Role::Web || (self.is_write && container.role == Role::Database)
    }

    /// The periods in which faults left no web task that gossip reaches. The checker `replacements`
    /// limits their length.
    fn periods_without_web_tasks(&self) -> Vec<Span> {
        let history = self.history;
        let is_hidden = |node: usize, at: Time| {
            let spans =
                outages::fault_periods(history, node, &[Effect::Unreachable, Effect::NoDatapath]);
            spans.iter().any(|span| span.contains(at))
        };
        let lifetime = |container: &Container| outages::lifetime(history, container);
        let faults = || history.faults.iter().map(|fault| fault.span);
        let lifetimes = outages::with_role(history, Role::Web).map(lifetime);
        let periods = outages::periods_where(history, lifetimes.chain(faults()), |at| {
            !outages::with_role(history, Role::Web)
                .any(|task| lifetime(task).contains(at) && !is_hidden(task.node, at))
        });
        let is_explained = |span: &Span| {
            faults().any(|fault| outages::with_reconnection(fault).contains(span.start))
        };
        let until_known =
            |span: Span| Span::new(span.start, outages::known_to_all_at(history, span.end));
        periods.into_iter().filter(is_explained).map(until_known).collect()
    }
}

#[cfg(test)]
mod tests {
    // Times are seconds. `add_fault` and `add_work` take a node, a start and an end; `add_request`
    // and `start_container` a node and a time. Container `N` runs on node `N`: 0 and 1 are web
    // tasks, 3 is the database.

    use super::*;
    use crate::check::testing::{
        accepts, add_fault, add_request, add_work, failed, start_container, stop_container,
    };

    const PAGE: RequestKind = RequestKind::Page;
    const WRITE: RequestKind = RequestKind::Write(2); // The base history already has row 1.

    #[test]
    fn requests_fail_only_while_a_fault_explains_it() {
        use FaultKind::{KillDaemon, KillDataPath, Partition, PauseContainer};
        // The fault lasts from 10 to 40 s, and the request uses node 4.
        for (fault_kind, node, kind, at, is_excused) in [
            (Partition, 1, PAGE, 9, false),
            (Partition, 1, PAGE, 11, true),
            (Partition, 1, PAGE, 20, false),
            (Partition, 1, PAGE, 42, true),
            (Partition, 1, PAGE, 60, false),
            (Partition, 4, PAGE, 20, true),
            (Partition, 3, PAGE, 20, false),
            (Partition, 3, WRITE, 20, true),
            (KillDaemon, 4, PAGE, 11, false),
            (KillDaemon, 3, WRITE, 11, false),
            (KillDataPath, 1, PAGE, 11, false),
            (KillDataPath, 1, RequestKind::Routed, 11, false),
            (KillDataPath, 4, RequestKind::Routed, 11, true),
            (KillDaemon, 4, RequestKind::Routed, 11, false),
            (KillDataPath, 1, WRITE, 11, true),
            (PauseContainer, 1, PAGE, 20, true),
            (PauseContainer, 3, PAGE, 20, false),
        ] {
            let is_accepted = accepts(check, |history| {
                add_fault(history, fault_kind, node, 10, 40);
                add_request(history, kind, 4, at, failed());
            });
            assert_eq!(is_accepted, is_excused, "{fault_kind:?} {node} {kind:?} {at}");
        }
    }

    #[test]
    fn pages_need_the_datapath_of_the_entry_node_only_with_encryption() {
        // The seed 2 means a mesh, 1 the default, and 3 a swarm that declines encryption.
        for (seed, node, is_excused) in [(2, 4, true), (2, 1, false), (1, 4, true), (3, 4, false)] {
            let is_accepted = accepts(check, |history| {
                history.schedule.seed = seed;
                add_fault(history, FaultKind::PauseDataPath, node, 10, 40);
                add_request(history, PAGE, 4, 20, failed());
            });
            assert_eq!(is_accepted, is_excused, "{seed} {node}");
        }
    }

    #[test]
    fn frozen_datapath_excuses_requests_until_its_daemon_replaces_it() {
        for (at, has_daemon, is_excused) in [(20, true, true), (35, true, false), (35, false, true)]
        {
            let is_accepted = accepts(check, |history| {
                add_fault(history, FaultKind::PauseDataPath, 4, 10, 40);
                add_request(history, RequestKind::Routed, 4, at, failed());
                if !has_daemon {
                    add_fault(history, FaultKind::KillDaemon, 4, 12, 20);
                }
            });
            assert_eq!(is_accepted, is_excused, "{at} {has_daemon}");
        }
    }

    #[test]
    fn planned_work_must_not_fail_a_page() {
        for (has_daemon, is_excused) in [(true, false), (false, true)] {
            let is_accepted = accepts(check, |history| {
                add_work(history, WorkKind::Deploy, 0, 10, 20);
                stop_container(history, 0, 12);
                stop_container(history, 1, 12);
                start_container(history, Role::Web, 0, 15);
                add_request(history, PAGE, 4, 13, failed());
                if !has_daemon {
                    add_fault(history, FaultKind::KillDaemon, 4, 5, 30);
                }
            });
            assert_eq!(is_accepted, is_excused, "{has_daemon}");
        }
    }

    #[test]
    fn only_new_tasks_may_miss_a_database_without_a_daemon() {
        for (node, started, kind, at, error, is_excused) in [
            (3, 15, WRITE, 20, "timed out", true),
            (3, 15, WRITE, 20, "refused", false),
            (3, 5, WRITE, 20, "timed out", false),
            (3, 15, WRITE, 60, "timed out", false),
            (3, 15, PAGE, 20, "timed out", false),
            (2, 15, WRITE, 20, "timed out", false),
        ] {
            let is_accepted = accepts(check, |history| {
                add_fault(history, FaultKind::KillDaemon, node, 10, 40);
                start_container(history, Role::Web, 0, started);
                // The response names the web task that was just started, which is container 5.
                let response = format!("5: connection {error}");
                add_request(history, kind, 4, at, Outcome::Unknown(response));
            });
            assert_eq!(is_accepted, is_excused, "{node} {started} {kind:?} {at}");
        }
    }

    #[test]
    fn moving_database_fails_only_writes() {
        for (kind, is_excused) in [(WRITE, true), (PAGE, false)] {
            let is_accepted = accepts(check, |history| {
                stop_container(history, 3, 12);
                start_container(history, Role::Database, 4, 15);
                add_request(history, kind, 4, 13, failed());
            });
            assert_eq!(is_accepted, is_excused, "{kind:?}");
        }
    }
}
