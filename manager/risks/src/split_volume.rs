//! Can the users of one name be on different nodes?

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use scheduler::Unfit;
use types::Service;
use types::risk::Risk;
use types::risk::RiskKind::SplitVolume;
use types::stack::volumes::Derived;
use types::volume::can_name;

use crate::row::{Row, mounts};
use crate::{Hazard, Table, Trigger, abbreviated, risk, second_writer, task_count};

/// The replicas of a service get different copies.
pub(crate) fn replicas<'s>(table: &Table<'s>, row: &Row<'s>) -> Option<Hazard> {
    if task_count(row.service) < 2 || !row.is_local_volume() {
        return None;
    }
    let hazard = |risk, lasts| Some(Hazard { trigger: Trigger::MoreReplicas, risk, lasts });
    if is_unnamed_with_state(table, row) {
        return hazard(empty_replicas(row), false);
    }
    // Other replicas share one copy. With one replica on each node, the user expects a copy for each.
    let task = &row.service.spec.task;
    let is_expected = task.placement.max_replicas == 1 && !has_state(table, row);
    if !volumes::asks_to_spread(task)
        || volumes::runs_on_one_node(&row.service.spec)
        || volumes::has_slot_in_name(row.mount)
        || is_expected
        || !row.can_spread()
        || second_writer::replicas(row).is_some()
    {
        return None;
    }
    let problem = format!(
        "replicas of service {} on different nodes each have their own {row}, which starts empty",
        row.name()
    );
    let remedy = "if they need the same files, do not spread them, or use an NFS volume";
    let is_shared = !table.others(row).is_empty();
    let nodes = BTreeSet::from_iter(table.nodes_of_tasks(row.service).iter().map(|node| node.id));
    hazard(row.risk(SplitVolume, problem, remedy), is_shared && nodes.len() > 1)
        .filter(|_| is_shared || row.is_written())
}

/// Each replica gets its own copy of a volume without a name. That suits the scratch files of
/// workers, but gives the clients of a database different data.
fn is_unnamed_with_state<'s>(table: &Table<'s>, row: &Row<'s>) -> bool {
    matches!(Derived::of(&row.mount.source), Some((_, Derived::Unnamed))) && has_state(table, row)
}

/// Whether a row probably has the files of a database.
fn has_state<'s>(table: &Table<'s>, row: &Row<'s>) -> bool {
    row.is_written()
        && (Path::new(&row.target).starts_with("/var/lib")
            || table.data_directories(row.service).values().any(|path| table.holds(row, path)))
}

/// The risk of a single database that gets replicas with their own volumes.
pub(crate) fn database_per_slot<'s>(table: &Table<'s>, row: &Row<'s>) -> Option<Risk> {
    (volumes::has_slot_in_name(row.mount) && table.has_database(row)).then(|| empty_replicas(row))
}

fn empty_replicas(row: &Row<'_>) -> Risk {
    let problem = format!(
        "each further replica of service {} has its own files at {}, without the data of {}",
        row.name(),
        row.target,
        row.to_string().replace(&row.mount.source, &row.source_in(1))
    );
    let remedy = "if all its clients need the same data, run one replica";
    risk(SplitVolume, row.service, &row.target, problem, remedy)
}

/// The volumes that these services share with others that cannot run on the same node. The key has
/// the name of the volume, and those of its services.
pub(crate) fn groups<'s>(
    table: &Table<'s>,
    services: impl Iterator<Item = &'s Service>,
) -> BTreeMap<(String, BTreeSet<String>), Risk> {
    let mut found = BTreeMap::new();
    for group in scheduler::unfit_groups(table.state, services) {
        let (reason, remedy) = match group.cause {
            Unfit::Split => (
                "their data is on different nodes",
                "to share it, scale them to 0 and keep one copy, on one node (see `swarmctl volume \
                 ls --all-nodes`); otherwise, use different names",
            ),
            Unfit::Constraints => (
                "their constraints allow no common node for the data",
                "allow them a common node, or use an NFS volume or different names",
            ),
            Unfit::Resources => (
                "no node has room for all their reservations and host ports",
                "lower the reservations, or use an NFS volume or different names",
            ),
        };
        for volume in &group.volumes {
            let members =
                group.services.iter().filter_map(|name| table.state.service_by_name(name));
            let users: BTreeMap<_, _> = members
                .filter(|member| table.may_name(member))
                .filter(|member| mounts(member).iter().any(|mount| can_name(&mount.source, volume)))
                .map(|member| (member.spec.name.clone(), member))
                .collect();
            let Some(first) = users.values().next() else { continue };
            let names = Vec::from_iter(users.keys().cloned());
            let problem = format!(
                "the services of volume {volume} ({}) cannot all see the same files, because {reason}",
                abbreviated(&names)
            );
            let key = (volume.clone(), BTreeSet::from_iter(names));
            found.insert(key, risk(SplitVolume, first, volume, problem, remedy));
        }
    }
    found
}
