//! A history without violations, and the changes that tests make to it. Times are seconds.

use super::Checker;
use crate::history::{
    AuditEntry, Call, Container, Fault, History, JobRun, LeaderSample, Operation, Outcome, Request,
    RequestKind, Role, Span, Time, Work,
};
use crate::schedule::{FaultKind, WorkKind};

/// A history of 100 s on five nodes, led by node 0. Container `N` runs on node `N`: 0 and 1 are web
/// tasks, 2 is the worker, 3 the database and 4 a local container. The job is due at 30 and 90 s.
pub(crate) fn healthy() -> History {
    let mut history = History {
        epoch: secs(6030),
        healed: secs(90),
        finished: secs(100),
        web_replicas: vec![(Time::ZERO, 2)],
        audit: [(0, vec![AuditEntry::Mark(1)])].into(),
        ..History::default()
    };
    history.schedule.nodes = 5;
    let roles = [Role::Web, Role::Web, Role::Worker, Role::Database, Role::Local];
    for (node, role) in roles.into_iter().enumerate() {
        start(&mut history, role, node, 0);
    }
    for second in 0..=100 {
        history.leaders.push(LeaderSample { at: secs(second), leader: Some(0) });
    }
    // The job runs at each full minute of Unix time, and the history starts at 6030 s.
    for second in [6060, 6120] {
        history.job_runs.push(JobRun { id: second.to_string(), scheduled: secs(second) });
    }
    call(&mut history, Call::Write(1), 91, 92, Outcome::Done);
    call(&mut history, Call::Read(Some(1)), 93, 94, Outcome::Done);
    call(&mut history, Call::Mark(1), 95, 96, Outcome::Done);
    request(&mut history, RequestKind::Routed, 0, 96, Outcome::Done);
    request(&mut history, RequestKind::Page, 0, 97, Outcome::Done);
    request(&mut history, RequestKind::Write(1), 0, 98, Outcome::Done);
    history.end.marks = [(0, [1].into()), (1, [1].into())].into();
    history.end.rows = Some([1].into());
    history
}

/// Whether a checker accepts the healthy history after a change.
pub(super) fn accepts(checker: Checker, change: impl FnOnce(&mut History)) -> bool {
    let mut history = healthy();
    change(&mut history);
    checker(&history).is_empty()
}

pub(super) fn secs(seconds: u64) -> Time {
    Time::from_secs(seconds)
}

pub(super) fn failed() -> Outcome {
    Outcome::Failed("refused".to_owned())
}

pub(super) fn unknown() -> Outcome {
    Outcome::Unknown("timeout".to_owned())
}

/// Adds a fault. A fault of a container hits the container that `healthy` has put on the node.
pub(crate) fn fault(
    history: &mut History,
    kind: FaultKind,
    node: usize,
    start: u64,
    end: u64,
) -> &mut Fault {
    history.faults.push(Fault {
        step: 0,
        kind,
        nodes: vec![node],
        span: Span::new(secs(start), secs(end)),
        container: Some(node.to_string()),
    });
    history.faults.last_mut().unwrap()
}

pub(crate) fn work(
    history: &mut History,
    kind: WorkKind,
    node: usize,
    start: u64,
    end: u64,
) -> &mut Work {
    history.work.push(Work {
        step: 0,
        kind,
        manager: 0,
        node: Some(node),
        span: Span::new(secs(start), secs(end)),
        outcome: Outcome::Done,
    });
    history.work.last_mut().unwrap()
}

pub(super) fn call(history: &mut History, call: Call, start: u64, end: u64, outcome: Outcome) {
    history.operations.push(Operation {
        client: 0,
        manager: 0,
        call,
        span: Span::new(secs(start), secs(end)),
        outcome,
    });
}

pub(super) fn request(
    history: &mut History,
    kind: RequestKind,
    node: usize,
    at: u64,
    outcome: Outcome,
) {
    history.requests.push(Request { node, kind, span: Span::new(secs(at), secs(at)), outcome });
}

pub(super) fn start(history: &mut History, role: Role, node: usize, at: u64) {
    let name = history.containers.len().to_string();
    history.containers.push(Container {
        name,
        role,
        node,
        start: secs(at),
        terminated: None,
        end: None,
        has_exited: false,
        is_empty: false,
    });
}

pub(super) fn stop(history: &mut History, container: usize, at: u64) {
    history.containers[container].end = Some(secs(at));
}

pub(super) fn lose_leader(history: &mut History, start: u64, end: u64) {
    let span = Span::new(secs(start), secs(end));
    for sample in &mut history.leaders {
        if span.contains(sample.at) {
            sample.leader = None;
        }
    }
}
