//! The data that a service has before a write, and no longer reaches after it.

use types::Service;
use types::container_spec::{Mount, MountKind};
use types::risk::Risk;
use types::risk::RiskKind::{LeftData, UnkeptData};
use types::volume::can_name;
use types::volume_view::VolumeState;

use super::survey::{Survey, admits, describe, holds_data, mounts, source_of, target_of};
use super::{abbreviated, risk, task_count};

/// A service is created again, as after `swarmctl stack rm`, but with a volume that does not exist.
pub(super) fn of_creation(after: &Survey<'_>, new: &Service) -> Vec<Risk> {
    let is_empty = |mount: &&Mount| {
        after.is_local_volume(new, mount) && after.reports_of(new, mount).is_empty()
    };
    let Some(empty) = mounts(new).iter().find(is_empty) else { return vec![] };
    let earlier = after.last_used_by(new).iter();
    let left = earlier
        .filter(|(node, volume)| after.volumes.services_of(&volume.name, node.id).is_empty());
    let risks = left.map(|(node, volume)| {
        let problem = format!(
            "service {} starts with the empty {}, but its earlier data is in volume {} on node {}",
            new.spec.name,
            describe(empty),
            volume.name,
            node.hostname()
        );
        let remedy = "if it needs the data, mount that volume before you prune volumes";
        risk(LeftData, new, &volume.name, problem, remedy)
    });
    risks.collect()
}

pub(super) fn of_update(before: &Survey<'_>, old: &Service, new: &Service) -> Vec<Risk> {
    let mut found = vec![];
    for mount in mounts(old).iter().filter(|mount| holds_data(mount)) {
        found.extend(
            if mounts(new).iter().any(|other| identity(new, other) == identity(old, mount)) {
                left_node(before, old, new, mount)
                    .or_else(|| left_replicas(before, old, new, mount))
            } else {
                left_mount(before, old, mount)
            },
        );
    }
    if before.replaces_tasks(old, new) || task_count(new) < task_count(old) {
        found.extend(deleted_files(before, old));
    }
    found
}

/// The risks of a service that a deployment or a rollback removes from its stack.
pub(super) fn of_removal(before: &Survey<'_>, after: &Survey<'_>, old: &Service) -> Vec<Risk> {
    let left =
        mounts(old).iter().filter(|mount| holds_data(mount) && !after.has_other_user(old, mount));
    let risks = left.filter_map(|mount| {
        let data = describe_data(before, old, mount)?;
        let problem = format!("service {} is removed, and leaves {data}", old.spec.name);
        let remedy = "if you need the data, deploy the service again before you prune volumes";
        Some(risk(LeftData, old, &mount.source, problem, remedy))
    });
    risks.chain(deleted_files(before, old)).collect()
}

/// Mounts with the same identity show a program the same files at the same path.
fn identity(service: &Service, mount: &Mount) -> (String, String, String, Option<String>) {
    let device = mount.volume.driver_config.options.get("device").cloned();
    let subpath = types::container_spec::plain_path(&mount.volume.subpath);
    (source_of(service, mount), target_of(mount), subpath, device)
}

fn left_mount(before: &Survey<'_>, old: &Service, mount: &Mount) -> Option<Risk> {
    let data = describe_data(before, old, mount)?;
    let problem =
        format!("service {} no longer has the data of {data} at {}", old.spec.name, mount.target);
    let remedy = "if it needs the data, return to the previous mount before you prune volumes";
    Some(risk(LeftData, old, &mount.source, problem, remedy))
}

/// New constraints drive a task away from its bind mount. With a volume, it would wait instead.
fn left_node(before: &Survey<'_>, old: &Service, new: &Service, mount: &Mount) -> Option<Risk> {
    if mount.kind != MountKind::Bind || old.spec.mode.replicas().is_none() {
        return None;
    }
    let tasks = before.placed_tasks(old);
    let mut nodes = tasks.iter().filter_map(|task| before.state.node(task.node_id?));
    let hostname = nodes.find(|node| admits(old, node) && !admits(new, node))?.hostname();
    let problem = format!(
        "service {} leaves node {hostname}, which has the data of {}",
        old.spec.name,
        describe(mount)
    );
    let remedy =
        "return to the previous constraints, or copy the files while the service is scaled to 0";
    Some(risk(LeftData, old, &mount.source, problem, remedy))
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

/// The volumes that end with the present tasks.
fn deleted_files(before: &Survey<'_>, old: &Service) -> Vec<Risk> {
    if before.placed_tasks(old).is_empty() {
        return vec![];
    }
    let risks = before.unkept_paths(old).into_iter().map(|path| {
        let problem = format!(
            "service {} loses its files in {path}, because that volume ends with its task",
            old.spec.name
        );
        let remedy = format!(
            "save them beforehand with `swarmctl cp`, and mount a named volume at exactly {path}, \
             or a tmpfs if they may be lost"
        );
        risk(UnkeptData, old, &path, problem, &remedy)
    });
    risks.collect()
}

/// Names the data of a mount, with its nodes if they are known. `None` if there is no data yet.
fn describe_data(before: &Survey<'_>, old: &Service, mount: &Mount) -> Option<String> {
    let copies = copies(before, old, mount);
    if !copies.is_empty() {
        return Some(abbreviated(&copies));
    }
    // Nodes report no bind mounts, and a service that is scaled to 0 has no tasks to tell.
    let mut tasks = before.state.tasks_of_service(old.id);
    let may_have_run = task_count(old) == 0
        || tasks.any(|task| {
            (task.holds_resources() || task.status.container_status.is_some())
                && task.spec.container.mounts.iter().any(|used| used.source == mount.source)
        });
    may_have_run.then(|| describe(mount))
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
