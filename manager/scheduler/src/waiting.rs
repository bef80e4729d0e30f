//! Explains for which node a task with volumes waits, and what a user can do.

use store::State;
use types::Task;
use types::backup::BackupRecord;
use types::cluster::abandon_command;
use types::node::{Availability, NodeState};
use types::stack::STACK_LABEL;
use volumes::{Obstacle, Placement, Volumes};

use crate::filter::{RejectionCounts, Requirements};
use crate::load::PlannedNode;

pub(crate) fn explain(
    state: &State,
    model: &Volumes<'_>,
    task: &Task,
    placement: &Placement,
    requirements: &Requirements<'_>,
    candidates: &[PlannedNode<'_>],
) -> String {
    let reason = obstacle(model, placement, requirements, candidates);
    if matches!(placement.obstacle, Some(Obstacle::Restoring { .. })) {
        return reason;
    }
    if let Some(advice) = activation_advice(state, placement) {
        return reason + &advice;
    }
    if has_working_set(state, task) {
        let mut holders = placement.nodes.iter().filter_map(|id| state.node(*id));
        let Some(down) = holders.find(|node| node.status.state == NodeState::Down) else {
            return reason;
        };
        let name = down.hostname();
        return format!("{reason}; if node {name} is lost, run `swarmctl node rm {name}`");
    }
    let record = state.backup_record(task.backup_subject());
    let has_data = |record: &&BackupRecord| {
        !record.result.volumes.is_empty()
            || (record.has_snapshot() && !record.result.paths.is_empty())
    };
    let Some(record) = record.filter(has_data) else {
        return reason + &removal_advice(state, model, task, placement).unwrap_or_default();
    };
    if !may_be_lost(state, model, record, placement) {
        return reason;
    }
    let replicas = state.service(task.service_id).and_then(|service| service.spec.mode.replicas());
    let slot = if replicas == Some(1) { String::new() } else { format!(" --slot {}", task.slot) };
    let service = &task.service_name;
    format!("{reason}; if the data is lost, run `swarmctl service restore {service}{slot}`")
}

/// Whether a task is a member of a set whose majority runs, and has newer data than any backup.
fn has_working_set(state: &State, task: &Task) -> bool {
    let Some(service) = state.service(task.service_id) else { return false };
    let set = state.set_of(service);
    let size: u64 = set.iter().filter_map(|member| member.spec.mode.replicas()).sum();
    let tasks = set.iter().flat_map(|member| state.tasks_of_service(member.id));
    2 * tasks.filter(|other| other.is_runnable() && other.is_healthy()).count() as u64 > size
}

/// The reason alone, without advice for lost data.
pub(crate) fn obstacle(
    model: &Volumes<'_>,
    placement: &Placement,
    requirements: &Requirements<'_>,
    candidates: &[PlannedNode<'_>],
) -> String {
    match &placement.obstacle {
        Some(obstacle) => obstacle.to_string(),
        None => describe_nodes(model, placement, requirements, candidates),
    }
}

/// The way on if the data is on a node that works, but is drained or paused.
fn activation_advice(state: &State, placement: &Placement) -> Option<String> {
    let volume = placement.volumes.first().filter(|_| placement.obstacle.is_none())?;
    let mut holders = placement.nodes.iter().filter_map(|id| state.node(*id));
    let node = holders.find(|node| {
        node.status.state == NodeState::Ready && node.spec.availability != Availability::Active
    })?;
    Some(format!(
        "; to start it, run `swarmctl node update --availability active {}` or `swarmctl volume \
         move {volume} --to NODE`",
        node.hostname()
    ))
}

/// Whether a saved volume is missing, or its node is gone. Otherwise a restore would discard the
/// writes since the snapshot for nothing.
fn may_be_lost(
    state: &State,
    model: &Volumes<'_>,
    record: &BackupRecord,
    placement: &Placement,
) -> bool {
    let is_missing = matches!(
        placement.obstacle,
        Some(
            Obstacle::Missing { .. }
                | Obstacle::OnlyBackup { .. }
                | Obstacle::Unreported { .. }
                | Obstacle::LeftSinceBackup { .. }
        )
    );
    let is_gone = |id| {
        let node = state.node(id);
        node.is_none_or(|node| matches!(node.status.state, NodeState::Down | NodeState::Unknown))
    };
    let saved = record.result.volumes.iter();
    let paths = record.result.paths.iter();
    is_missing
        || paths.filter_map(|saved| model.path_holder(record.subject, &saved.path)).any(is_gone)
        || !placement.lost.is_empty()
        || saved.filter_map(|name| model.holder(record.subject, name)).any(is_gone)
}

/// After the loss of an application's node, this is the way on for its volumes without a backup.
fn removal_advice(
    state: &State,
    model: &Volumes<'_>,
    task: &Task,
    placement: &Placement,
) -> Option<String> {
    task.spec.compose.as_ref()?;
    let copies = placement.volumes.iter().flat_map(|name| model.copies(name));
    let mut nodes = copies.filter_map(|copy| state.node(copy.node));
    let name = nodes.find(|node| node.status.state == NodeState::Down)?.hostname();
    // The backup of another service can have the volumes that this task lacks.
    let stack_of = |id| state.service(id)?.spec.labels.get(STACK_LABEL);
    let stack = stack_of(task.service_id);
    let mut records = state.backups().into_iter().flat_map(|backups| &backups.records);
    let has_backup = records.any(|record| {
        record.has_snapshot() && record.subject.service.is_some_and(|id| stack_of(id) == stack)
    });
    let restore = if has_backup { "`swarmctl service restore --lost`, and then " } else { "" };
    Some(format!("; if node {name} is lost, run {restore}`swarmctl node rm {name}`"))
}

fn describe_nodes(
    model: &Volumes<'_>,
    placement: &Placement,
    requirements: &Requirements<'_>,
    candidates: &[PlannedNode<'_>],
) -> String {
    // A task mounts the volume of single files once for each of them.
    let mut names = placement.volumes.clone();
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    let volumes = match names.as_slice() {
        [only] => format!("volume {only}"),
        several => format!("volumes {}", several.join(", ")),
    };
    let with_volumes =
        candidates.iter().filter(|planned| placement.nodes.contains(&planned.node.id));
    let mut reasons: Vec<_> =
        with_volumes.map(|node| describe_holder(*node, requirements)).collect();
    // The advice is long, so it only names one removed node at a time.
    if let Some(first) = placement.lost.first() {
        let on_same_node = placement.lost.iter().filter(|lost| lost.node == first.node);
        let names: Vec<_> = on_same_node.map(|lost| lost.name.as_str()).collect();
        let command = abandon_command(first.node, &names);
        let name = &first.hostname;
        let has_rejoined = candidates.iter().any(|planned| {
            planned.node.hostname() == *name
                && names.iter().all(|volume| model.copy(volume, planned.node.id).has_local_data())
        });
        let start = if has_rejoined {
            "on the copy of the new node with that name"
        } else {
            "without its data"
        };
        reasons.push(format!("{name}, which was removed: to start {start}, run `{command}`"));
    }
    match reasons.as_slice() {
        [] => format!(
            "no node has all of the {volumes}: find them with `swarmctl volume ls --all-nodes`, and \
             bring them together with `swarmctl volume move VOLUME --to NODE`"
        ),
        reasons => format!("waiting for {volumes} on node {}", reasons.join("; or node ")),
    }
}

/// Names a node that has the volumes of a task, and why it cannot take the task.
fn describe_holder(planned: PlannedNode<'_>, requirements: &Requirements<'_>) -> String {
    let name = planned.node.hostname();
    match (planned.node.status.state, planned.node.spec.availability) {
        (NodeState::Ready, Availability::Active) => {
            format!("{name}: {}", RejectionCounts::of(requirements, [planned]).explain())
        }
        (NodeState::Ready, availability) => format!("{name}, whose availability is {availability}"),
        (state, _) => format!("{name}, which is {state}"),
    }
}
