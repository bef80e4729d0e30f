//! Checks that a row with the right source also gets the copy that has its data.

use store::VolumeKey;
use types::risk::Risk;
use types::risk::RiskKind::{LeftData, SplitVolume};
use types::volume::can_name;
use types::{Node, Service};

use super::past::used_by;
use super::{Data, left_on_node};
use crate::row::Row;
use crate::{Table, Tables, admits, task_count};

/// The risks of a row whose slots are about to select their copies.
pub(super) fn of_selection(after: &Table<'_>, row: &Row<'_>) -> Vec<Risk> {
    if task_count(row.service) == 0 || !row.is_local_volume() {
        return vec![];
    }
    let found = [other_count(after, row), excluded(after, row, row.service)];
    found.into_iter().flatten().chain(passed_over(after, row)).collect()
}

/// The service has had fewer copies of a volume than it gets now, or more.
fn other_count(after: &Table<'_>, row: &Row<'_>) -> Option<Risk> {
    let name = row.name();
    let mut earlier = used_by(after, VolumeKey::LastUser, name);
    earlier.retain(|past| can_name(&row.mount.source, past.source));
    let data = Data::noted(&earlier);
    if row.service.spec.mode.is_global() {
        if let Some(past) = earlier.iter().find(|past| !admits(row.service, past.node)) {
            return Some(left_on_node(row, past.node));
        }
        // The tasks of a global service have the slot 0.
        let mut slots =
            earlier.iter().filter_map(|past| past.volume).flat_map(|volume| &volume.slots);
        let was_replicated = slots.any(|slot| slot.service == name && slot.slot > 0);
        let problem = format!(
            "service {name} becomes global, so its tasks on other nodes lack the data of {data}"
        );
        let remedy = "if all tasks need the same data, create it with one replica instead";
        return (was_replicated && row.can_spread())
            .then(|| data.risk(SplitVolume, row, problem, remedy));
    }
    let problem = format!("service {name} has written to more copies than it will use: {data}");
    let remedy =
        "find the spare ones with `swarmctl volume ls --all-nodes`, and export or remove them";
    (earlier.len() as u64 > row.service.spec.mode.replicas()?)
        .then(|| data.risk(LeftData, row, problem, remedy))
}

/// A removed service has left one of several copies, and the new one may get another. Nothing shows
/// whether it is that service under a new name, or should join the users of the other copy.
fn passed_over(after: &Table<'_>, row: &Row<'_>) -> Vec<Risk> {
    let name = row.source_in(1);
    let mut copies = after.volumes.copies(&name);
    if copies.len() < 2 || row.service.spec.mode.is_global() {
        return vec![];
    }
    let mut views = after.volumes.views_of(row.service);
    let first = after.volumes.slots(row.service).first().copied().unwrap_or(1);
    views.retain(|view| view.owners.iter().any(|owner| owner.slots.contains(&first)));
    // Further replicas take the copies of the slots with their numbers.
    let further = 2..=task_count(row.service);
    copies.retain(|copy| {
        copy.last_slots().iter().any(|last| {
            after.state.service_by_name(&last.service).is_none() && !further.contains(&last.slot)
        }) && views.iter().any(|view| view.name == name && view.node != Some(copy.node))
    });
    let risks = copies.into_iter().map(|copy| {
        let hostname = volumes::hostname(after.state, copy.node);
        let problem = format!(
            "a removed service has left its data in volume {name} on node {hostname}, but service \
             {} can start on another copy",
            row.name()
        );
        let remedy = "if it needs that data, export and remove the other copies first (see \
                      `swarmctl volume ls --all-nodes`)";
        Risk {
            subject: name.clone(),
            nodes: vec![hostname],
            ..row.risk(SplitVolume, problem, remedy)
        }
    });
    risks.collect()
}

/// The constraints of `new` exclude the node with the volume of a row, so that its task waits.
fn excluded(table: &Table<'_>, row: &Row<'_>, new: &Service) -> Option<Risk> {
    if new.spec.mode.replicas().is_none() || new.spec.task.placement.constraints.is_empty() {
        return None;
    }
    table.volumes.views_of(row.service).into_iter().find_map(|view| {
        let node = table.state.node(view.node?)?;
        let volume = &view.name;
        if view.is_shared || !can_name(&row.mount.source, volume) || admits(new, node) {
            return None;
        }
        let problem = format!(
            "the constraints of service {} exclude node {}, which has its volume {volume}",
            row.name(),
            node.hostname()
        );
        let mut remedy =
            format!("allow that node, or run `swarmctl volume move {volume} --to NODE`");
        if table.volumes.copies(volume).len() > 1 {
            remedy += "; if that node has another copy, first remove the one that you do not need";
        }
        Some(row.risk(LeftData, problem, &remedy))
    })
}

/// The nodes with the data of a path. The notes are newer than the record of its stack.
fn nodes_of_path<'s>(before: &Table<'s>, row: &Row<'s>) -> Vec<&'s Node> {
    if row.past().is_empty() {
        return Vec::from_iter(before.recorded_node(row));
    }
    row.past().iter().map(|past| past.node).collect()
}

/// An added row has a path with earlier data, but its task may start on another node.
pub(super) fn other_node<'s>(tables: &Tables<'_, 's>, row: &Row<'s>) -> Option<Risk> {
    if !row.is_bind() {
        return None;
    }
    let nodes = nodes_of_path(tables.before, row);
    let selected = tables.after.recorded_node(row);
    let returns = nodes
        .iter()
        .any(|node| admits(row.service, node) && selected.is_none_or(|own| own.id == node.id));
    nodes
        .first()
        .filter(|node| !returns && !volumes::has_shared(node, row.mount))
        .map(|node| left_on_node(row, node))
}

/// New constraints drive a task away from its data, or let it wait for its volume.
pub(super) fn of_constraints<'s>(
    before: &Table<'s>,
    row: &Row<'s>,
    heir: &Row<'_>,
) -> Option<Risk> {
    let [old, new] = [row.service, heir.service];
    if old.spec.task.placement.constraints == new.spec.task.placement.constraints
        || old.spec.mode.is_job()
    {
        return None;
    }
    if !row.is_bind() && !old.spec.mode.is_global() {
        return excluded(before, row, new);
    }
    let mut nodes = before.nodes_of_tasks(old);
    if row.is_local_volume() {
        nodes.extend(row.past().iter().map(|past| past.node));
    } else if !row.is_bind() {
        return None;
    } else if nodes.is_empty() {
        nodes = nodes_of_path(before, row);
    }
    let left = nodes.into_iter().find(|node| {
        admits(old, node) && !admits(new, node) && !volumes::has_shared(node, row.mount)
    })?;
    Some(left_on_node(row, left))
}

/// Fewer replicas no longer use all copies of a volume.
pub(super) fn of_fewer_replicas(before: &Table<'_>, row: &Row<'_>, new: &Service) -> Option<Risk> {
    let from = row.service.spec.mode.replicas()?;
    let to = new.spec.mode.replicas().filter(|to| *to < from && row.is_local_volume())?;
    let data = Data::used(before, row).filter(|data| data.copies.len() > 1)?;
    let problem = format!(
        "the replicas of service {} have different data ({data}), and scaling to {to} leaves that of the \
         removed ones behind",
        row.name()
    );
    let remedy =
        format!("if you need it, scale back to {from}, or save it with `swarmctl volume export`");
    Some(data.risk(LeftData, row, problem, &remedy))
}
