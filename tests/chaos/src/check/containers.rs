//! Checks that containers use one copy of the volume, stop only for a reason and are replaced in time,
//! and that local containers follow their commands.
//!
//! *Work* is a planned command of the simulated operator. An *obstacle* is a period in which no
//! progress can be expected, so a time limit restarts at its end. A limit, such as [`REPLACEMENT`],
//! is a time that the manual promises, and is displayed as the sentence with that promise.

use super::Problems;
use super::limits::{
    DOUBT, LINK_FAILURE, NOTICE_DELAY, RECONNECTION, REPLACEMENT, SLACK, WITHDRAWAL,
};
use super::outages::{self, Effect};
use crate::history::{Container, Fault, History, Outcome, Role, Span, Time, Work};
use crate::schedule::{FaultKind, WorkKind};

/// The database never runs twice, and the service that shares its volume never runs on another
/// node. The containers are sorted by their start.
pub(super) fn check_volume(history: &History) -> Problems {
    let users: Vec<&Container> =
        history.containers.iter().filter(|container| has_volume(container.role)).collect();
    let mut problems = Vec::new();
    for (index, first) in users.iter().enumerate() {
        for second in &users[index + 1..] {
            let may_overlap = first.role != second.role && first.node == second.node;
            if !may_overlap && second.start + NOTICE_DELAY < outages::lifetime(history, first).end {
                problems.push((second.start, format!("{second} started while {first} ran")));
            }
        }
    }
    problems
}

fn has_volume(role: Role) -> bool {
    matches!(role, Role::Database | Role::Reader)
}

/// A container stops only for a reason that the manual names.
pub(super) fn check_stops(history: &History) -> Problems {
    let mut problems = Vec::new();
    for container in &history.containers {
        let Some(at) = container.terminated.or(container.end) else { continue };
        let has_exited_by_itself = container.has_exited && container.terminated.is_none();
        let mut faults = history.faults.iter();
        let has_reason = has_exited_by_itself
            || faults.any(|fault| is_stopped_by_fault(history, container, at, fault))
            || history.work.iter().any(|work| is_stopped_by_work(history, container, at, work))
            || may_have_been_down(history, container, at);
        if !has_reason {
            problems.push((at, format!("{container} stopped without a reason; {LINK_FAILURE}")));
        }
    }
    problems
}

/// Work only stops a member of the set while the two others run, as far as the managers can know.
pub(super) fn check_members(history: &History) -> Problems {
    let planned_stop = |member: &Container| {
        member.terminated.filter(|at| {
            !history.faults.iter().any(|fault| is_stopped_by_fault(history, member, *at, fault))
                && !may_have_been_down(history, member, *at)
        })
    };
    let mut problems = Vec::new();
    for member in outages::with_role(history, Role::Member) {
        let Some(at) = planned_stop(member) else { continue };
        let counts = |other: &&Container| {
            let end = planned_stop(other)
                .unwrap_or_else(|| latest_stop(history, outages::lifetime(history, other).end));
            other.name != member.name && other.start <= at && at < end
        };
        if outages::with_role(history, Role::Member).filter(counts).count() < 2 {
            problems.push((at, format!("{member} was stopped while another member was down")));
        }
    }
    problems
}

/// The latest stop that an event explains: all nodes learn of it, then the task's traffic ends.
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
                && container.start <= span.start + NOTICE_DELAY
        }
        Effect::Unreachable | Effect::NoDaemon => {
            if fault.kind == FaultKind::PowerLoss && is_own_node && at <= span.end + NOTICE_DELAY {
                return true;
            }
            // A task that started around or during the outage may stop: on the lost node if it was
            // not reported as running, elsewhere if it is surplus when that node returns.
            let can_be_surplus = matches!(container.role, Role::Web | Role::Worker);
            (is_own_node || can_be_surplus) && container.start + SLACK >= span.start
        }
        Effect::NoDatapath | Effect::Lossy | Effect::Impaired => false,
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
        WorkKind::Drain | WorkKind::Remove | WorkKind::RebootNode => {
            is_own_node && role != Role::Local
        }
        WorkKind::MoveVolume => has_volume(role),
        WorkKind::StopLocal => is_own_node && role == Role::Local,
        WorkKind::RotateCa
        | WorkKind::Promote
        | WorkKind::Demote
        | WorkKind::Join
        | WorkKind::Prune
        | WorkKind::Backup
        | WorkKind::UpgradeNode
        | WorkKind::Advertise
        | WorkKind::StartLocal => false,
    };
    can_stop_it
        && outages::effective_period(history, work)
            .is_some_and(|span| span.start <= at && at <= latest_stop(history, span.end))
}

/// Whether the managers may have marked the node of a task as down. That takes a long time without
/// a session and a time without gossip; losing only the daemon or the data path is not enough.
fn may_have_been_down(history: &History, container: &Container, at: Time) -> bool {
    let outages_with =
        |effect| outages::fault_periods(history, container.node, &[Effect::Unreachable, effect]);
    let sessionless = outages_with(Effect::NoDaemon);
    let without_gossip = outages_with(Effect::NoDatapath);
    let absences = outages::merge(sessionless.into_iter().map(outages::with_reconnection));
    let is_explained_by = |absence: &Span| {
        let down_from = absence.start + (LINK_FAILURE.time - SLACK);
        let is_long_enough = absence.end > down_from + RECONNECTION.time;
        let has_lost_gossip = without_gossip.iter().any(|span| span.overlaps(*absence));
        is_long_enough
            && has_lost_gossip
            && down_from <= at
            && at <= latest_stop(history, absence.end)
    };
    container.role != Role::Local && absences.iter().any(is_explained_by)
}

/// Missing tasks are replaced in time. Only those with the volume may wait for a node that has lost
/// power; others must not, even if that node had the database or built their image.
pub(super) fn check_replacements(history: &History) -> Problems {
    let mut problems = Vec::new();
    for role in [Role::Web, Role::Worker, Role::Database, Role::Reader] {
        let mut obstacles = outages::disturbed_periods(history, |fault| {
            has_volume(role) || fault.kind != FaultKind::PowerLoss
        });
        // A new image may be only on a lost node, and a volume is locked while it moves.
        let delaying: &[WorkKind] = match role {
            Role::Database | Role::Reader => {
                &[WorkKind::MoveVolume, WorkKind::Drain, WorkKind::Remove]
            }
            _ => &[WorkKind::Deploy],
        };
        let delaying_work = history.work.iter().filter(|work| delaying.contains(&work.kind));
        obstacles.extend(delaying_work.map(|work| work.span));
        // Only updates of the application's worker service stop the old task first.
        if role == Role::Worker {
            obstacles.extend(unconfirmed_stops(history));
        }
        obstacles.extend(cold_starts(history));
        // Each further failure can hit the replacement, and a bad version fails again and again.
        let faults = history.faults.iter().map(|fault| fault.span.start);
        let ends = outages::with_role(history, role).filter_map(|container| container.end);
        obstacles.extend(faults.chain(ends).map(Span::instant));
        // A node that returns before its tasks are replaced first has to report their end.
        let returns = history.faults.iter().map(|fault| fault.span.end);
        obstacles.extend(returns.map(|at| outages::with_reconnection(Span::instant(at))));
        for span in outages::shortages(history, role) {
            // The extra `SLACK` covers the transfer of the image and the restart delay.
            let limit = REPLACEMENT.with_slack() + SLACK;
            let deadline = outages::deadline(span.start, limit, &obstacles);
            if span.end > deadline {
                let text = format!("{role:?} lacked a task from {span}; {REPLACEMENT}");
                problems.push((deadline, text));
            }
        }
    }
    problems
}

/// The periods in which a stop-first update may wait for a powerless node to be marked as down.
fn unconfirmed_stops(history: &History) -> impl Iterator<Item = Span> {
    let overlaps_update = |fault: &&Fault| {
        let unnoticed = Span::new(fault.span.start, fault.span.start + REPLACEMENT.time);
        let is_overlapping_update =
            |work: &Work| outages::is_update(work.kind) && work.span.overlaps(unnoticed);
        fault.kind == FaultKind::PowerLoss && history.work.iter().any(is_overlapping_update)
    };
    let faults = history.faults.iter().filter(overlaps_update);
    faults.map(|fault| {
        let start = fault.span.start;
        let usual_end = start + LINK_FAILURE.time;
        let is_silent = |node: &usize| {
            let periods = outages::fault_periods(history, *node, &[Effect::Unreachable]);
            periods.iter().any(|span| span.overlaps(Span::new(usual_end, usual_end + SLACK)))
        };
        let nodes = history.schedule.nodes;
        if (0..nodes).filter(is_silent).count() * 2 > nodes {
            Span::new(start, fault.span.end.clamp(usual_end, start + DOUBT.time))
        } else {
            Span::new(start, usual_end)
        }
    })
}

/// The periods in which a leader waits for a node that has had no power since its own machine booted.
fn cold_starts(history: &History) -> Vec<Span> {
    let losses = || history.faults.iter().filter(|fault| fault.kind == FaultKind::PowerLoss);
    let mut spans = Vec::new();
    for awaited in losses() {
        for booted in losses().filter(|fault| awaited.span.contains(fault.span.end)) {
            let elected = history.leaders.iter().find(|sample| {
                (booted.span.end..awaited.span.end).contains(&sample.at)
                    && sample.leader.is_some_and(|leader| booted.nodes.contains(&leader))
            });
            if let Some(sample) = elected {
                spans.push(Span::new(sample.at, awaited.span.end.min(sample.at + DOUBT.time)));
            }
        }
    }
    spans
}

/// A local container stays stopped after `stop`, and otherwise runs at the end.
pub(super) fn check_local(history: &History) -> Problems {
    let mut problems = Vec::new();
    for node in 0..history.schedule.nodes {
        let locals = outages::with_role(history, Role::Local);
        let containers: Vec<_> = locals.filter(|container| container.node == node).collect();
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
            let start = commands[index..].iter().find(|work| work.kind == WorkKind::StartLocal);
            let until = start.map_or(history.finished, |start| start.span.start);
            let from = stop.span.end + NOTICE_DELAY;
            for container in &containers {
                let at = container.start.max(from);
                if at < until.min(outages::lifetime(history, container).end) {
                    problems.push((at, format!("{container} ran after {stop}")));
                }
            }
        }
        let must_run = commands
            .last()
            .is_none_or(|work| work.kind == WorkKind::StartLocal && work.outcome == Outcome::Done);
        if must_run && let Some(last) = containers.last().filter(|last| last.end.is_some()) {
            problems.push((history.finished, format!("{last} was not restarted")));
        }
    }
    problems
}

#[cfg(test)]
mod tests;
