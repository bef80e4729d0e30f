//! A history without violations, and the changes that tests make to it. Times are seconds.

use super::Checker;
use crate::history::{
    AuditEntry, Call, Container, Fault, History, JobRun, LeaderSample, Operation, Outcome, Request,
    RequestKind, Role, Span, Time, Work,
};
use crate::schedule::{FaultKind, WorkKind};

/// The Unix time at which the history starts, which is half a minute before a full minute.
const EPOCH_SECONDS: u64 = 6030;

/// A history of 100 s on five nodes, led by node 0. Container `N` runs on node `N`: 0 and 1 are web
/// tasks, 2 is the worker, 3 the database and 4 a local container. The job is due at 30 and 90 s.
pub(crate) fn healthy() -> History {
    let mut history = History {
        epoch: secs(EPOCH_SECONDS),
        healed: secs(90),
        finished: secs(100),
        web_replicas: vec![(Time::ZERO, 2)],
        audit: [(0, vec![AuditEntry::Mark(1)])].into(),
        ..History::default()
    };
    history.schedule.nodes = 5;
    let roles = [Role::Web, Role::Web, Role::Worker, Role::Database, Role::Local];
    for (node, role) in roles.into_iter().enumerate() {
        start_container(&mut history, role, node, 0);
    }
    for second in 0..=100 {
        history.leaders.push(LeaderSample { at: secs(second), leader: Some(0) });
    }
    for second in [EPOCH_SECONDS + 30, EPOCH_SECONDS + 90] {
        history.job_runs.push(JobRun { id: second.to_string(), scheduled: secs(second) });
    }
    // A value, a mark and a row, each numbered 1, are written. Managers 0 and 1 list the mark.
    add_call(&mut history, Call::Write(1), 91, 92, Outcome::Done);
    add_call(&mut history, Call::Read(Some(1)), 93, 94, Outcome::Done);
    add_call(&mut history, Call::Mark(1), 95, 96, Outcome::Done);
    add_request(&mut history, RequestKind::Routed, 0, 96, Outcome::Done);
    add_request(&mut history, RequestKind::Page, 0, 97, Outcome::Done);
    add_request(&mut history, RequestKind::Write(1), 0, 98, Outcome::Done);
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

pub(crate) fn secs(seconds: u64) -> Time {
    Time::from_secs(seconds)
}

pub(crate) fn failed() -> Outcome {
    Outcome::Failed("refused".to_owned())
}

pub(super) fn unknown() -> Outcome {
    Outcome::Unknown("timeout".to_owned())
}

/// Adds a fault. A fault of a container hits the container that `healthy` has put on the node.
pub(crate) fn add_fault(
    history: &mut History,
    kind: FaultKind,
    node: usize,
    start: u64,
    end: u64,
) -> &mut Fault {
    let span = Span::new(secs(start), secs(end));
    let container = Some(node.to_string());
    history.faults.push(Fault { step: 0, kind, nodes: vec![node], span, container });
    history.faults.last_mut().unwrap()
}

pub(crate) fn add_work(
    history: &mut History,
    kind: WorkKind,
    node: usize,
    start: u64,
    end: u64,
) -> &mut Work {
    let span = Span::new(secs(start), secs(end));
    let outcome = Outcome::Done;
    history.work.push(Work { step: 0, kind, manager: 0, node: Some(node), span, outcome });
    history.work.last_mut().unwrap()
}

pub(super) fn add_call(history: &mut History, call: Call, start: u64, end: u64, outcome: Outcome) {
    let span = Span::new(secs(start), secs(end));
    history.operations.push(Operation { client: 0, manager: 0, call, span, outcome });
}

pub(super) fn add_request(
    history: &mut History,
    kind: RequestKind,
    node: usize,
    at: u64,
    outcome: Outcome,
) {
    history.requests.push(Request { node, kind, span: Span::instant(secs(at)), outcome });
}

pub(super) fn start_container(history: &mut History, role: Role, node: usize, at: u64) {
    let name = history.containers.len().to_string(); // Tests select a container by its index.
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

pub(super) fn stop_container(history: &mut History, container: usize, at: u64) {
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
