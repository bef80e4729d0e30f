//! Checks that containers never share a volume, stop only for a reason, and are replaced in time.
//!
//! *Work* is a planned command of the simulated operator. An *obstacle* is a period in which no
//! progress can be expected, so a time limit restarts at its end.

use super::Findings;
use super::limits::{LINK_FAILURE, OBSERVATION, RECONNECTION, REPLACEMENT, SLACK, WITHDRAWAL};
use super::outages::{self, Effect};
use crate::history::{Container, Fault, History, Outcome, Role, Span, Time, Work};
use crate::schedule::{FaultKind, WorkKind};

/// The database never runs twice.
pub(super) fn volume(history: &History) -> Findings {
    let databases: Vec<&Container> = outages::with_role(history, Role::Database).collect();
    let mut findings = Vec::new();
    for (index, first) in databases.iter().enumerate() {
        for second in &databases[index + 1..] {
            if second.start + OBSERVATION < outages::life(history, first).end {
                findings.push((second.start, format!("{second} started while {first} ran")));
            }
        }
    }
    findings
}

/// A container stops only for a reason that the manual names.
pub(super) fn stops(history: &History) -> Findings {
    let mut findings = Vec::new();
    for container in &history.containers {
        let Some(at) = container.terminated.or(container.end) else { continue };
        let mut faults = history.faults.iter();
        let mut work = history.work.iter();
        let has_reason = (container.has_exited && container.terminated.is_none())
            || faults.any(|fault| is_stopped_by_fault(history, container, at, fault))
            || work.any(|work| is_stopped_by_work(history, container, at, work))
            || may_have_been_down(history, container, at);
        if !has_reason {
            let text = format!("{container} stopped without a reason; {LINK_FAILURE}");
            findings.push((at, text));
        }
    }
    findings
}

/// The latest stop that an event explains: all nodes learn of it, then the task loses its traffic.
fn latest_stop(history: &History, event: Time) -> Time {
    outages::known_to_all_at(history, event) + WITHDRAWAL.time
}

fn is_stopped_by_fault(history: &History, container: &Container, at: Time, fault: &Fault) -> bool {
    let span = fault.span;
    let is_own_node = fault.nodes.contains(&container.node);
    if at < span.start {
        return false;
    }
    let can_stop_it = match outages::effect(fault) {
        // Even a pause can stop the container, because its health check then fails.
        Effect::Container => {
            fault.container.as_ref() == Some(&container.name)
                && container.start <= span.start + OBSERVATION
        }
        Effect::Unreachable | Effect::NoDaemon => {
            if fault.kind == FaultKind::PowerLoss && is_own_node && at <= span.end + OBSERVATION {
                return true;
            }
            // A task that started around or during the outage may stop: on the lost node if it was
            // not reported as running, elsewhere if it is surplus when that node returns.
            let can_be_surplus = matches!(container.role, Role::Web | Role::Worker);
            (is_own_node || can_be_surplus) && container.start + SLACK >= span.start
        }
        Effect::NoDataPath | Effect::Lossy | Effect::Impaired => false,
    };
    can_stop_it && at <= latest_stop(history, span.end)
}

fn is_stopped_by_work(history: &History, container: &Container, at: Time, work: &Work) -> bool {
    let role = container.role;
    let is_own_node = work.node == Some(container.node);
    let can_stop_it = match work.kind {
        WorkKind::Deploy
        | WorkKind::DeployBad
        | WorkKind::DeploySilent
        | WorkKind::Rollback
        | WorkKind::RotateSecret => {
            matches!(role, Role::Web | Role::Worker)
        }
        WorkKind::ChangeInTrial => matches!(role, Role::Web | Role::Worker | Role::Candidate),
        WorkKind::Scale | WorkKind::Canary | WorkKind::Autoscale | WorkKind::Rebalance => {
            role == Role::Web
        }
        WorkKind::Withdraw | WorkKind::TryHanging => role == Role::Candidate,
        WorkKind::Drain | WorkKind::Remove => is_own_node && role != Role::Local,
        WorkKind::MoveVolume => role == Role::Database,
        WorkKind::StopLocal => is_own_node && role == Role::Local,
        WorkKind::RotateCa
        | WorkKind::Promote
        | WorkKind::Demote
        | WorkKind::Join
        | WorkKind::Prune
        | WorkKind::Backup
        | WorkKind::StartLocal => false,
    };
    can_stop_it
        && outages::effective_period(history, work)
            .is_some_and(|span| span.start <= at && at <= latest_stop(history, span.end))
}

/// Whether the managers may have marked the node of a task as down. That takes a long time without
/// a session and a time without gossip; losing only the daemon or the data path is not enough.
fn may_have_been_down(history: &History, container: &Container, at: Time) -> bool {
    let node = container.node;
    let sessionless = outages::spans(history, node, &[Effect::Unreachable, Effect::NoDaemon]);
    let without_gossip = outages::spans(history, node, &[Effect::Unreachable, Effect::NoDataPath]);
    let absences = outages::merge(sessionless.into_iter().map(outages::with_reconnection));
    let tolerated = LINK_FAILURE.time - SLACK;
    container.role != Role::Local
        && absences.iter().any(|absence| {
            absence.length() > tolerated + RECONNECTION.time
                && without_gossip.iter().any(|span| span.overlaps(*absence))
                && absence.start + tolerated <= at
                && at <= latest_stop(history, absence.end)
        })
}

/// Missing tasks are replaced in time. Only the database may wait for a node that has lost power;
/// other tasks must not, even if that node had the database or built their image.
pub(super) fn replacements(history: &History) -> Findings {
    let mut findings = Vec::new();
    for role in [Role::Web, Role::Worker, Role::Database] {
        let mut obstacles = outages::disturbed_periods(history, |fault| {
            role == Role::Database || fault.kind != FaultKind::PowerLoss
        });
        // A new image may be only on a lost node, and a volume is locked while it moves.
        let delaying: &[WorkKind] = match role {
            Role::Database => &[WorkKind::MoveVolume, WorkKind::Drain, WorkKind::Remove],
            _ => &[WorkKind::Deploy],
        };
        let work = history.work.iter().filter(|work| delaying.contains(&work.kind));
        obstacles.extend(work.map(|work| work.span));
        if role == Role::Worker {
            obstacles.extend(unconfirmed_stops(history));
        }
        // Each further failure can hit the replacement, and a bad version fails again and again.
        let faults = history.faults.iter().map(|fault| fault.span.start);
        let ends = outages::with_role(history, role).filter_map(|container| container.end);
        obstacles.extend(faults.chain(ends).map(|at| Span::new(at, at)));
        // A node that returns before its tasks are replaced first has to report their end.
        let returns = history.faults.iter().map(|fault| fault.span.end);
        obstacles.extend(returns.map(|at| outages::with_reconnection(Span::new(at, at))));
        for span in outages::shortages(history, role) {
            // The extra `SLACK` covers the transfer of the image and the restart delay.
            let limit = REPLACEMENT.with_slack() + SLACK;
            let deadline = outages::deadline(span.start, limit, &obstacles);
            if span.end > deadline {
                let text = format!("{role:?} lacked a task from {span}; {REPLACEMENT}");
                findings.push((deadline, text));
            }
        }
    }
    findings
}

/// The periods in which a stop-first update may wait for a node that has lost power, and is not down yet.
fn unconfirmed_stops(history: &History) -> impl Iterator<Item = Span> {
    let meets_update = |fault: &&Fault| {
        let unnoticed = Span::new(fault.span.start, fault.span.start + REPLACEMENT.time);
        let mut work = history.work.iter();
        fault.kind == FaultKind::PowerLoss
            && work.any(|work| outages::is_update(work.kind) && work.span.overlaps(unnoticed))
    };
    let faults = history.faults.iter().filter(meets_update);
    faults.map(|fault| Span::new(fault.span.start, fault.span.start + LINK_FAILURE.time))
}

/// A local container stays stopped after `stop`, and otherwise runs at the end.
pub(super) fn local(history: &History) -> Findings {
    let mut findings = Vec::new();
    for node in 0..history.schedule.nodes {
        let locals = outages::with_role(history, Role::Local);
        let runs: Vec<&Container> = locals.filter(|run| run.node == node).collect();
        let is_command = |work: &&Work| {
            matches!(work.kind, WorkKind::StopLocal | WorkKind::StartLocal)
                && work.node == Some(node)
                && !matches!(work.outcome, Outcome::Failed(_))
        };
        let commands: Vec<&Work> = history.work.iter().filter(is_command).collect();
        for (index, stop) in commands.iter().enumerate() {
            if stop.kind != WorkKind::StopLocal || stop.outcome != Outcome::Done {
                continue;
            }
            let mut later = commands[index..].iter();
            let start = later.find(|work| work.kind == WorkKind::StartLocal);
            let until = start.map_or(history.finished, |start| start.span.start);
            let from = stop.span.end + OBSERVATION;
            for run in &runs {
                let at = run.start.max(from);
                if at < until.min(outages::life(history, run).end) {
                    findings.push((at, format!("{run} ran after {stop}")));
                }
            }
        }
        let must_run = commands
            .last()
            .is_none_or(|work| work.kind == WorkKind::StartLocal && work.outcome == Outcome::Done);
        if must_run && let Some(last) = runs.last().filter(|last| last.end.is_some()) {
            findings.push((history.finished, format!("{last} was not restarted")));
        }
    }
    findings
}

#[cfg(test)]
mod tests;
