//! The data that a service has before a write, and no longer reaches after it.

use std::collections::BTreeSet;

use store::VolumeKey;
use types::container_spec::{Mount, MountKind, clean_path};
use types::node::NodeVolume;
use types::risk::Risk;
use types::risk::RiskKind::{LeftData, SplitVolume, UnkeptData};
use types::stack::STACK_LABEL;
use types::stack::volumes::FROM_IMAGE_LABEL;
use types::volume::can_name;
use types::volume_view::VolumeState;
use types::{Node, Service, ServiceId};

use super::survey::{
    Survey, admits, describe, holds_data, is_written_bind, mounts, per_task_mount, source_in,
    target_of,
};
use super::{abbreviated, paths, risk, shifts, task_count};

/// The risks of a service that is created again, as after `swarmctl stack rm`.
pub(super) fn of_creation(after: &Survey<'_>, new: &Service) -> Vec<Risk> {
    let mut found = left_volumes(after, new);
    for mount in
        mounts(new).iter().filter(|mount| holds_data(mount) && after.is_local_volume(new, mount))
    {
        found.extend(changed_copies(after, new, mount));
        found.extend(passed_over_copy(after, new, mount));
        found.extend(unreported_volume(after, new, mount));
        found.extend(excluded_volume(after, new, new, mount));
    }
    found
}

/// The slots of a service select their copies again after a scale to 0, and for an added mount.
pub(super) fn of_selection(after: &Survey<'_>, old: &Service, new: &Service) -> Vec<Risk> {
    let selected = mounts(new).iter().filter(|mount| {
        (task_count(old) == 0 || mounts(old).iter().all(|other| other.source != mount.source))
            && new.spec.mode.replicas() > Some(0)
            && holds_data(mount)
            && after.is_local_volume(new, mount)
    });
    let risks_of = |mount: &Mount| {
        passed_over_copy(after, new, mount).into_iter().chain(changed_copies(after, new, mount))
    };
    selected.flat_map(risks_of).collect()
}

/// The service has had fewer copies of a volume than it gets now, or more.
fn changed_copies(after: &Survey<'_>, new: &Service, mount: &Mount) -> Option<Risk> {
    let name = &new.spec.name;
    let mut earlier = after.last_used_by(new);
    earlier.retain(|(_, volume)| can_name(&mount.source, &volume.name));
    let copies: Vec<_> = earlier
        .iter()
        .map(|(node, volume)| format!("volume {} on node {}", volume.name, node.hostname()))
        .collect();
    let data = abbreviated(&copies);
    if new.spec.mode.is_global() {
        if let Some((node, _)) = earlier.iter().find(|(node, _)| !admits(new, node)) {
            return Some(left_on_node(new, mount, node));
        }
        // The tasks of a global service have the slot 0.
        let mut slots = earlier.iter().flat_map(|(_, volume)| &volume.slots);
        let was_replicated = slots.any(|slot| slot.service == *name && slot.slot > 0);
        let problem = format!(
            "service {name} becomes global, so its tasks on other nodes lack the data of {data}"
        );
        let remedy = "if all tasks need the same data, create it with one replica instead";
        return (was_replicated && after.can_spread(new))
            .then(|| risk(SplitVolume, new, &mount.source, problem, remedy));
    }
    let problem = format!("service {name} has written to more copies than it will use: {data}");
    let remedy =
        "find the spare ones with `swarmctl volume ls --all-nodes`, and export or remove them";
    (copies.len() as u64 > new.spec.mode.replicas()?.max(1))
        .then(|| risk(LeftData, new, &mount.source, problem, remedy))
}

/// A removed service has left one of several copies, and the new one may get another. Nothing shows
/// whether it is that service under a new name, or should join the users of the other copy.
fn passed_over_copy(after: &Survey<'_>, new: &Service, mount: &Mount) -> Vec<Risk> {
    let name = source_in(new, mount, 1);
    let mut copies = after.volumes.copies(&name);
    if copies.len() < 2 || new.spec.mode.is_global() {
        return vec![];
    }
    let mut views = after.volumes.views_of(new);
    let first = after.volumes.slots(new).first().copied().unwrap_or(1);
    views.retain(|view| view.owners.iter().any(|owner| owner.slots.contains(&first)));
    // Further replicas take the copies of the slots with their numbers.
    let further = 2..=task_count(new);
    copies.retain(|copy| {
        let users = copy.last_slots();
        users.iter().any(|last| {
            after.state.service_by_name(&last.service).is_none() && !further.contains(&last.slot)
        }) && views.iter().any(|view| view.name == name && view.node != Some(copy.node))
    });
    let risks = copies.into_iter().map(|copy| {
        let problem = format!(
            "a removed service has left its data in volume {name} on node {}, but service {} can \
             start on another copy",
            volumes::hostname(after.state, copy.node),
            new.spec.name
        );
        let remedy = "if it needs that data, export and remove the other copies first (see \
                      `swarmctl volume ls --all-nodes`)";
        risk(SplitVolume, new, &name, problem, remedy)
    });
    risks.collect()
}

/// Recovered managers take a volume for new, although a node that they have not heard from may have it.
fn unreported_volume(survey: &Survey<'_>, new: &Service, mount: &Mount) -> Option<Risk> {
    let silent = survey.volumes.silent_since_recovery().filter(|node| admits(new, node));
    let hostnames: Vec<_> = silent.map(|node| node.hostname()).collect();
    let is_at_risk = !hostnames.is_empty()
        && !new.spec.mode.is_global()
        && holds_data(mount)
        && survey.is_local_volume(new, mount)
        && survey.reports_of(new, mount).is_empty();
    is_at_risk.then(|| {
        let problem = format!(
            "service {} can start with an empty {}, because the recovered managers may not know \
             all volumes of {}",
            new.spec.name,
            describe(mount),
            abbreviated(&hostnames)
        );
        let remedy = "first start the nodes that are down, or remove those that are gone";
        risk(LeftData, new, &mount.source, problem, remedy)
    })
}

/// The constraints of `new` exclude the node with the volume of `user`, so that its task waits.
fn excluded_volume(
    survey: &Survey<'_>,
    user: &Service,
    new: &Service,
    mount: &Mount,
) -> Option<Risk> {
    let replicas = new.spec.mode.replicas();
    if replicas.is_none() || new.spec.task.placement.constraints.is_empty() {
        return None;
    }
    survey.volumes.views_of(user).into_iter().find_map(|view| {
        let node = survey.state.node(view.node?)?;
        if view.is_shared || !can_name(&mount.source, &view.name) || admits(new, node) {
            return None;
        }
        let problem = format!(
            "the constraints of service {} exclude node {}, which has its volume {}",
            new.spec.name,
            node.hostname(),
            view.name
        );
        let mut remedy =
            format!("allow that node, or run `swarmctl volume move {} --to NODE`", view.name);
        if survey.volumes.copies(&view.name).len() > 1 {
            remedy += "; if that node has another copy, first remove the one that you do not need";
        }
        Some(risk(LeftData, new, &mount.source, problem, &remedy))
    })
}

/// Whether a mount may lack earlier data: it is a new volume, or a path of the node.
fn may_be_empty(after: &Survey<'_>, new: &Service, mount: &Mount) -> bool {
    mount.kind == MountKind::Bind
        || (after.is_local_volume(new, mount) && after.reports_of(new, mount).is_empty())
}

/// The service does not mount a volume that it has used before.
fn left_volumes(after: &Survey<'_>, new: &Service) -> Vec<Risk> {
    let written =
        mounts(new).iter().filter(|mount| holds_data(mount) && may_be_empty(after, new, mount));
    let renamed = written.filter_map(|mount| after.namesakes(new, mount));
    let earlier = after.last_used_by(new).into_iter().chain(renamed.flatten());
    earlier.filter_map(|(node, volume)| left_volume(after, new, node, volume)).collect()
}

fn left_volume(
    after: &Survey<'_>,
    new: &Service,
    node: &Node,
    volume: &NodeVolume,
) -> Option<Risk> {
    let name = &volume.name;
    let owners = after.volumes.services_of(name, node.id);
    // Another owner, such as a backup job, does not give the service its own data back.
    let was_own = volume.slots.iter().any(|slot| slot.service == new.spec.name);
    let is_left = owners.is_empty() || (was_own && owners.iter().all(|owner| owner.id != new.id));
    is_left.then(|| {
        let problem = format!(
            "service {} starts without volume {name} on node {}, which may have its earlier data",
            new.spec.name,
            node.hostname()
        );
        let remedy = "if it needs the data, mount that volume before you prune volumes";
        risk(LeftData, new, name, problem, remedy)
    })
}

/// A removed stack returns with new names for both a service and its volume. `written` are the
/// services of one write, which all belong to the same stack.
pub(super) fn of_returning_stack(
    before: &Survey<'_>,
    after: &Survey<'_>,
    written: &BTreeSet<ServiceId>,
) -> Vec<Risk> {
    let is_new = |new: &Service, mount: &Mount| {
        let has_data = is_written_bind(mount) && before.recorded_node(new, &mount.source).is_some();
        holds_data(mount) && may_be_empty(after, new, mount) && !has_data
    };
    let found = written.iter().filter_map(|id| after.service(*id)).find_map(|new| {
        let stack = new.spec.labels.get(STACK_LABEL)?;
        let starts_empty = before.state.services_of_stack(stack).next().is_none()
            && mounts(new).iter().any(|mount| is_new(new, mount));
        starts_empty.then_some((new, stack))
    });
    let Some((new, stack)) = found else { return vec![] };
    let left = after.left_by_stack(stack).into_iter();
    let risks = left.filter_map(|(node, volume)| left_volume(after, new, node, volume));
    let sources =
        before.state.stack_by_name(stack).into_iter().flat_map(|record| record.sources.keys());
    risks.chain(sources.filter_map(|source| left_path(before, after, new, source))).collect()
}

/// No service writes any longer to a path that the removed stack of `new` had on a node.
fn left_path(before: &Survey<'_>, after: &Survey<'_>, new: &Service, source: &str) -> Option<Risk> {
    let node = before.recorded_node(new, source).filter(|_| source.starts_with('/'))?;
    let is_written = after.state.services_with_volume(&clean_path(source)).next().is_some();
    let noted = before.state.nodes_with_volume(VolumeKey::Path(clean_path(source))).next();
    (!is_written).then(|| paths::missed_path(new, source, noted.unwrap_or(node)))
}

pub(super) fn of_update(before: &Survey<'_>, old: &Service, new: &Service) -> Vec<Risk> {
    let mut found = vec![];
    let added = mounts(new)
        .iter()
        .filter(|mount| mounts(old).iter().all(|other| other.source != mount.source));
    found.extend(added.filter_map(|mount| unreported_volume(before, new, mount)));
    for mount in mounts(old).iter().filter(|mount| holds_data(mount)) {
        // A name with the slot in it can equal a fixed name in one slot, but not in two.
        let slots = before.volumes.slots(old);
        let outer = [slots.first(), slots.last()].map(|slot| slot.copied().unwrap_or(1));
        let is_same = |other: &&Mount| {
            outer.iter().all(|slot| identity(new, other, *slot) == identity(old, mount, *slot))
        };
        found.extend(if let Some(same) = mounts(new).iter().find(is_same) {
            left_node(before, old, new, mount)
                .or_else(|| left_replicas(before, old, new, mount))
                .or_else(|| shifts::of_mount(before, (old, mount), (new, same)))
        } else {
            left_mount(before, old, new, mount)
        });
    }
    found.extend(mounts(old).iter().filter_map(|mount| of_read_only(before, old, new, mount)));
    if before.replaces_tasks(old, new) || task_count(new) < task_count(old) {
        found.extend(deleted_files(before, old));
    }
    found
}

/// A read-only mount counts as no data of its service, so a step through one could hide a loss. This
/// names a database that loses its write access, and a read-only mount that a writable one replaces.
fn of_read_only(before: &Survey<'_>, old: &Service, new: &Service, mount: &Mount) -> Option<Risk> {
    let next = mounts(new).iter().find(|other| target_of(other) == target_of(mount))?;
    let is_same = identity(old, mount, 1) == identity(new, next, 1);
    if mount.read_only && !is_same && holds_data(next) {
        let can_have_data = holds_data(&Mount { read_only: false, ..mount.clone() });
        return left_mount(before, old, new, mount).filter(|_| can_have_data);
    }
    if !is_same || !next.read_only || !before.has_database(old, mount) {
        return None;
    }
    let data = describe_data(before, old, mount)?;
    let problem = format!("service {} can no longer write its database in {data}", old.spec.name);
    Some(risk(LeftData, old, &mount.source, problem, "keep the mount writable"))
}

/// The risks of a service that a deployment or a rollback removes from its stack.
pub(super) fn of_removal<'s>(
    before: &Survey<'s>,
    after: &Survey<'s>,
    old: &'s Service,
) -> Vec<Risk> {
    let left = mounts(old).iter().filter(|mount| {
        // A service outside of the stack does not continue its work. Nor does a writer with another
        // target, such as a backup job.
        let continues = |other: &Mount| holds_data(other) && target_of(other) == target_of(mount);
        holds_data(mount)
            && !after.siblings_on(old, mount).iter().any(|(_, other)| continues(other))
    });
    let risks = left.filter_map(|mount| {
        let data = describe_data(before, old, mount)?;
        let problem = format!("service {} is removed, and leaves {data}", old.spec.name);
        let remedy = "if you need the data, deploy the service again before you prune volumes";
        Some(risk(LeftData, old, &mount.source, problem, remedy))
    });
    risks.chain(deleted_files(before, old)).collect()
}

/// Mounts with the same identity show a program the same files at the same path.
fn identity(
    service: &Service,
    mount: &Mount,
    slot: u64,
) -> (String, String, String, Option<String>) {
    let device = mount.volume.driver_config.options.get("device").cloned();
    let subpath = types::container_spec::plain_path(&mount.volume.subpath);
    (source_in(service, mount, slot), target_of(mount), subpath, device)
}

fn left_mount(before: &Survey<'_>, old: &Service, new: &Service, mount: &Mount) -> Option<Risk> {
    let data = describe_data(before, old, mount)?;
    let problem =
        format!("service {} no longer has the data of {data} at {}", old.spec.name, mount.target);
    let has_other_target = mounts(new)
        .iter()
        .any(|other| other.source == mount.source && target_of(other) != target_of(mount));
    let remedy = if has_other_target {
        "check that the program keeps its data at the mount's new path"
    } else if mount.volume.labels.contains_key(FROM_IMAGE_LABEL) {
        "if it needs the data, return to the previous image and mounts before you prune volumes"
    } else {
        "if it needs the data, return to the previous mount before you prune volumes"
    };
    Some(risk(LeftData, old, &mount.source, problem, remedy))
}

/// New constraints drive a task away from its data, or let it wait for its volume.
fn left_node(before: &Survey<'_>, old: &Service, new: &Service, mount: &Mount) -> Option<Risk> {
    if old.spec.task.placement.constraints == new.spec.task.placement.constraints
        || old.spec.mode.is_job()
    {
        return None;
    }
    if mount.kind == MountKind::Volume && !old.spec.mode.is_global() {
        return excluded_volume(before, old, new, mount);
    }
    let tasks = before.placed_tasks(old);
    let placed = tasks.iter().filter_map(|task| before.state.node(task.node_id?));
    let mut nodes = Vec::from_iter(placed.map(|node| &**node));
    if before.is_local_volume(old, mount) {
        nodes.extend(before.reports_of(old, mount).into_iter().map(|(node, _)| node));
    } else if mount.kind == MountKind::Volume {
        return None;
    } else if nodes.is_empty() {
        nodes = paths::nodes_of(before, old, mount);
    }
    let left = nodes.into_iter().find(|node| admits(old, node) && !admits(new, node))?;
    Some(left_on_node(new, mount, left))
}

pub(super) fn left_on_node(service: &Service, mount: &Mount, node: &Node) -> Risk {
    let hostname = node.hostname();
    let problem = format!(
        "service {} leaves node {hostname}, which has the data of {}",
        service.spec.name,
        describe(mount)
    );
    let remedy = "if it needs the data, keep it on that node with a constraint, or copy the files while no task runs";
    risk(LeftData, service, &mount.source, problem, remedy)
}

/// Fewer replicas no longer use all copies of a volume.
fn left_replicas(before: &Survey<'_>, old: &Service, new: &Service, mount: &Mount) -> Option<Risk> {
    let from = old.spec.mode.replicas()?;
    let to = new.spec.mode.replicas()?;
    if to >= from || !before.is_local_volume(old, mount) {
        return None;
    }
    let copies = copies(before, old, mount);
    (copies.len() > 1).then(|| {
        let problem = format!(
            "the replicas of service {} have different data ({}), and scaling to {to} leaves that \
             of the removed ones behind",
            old.spec.name,
            abbreviated(&copies)
        );
        let remedy = format!(
            "if you need it, scale back to {from}, or save it with `swarmctl volume export`"
        );
        risk(LeftData, old, &mount.source, problem, &remedy)
    })
}

/// The files that end with the present tasks.
pub(super) fn deleted_files(before: &Survey<'_>, old: &Service) -> Vec<Risk> {
    if before.placed_tasks(old).is_empty() {
        return vec![];
    }
    let risks = before.unkept_paths(old).into_iter().map(|path| {
        if let Some(mount) = per_task_mount(old, &path) {
            let problem = format!(
                "service {} leaves its files in {path} behind, because each task has its own {}",
                old.spec.name,
                describe(mount)
            );
            let remedy = "export the old volume before you prune volumes, and use a fixed name";
            return risk(UnkeptData, old, &path, problem, remedy);
        }
        let problem = format!(
            "service {} loses its files in {path}, because that volume ends with its task",
            old.spec.name
        );
        let remedy = format!(
            "`swarmctl cp` can only save them while the old task exists; for future files, mount a \
             named volume at exactly {path}, or a tmpfs if they may be lost"
        );
        risk(UnkeptData, old, &path, problem, &remedy)
    });
    let stray = before.stray_settings(old).into_iter().map(|(name, path)| {
        let problem = format!(
            "service {} loses its files in {path}, because {name} names a path outside of all mounts",
            old.spec.name
        );
        let remedy = "`swarmctl cp` can only save them while the old task exists";
        risk(UnkeptData, old, &path, problem, remedy)
    });
    risks.chain(stray).collect()
}

/// Names the data of a mount, with its nodes if they are known. `None` if there is no data yet.
pub(super) fn describe_data(before: &Survey<'_>, old: &Service, mount: &Mount) -> Option<String> {
    let copies = copies(before, old, mount);
    if !copies.is_empty() {
        return Some(abbreviated(&copies));
    }
    // Nodes report no bind mounts, and a service that is scaled to 0 has no tasks to tell.
    let mut tasks = before.state.tasks_of_service(old.id);
    let may_exist = mount.source.contains("{{") || !before.is_local_volume(old, mount);
    let may_have_run = (task_count(old) == 0 && may_exist)
        || tasks.any(|task| {
            (task.holds_resources() || task.status.container_status.is_some())
                && task.spec.container.mounts.iter().any(|used| used.source == mount.source)
        });
    // While a slot waits for the user to select one of several copies, none is its own.
    let is_reported = !before.reports_of(old, mount).is_empty();
    (may_have_run || is_reported).then(|| describe(mount))
}

/// The copies that the slots of a service use for a mount, each as `volume NAME on node HOSTNAME`.
fn copies(before: &Survey<'_>, old: &Service, mount: &Mount) -> Vec<String> {
    let views = before.volumes.views_of(old).into_iter();
    let used =
        views.filter(|view| view.state != VolumeState::New && can_name(&mount.source, &view.name));
    let texts = used.map(|view| match view.hostname {
        Some(hostname) => format!("volume {} on node {hostname}", view.name),
        None => format!("volume {}", view.name),
    });
    texts.collect()
}
