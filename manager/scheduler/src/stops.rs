//! The one decision whether a task may stop on purpose. Updates, new secrets, drains, reboots, moves
//! and changes of roles and labels all ask [`Stops`]. An update and a stored drain wait for the end of
//! their objections. Other changes of a node, its departure and a move are refused instead, unless they
//! can wait for a migration.
//!
//! A task that is down itself may always stop. See [`State::set_of`] for sets and their members.

use std::collections::BTreeSet;
use std::time::Duration;

use store::State;
use types::change_plan::{Objection, ObjectionKind};
use types::dependency::DependencyCondition;
use types::node::{Availability, NodeState};
use types::{Service, Task, TaskId, TaskState, Timestamp};

/// A program that keeps crashing also runs for a moment, so after a crash, it is only up again
/// after this time.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

/// The decisions about stops in one state.
#[derive(Debug)]
pub struct Stops<'s> {
    state: &'s State,
    now: Timestamp,
    /// The tasks whose stop is decided, but not stored yet.
    decided: &'s BTreeSet<TaskId>,
}

impl<'s> Stops<'s> {
    #[must_use]
    pub fn new(state: &'s State, now: Timestamp) -> Self {
        static NONE: BTreeSet<TaskId> = BTreeSet::new();
        Self { state, now, decided: &NONE }
    }

    /// The decisions that follow the stop of these tasks.
    #[must_use]
    pub fn after(self, decided: &'s BTreeSet<TaskId>) -> Self {
        Self { decided, ..self }
    }

    /// The reasons why a task should keep running. Whether its service would have a node depends on
    /// the change, so the caller finds that out, and passes the sentence that says why it would not.
    #[must_use]
    pub fn objections(&self, task: &Task, no_node: Option<String>) -> Vec<Objection> {
        let Some(service) = self.state.service(task.service_id) else { return vec![] };
        let found = [
            (ObjectionKind::MemberDown, self.missing_member(service, task)),
            (ObjectionKind::Migration, running_migration(self.state, service, task)),
            (ObjectionKind::NoNode, no_node),
        ];
        let objection = |(kind, reason): (_, Option<String>)| {
            Some(Objection { kind, service: service.spec.name.clone(), reason: reason? })
        };
        found.into_iter().filter_map(objection).collect()
    }

    /// The objections of the sets that lose their majority if all these tasks stop. A set that stops
    /// as a whole has none, because no order of the stops would help it.
    #[must_use]
    pub fn lost_majorities(&self, stopped: &[&Task]) -> BTreeSet<Objection> {
        let objection = |task: &&Task| {
            let set = self.state.set_of(self.state.service(task.service_id)?);
            let size: u64 = set.iter().filter_map(|member| member.spec.mode.replicas()).sum();
            let tasks = set.iter().flat_map(|member| self.state.tasks_of_service(member.id));
            let (stopping, staying): (Vec<_>, Vec<_>) = tasks
                .filter(|member| self.is_up(member))
                .partition(|member| stopped.iter().any(|other| other.id == member.id));
            if stopping.len() < 2 || staying.is_empty() || 2 * staying.len() as u64 > size {
                return None;
            }
            let names = Vec::from_iter(stopping.iter().map(|member| member.name())).join(" and ");
            Some(Objection {
                kind: ObjectionKind::Majority,
                service: set[0].spec.name.clone(),
                reason: format!("{names} would stop together, and cost their set its majority"),
            })
        };
        stopped.iter().filter_map(objection).collect()
    }

    /// The next time at which a member of a service's set is up although no task changes.
    #[must_use]
    pub fn review_at(&self, service: &Service) -> Option<Timestamp> {
        let set = self.state.set_of(service);
        let tasks = set.iter().flat_map(|member| self.state.tasks_of_service(member.id));
        tasks.filter_map(|task| self.up_since(task)).filter(|since| *since > self.now).min()
    }

    fn missing_member(&self, service: &Service, task: &Task) -> Option<String> {
        let set = self.state.set_of(service);
        if !self.may_be_needed(task, &set) {
            return None;
        }
        let name = task.name();
        set.into_iter().find_map(|member| {
            if let Some(down) = self.first_down(member, task) {
                return Some(format!("{down} is down, and is in one set with {name}"));
            }
            // Slots of one service follow each other as its `update_config` says.
            let is_unproven = member.id != service.id && self.state.is_monitored(member);
            let other = &member.spec.name;
            is_unproven.then(|| format!("{other} has just started, and is in one set with {name}"))
        })
    }

    /// Whether a task may work for its set, even if the others cannot count on it. A few failed checks
    /// prove nothing, and a member can fail them for as long as it sends its data to one that starts.
    fn may_be_needed(&self, task: &Task, set: &[&Service]) -> bool {
        // A task that has failed its checks before the other one existed has a problem of its own.
        let may_be_cause = |other: &Task| {
            other.is_runnable()
                && other.status.state == TaskState::Starting
                && !other.status.is_unhealthy()
                && other.meta.created_at < task.status.applied_at
        };
        let mut others = set.iter().flat_map(|member| self.state.tasks_of_service(member.id));
        self.runs(task) && (!task.status.is_unhealthy() || others.any(|other| may_be_cause(other)))
    }

    /// The name of the first slot of a service that has no task which is up, except that of `own`.
    fn first_down(&self, service: &Service, own: &Task) -> Option<String> {
        let tasks = || self.state.tasks_of_service(service.id);
        let counted = tasks().filter(|task| task.id == own.id || self.is_up(task));
        let up = BTreeSet::from_iter(counted.map(|task| task.slot));
        if up.len() as u64 >= service.spec.mode.replicas()? {
            return None;
        }
        let down = tasks().find(|task| task.is_runnable() && !up.contains(&task.slot));
        Some(down.map_or_else(|| service.spec.name.clone(), |task| task.name()))
    }

    fn is_up(&self, task: &Task) -> bool {
        self.up_since(task).is_some_and(|since| since <= self.now)
    }

    fn up_since(&self, task: &Task) -> Option<Timestamp> {
        // The error of a running task says that its latest health check has failed.
        let works = self.runs(task)
            && task.is_healthy()
            && task.status.err.is_empty()
            && !is_on_drained_node(self.state, task);
        let wait = if task.quick_failures > 0 { RECOVERY_TIME } else { Duration::ZERO };
        works.then(|| task.status.applied_at.unless_ahead(self.now).plus(wait))
    }

    /// Whether a task runs and is meant to continue, whatever its health is.
    fn runs(&self, task: &Task) -> bool {
        let Some(node) = task.node_id.and_then(|id| self.state.node(id)) else { return false };
        // After an election, nodes are unknown until they connect, and their tasks keep running.
        matches!(node.status.state, NodeState::Ready | NodeState::Unknown)
            && !node.status.is_unreachable
            && task.status.state == TaskState::Running
            && task.is_runnable()
            && !self.decided.contains(&task.id)
            && !volumes::is_evicted(self.state, task)
    }
}

/// Says that a task is a migration at work, or serves one, as its database does.
fn running_migration(state: &State, service: &Service, task: &Task) -> Option<String> {
    if state.migrating_tasks(service).iter().any(|running| running.id == task.id) {
        return Some(format!("the migration {} is running", task.name()));
    }
    let name = &service.spec.name;
    let needs_task = |dependent: &Service| {
        dependent.spec.depends_on.iter().any(|dependency| {
            dependency.service.eq_ignore_ascii_case(name)
                && dependency.condition != DependencyCondition::Completed
        })
    };
    let dependents = state.dependents(name).filter(|dependent| needs_task(dependent));
    let migration = dependents.flat_map(|dependent| state.migrating_tasks(dependent)).next()?;
    (task.status.state == TaskState::Running).then(|| {
        format!("the migration {} is running, and needs {}", migration.name(), task.name())
    })
}

/// Whether a task keeps running on a drained node, or on the source of a move, until a migration ends.
#[must_use]
pub fn awaits_migration(state: &State, task: &Task) -> bool {
    let service = state.service(task.service_id);
    service.is_some_and(|service| running_migration(state, service, task).is_some())
}

fn is_on_drained_node(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    node.is_some_and(|node| node.spec.availability == Availability::Drain)
}

/// Whether a task runs on a node that would report its end.
#[must_use]
pub fn is_at_work(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    task.status.state == TaskState::Running
        && node.is_some_and(|node| {
            node.status.state == NodeState::Ready && !node.status.is_unreachable
        })
}

/// Whether a task that must stop keeps running for one that depends on it, also indirectly, and is
/// stopping too. They stop together if they leave one node, or if their stack stops.
#[must_use]
pub fn awaits_dependents(state: &State, task: &Task) -> bool {
    let stops_with_task = |dependent: &Service, other: &Task| {
        let is_leaving = !other.is_runnable()
            || is_on_drained_node(state, other)
            || volumes::is_evicted(state, other);
        dependent.is_stopped
            || dependent.is_turned_off
            || (is_leaving && other.node_id == task.node_id)
    };
    let mut names = Vec::from_iter(is_at_work(state, task).then_some(&task.service_name));
    let mut seen = BTreeSet::from([task.service_id]);
    while let Some(name) = names.pop() {
        for dependent in state.dependents(name).filter(|dependent| seen.insert(dependent.id)) {
            let mut tasks = state.tasks_of_service(dependent.id);
            if tasks.any(|other| is_at_work(state, other) && stops_with_task(dependent, other)) {
                return true;
            }
            names.push(&dependent.spec.name);
        }
    }
    false
}
