//! Derives spans of time from a history: outages, which postpone time limits, the lifetimes of
//! containers, and the effects of *work*, the planned commands of the simulated operator.

use std::time::Duration;

use super::limits::{DETECTION, RECONNECTION, SLACK};
use crate::history::{Container, Fault, History, Outcome, Role, Span, Time, Work};
use crate::schedule::{FaultKind, WorkKind};

/// The effect of a fault on its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Other nodes do not reach the machine.
    Unreachable,
    NoDaemon,
    /// The datapath process and the proxy are gone, and with them gossip, DNS and encryption.
    NoDatapath,
    /// Packets arrive late or not at all.
    Lossy,
    /// One container or its shim fails.
    Container,
    /// The daemon runs, but may be unable to start containers or to lead.
    Impaired,
}

pub(super) fn effect(fault: &Fault) -> Effect {
    use FaultKind as Kind;
    match fault.kind {
        Kind::PowerLoss | Kind::Partition | Kind::OneWayPartition | Kind::ChangingPartition => {
            Effect::Unreachable
        }
        // The data path follows the advertised address, so other nodes lose that too.
        Kind::LostAddress => Effect::Unreachable,
        Kind::KillDaemon | Kind::StopDaemon | Kind::PauseDaemon | Kind::Upgrade => Effect::NoDaemon,
        Kind::KillDataPath | Kind::PauseDataPath => Effect::NoDatapath,
        Kind::Loss | Kind::Delay => Effect::Lossy,
        Kind::KillShim | Kind::PauseShim | Kind::KillContainer | Kind::PauseContainer => {
            Effect::Container
        }
        Kind::FullDisk | Kind::ClockJump | Kind::LostDisk => Effect::Impaired,
    }
}

/// Whether a fault disturbs connections but fails no node, so that the swarm keeps using its nodes.
pub(super) fn is_partial(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::ChangingPartition | FaultKind::LostAddress)
        || effect(fault) == Effect::Lossy
}

/// The periods of the faults with one of these effects on a node.
pub(super) fn fault_periods(history: &History, node: usize, effects: &[Effect]) -> Vec<Span> {
    let faults = history.faults.iter().filter(|fault| fault.nodes.contains(&node));
    faults.filter(|fault| effects.contains(&effect(fault))).map(|fault| fault.span).collect()
}

/// The time at which `limit` expires after `start`. An obstacle is a period in which progress
/// cannot be expected: if one begins before the limit expires, the limit restarts at its end.
pub(super) fn deadline(mut start: Time, limit: Duration, obstacles: &[Span]) -> Time {
    while let Some(obstacle) =
        obstacles.iter().find(|obstacle| obstacle.end > start && obstacle.start <= start + limit)
    {
        start = obstacle.end;
    }
    start + limit
}

/// Extends a period by the time that nodes need to reconnect.
pub(super) fn with_reconnection(span: Span) -> Span {
    Span::new(span.start, span.end + RECONNECTION.time)
}

/// The periods in which the leader changed, or none was confirmed for longer than [`SLACK`].
pub(super) fn leaderless(history: &History) -> Vec<Span> {
    let mut spans = Vec::new();
    let mut confirmed_at = Time::ZERO;
    let mut leader = None;
    for sample in &history.leaders {
        let Some(current) = sample.leader else { continue };
        let span = Span::new(confirmed_at, sample.at);
        if span.length() > SLACK || leader.is_some_and(|previous| previous != current) {
            spans.push(span);
        }
        confirmed_at = sample.at;
        leader = Some(current);
    }
    if history.finished > confirmed_at + SLACK {
        spans.push(Span::new(confirmed_at, history.finished));
    }
    spans
}

/// The periods in which the nodes of the selected faults may be unable to report or to follow
/// changes. Partial faults and times without a leader concern all nodes, so they always count.
pub(super) fn disturbed_periods(history: &History, selects: impl Fn(&Fault) -> bool) -> Vec<Span> {
    // The daemon waits for a paused shim, but other faults of a container do not affect it.
    let hits_node =
        |fault: &Fault| effect(fault) != Effect::Container || fault.kind == FaultKind::PauseShim;
    let disturbs = |fault: &&Fault| is_partial(fault) || (hits_node(fault) && selects(fault));
    let spans = history.faults.iter().filter(disturbs).map(|fault| fault.span);
    spans.chain(leaderless(history)).map(with_reconnection).collect()
}

/// The time by which these nodes have reported an event and received its consequences.
pub(super) fn known_at(history: &History, event: Time, nodes: &[usize]) -> Time {
    let concerns = |fault: &Fault| fault.nodes.iter().any(|node| nodes.contains(node));
    deadline(event, DETECTION.with_slack(), &disturbed_periods(history, concerns))
}

/// Like [`known_at`], for all nodes.
pub(super) fn known_to_all_at(history: &History, event: Time) -> Time {
    deadline(event, DETECTION.with_slack(), &disturbed_periods(history, |_| true))
}

/// Whether the operator's work can replace the tasks of the application's web and worker services.
pub(super) fn is_update(kind: WorkKind) -> bool {
    matches!(
        kind,
        WorkKind::Deploy
            | WorkKind::DeployBad
            | WorkKind::DeploySilent
            | WorkKind::ChangeInTrial
            | WorkKind::Rollback
            | WorkKind::RotateSecret
    )
}

/// The period in which work can take effect, or `None` if it has failed. It lasts until this work
/// or later work of the same kind succeeds; all updates count as one kind.
pub(super) fn effective_period(history: &History, work: &Work) -> Option<Span> {
    if matches!(work.outcome, Outcome::Failed(_)) {
        return None;
    }
    let done = history.work.iter().find(|other| {
        (other.kind == work.kind || (is_update(other.kind) && is_update(work.kind)))
            && other.node == work.node
            && other.span.start >= work.span.start
            && other.outcome == Outcome::Done
    });
    let end = done.map_or(history.finished, |done| done.span.end);
    Some(Span::new(work.span.start, end))
}

pub(super) fn lifetime(history: &History, container: &Container) -> Span {
    Span::new(container.start, container.end.unwrap_or(history.finished))
}

pub(super) fn with_role(history: &History, role: Role) -> impl Iterator<Item = &Container> {
    history.containers.iter().filter(move |container| container.role == role)
}

/// The periods in which a condition holds that can only change at the starts and ends of `spans`.
/// `holds` is called for the middle of each interval between them, in chronological order.
pub(super) fn periods_where(
    history: &History,
    spans: impl Iterator<Item = Span>,
    mut holds: impl FnMut(Time) -> bool,
) -> Vec<Span> {
    let mut times: Vec<Time> = spans.flat_map(|span| [span.start, span.end]).collect();
    times.extend([Time::ZERO, history.finished]);
    times.retain(|time| *time <= history.finished);
    times.sort();
    times.dedup();
    let parts = times.windows(2).map(|pair| Span::new(pair[0], pair[1]));
    merge(parts.filter(|part| holds(part.start + part.length() / 2)))
}

/// The periods in which the service with this role lacked a task. A replica added by scaling is
/// only expected after it has started once, because its first start may wait for the database.
pub(super) fn shortages(history: &History, role: Role) -> Vec<Span> {
    let lifetimes: Vec<Span> =
        with_role(history, role).map(|container| lifetime(history, container)).collect();
    let replicas = &history.web_replicas;
    let changes = replicas.iter().map(|(at, _)| Span::instant(*at));
    // The most tasks that have run so far, capped by the desired number.
    let mut expected_count = 0_usize;
    periods_where(history, lifetimes.iter().copied().chain(changes), |at| {
        let running = lifetimes.iter().filter(|span| span.contains(at)).count();
        let desired = match replicas.iter().rfind(|(since, _)| *since <= at) {
            Some((_, count)) if role == Role::Web => *count,
            _ => 1, // The other services have one replica.
        };
        expected_count = expected_count.max(running).min(desired);
        running < expected_count
    })
}

/// Joins periods that overlap. They must be sorted by their start.
pub(super) fn merge(spans: impl Iterator<Item = Span>) -> Vec<Span> {
    let mut merged: Vec<Span> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if last.overlaps(span) => last.end = last.end.max(span.end),
            _ => merged.push(span),
        }
    }
    merged
}
