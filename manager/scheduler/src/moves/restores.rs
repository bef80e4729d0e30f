//! Restores: moves whose target takes the data from a snapshot.
//!
//! The source, which has or had the valid copy, sends nothing. It can be down, removed, or the
//! target itself, and only learns of the move at the switch, after which it renames its copy.
//!
//! ```text
//! Copying    the target restores the volumes under other names, while tasks can run
//! Stopping   it has verified them, so the tasks are stopped
//! Switched   the tasks have ended, or their node is gone; the target renames the volumes
//! ```

use std::collections::BTreeSet;

use store::State;
use types::backup::{Origin, Replay, Restore, RestoreKind, RestoredVolume, Subject, overlap};
use types::node::{Availability, NodeState};
use types::stack::volumes::Derived;
use types::volume::restored_name;
use types::volume_move::{MovePhase, MoveStep, VolumeMove};
use types::{Node, NodeId, Service, TaskId, Timestamp};
use volumes::{Bond, Volumes, fixed_name, hostname, saved_mounts};

use super::applications::Application;
use super::migrations;
use super::nodes::{
    connected_node, new_move, report_of, step_of, tasks_with_volumes, working_target,
};
use super::paths::{self, Holder, Paths, node_of_neighbors, path_users};
use super::start::{Bundle, best_target, check_room};
use crate::backups::{is_ready, latest_task};

#[derive(Clone, Copy, Debug)]
pub struct RestoreRequest<'a> {
    pub subject: Subject,
    /// The start of a snapshot's ID; empty for the newest one.
    pub snapshot: &'a str,
    /// The contents of that snapshot. `None` expects all volumes of the slot.
    pub origin: Option<&'a Origin>,
    /// `None` for the node with the volumes, or else the one that `best_target` selects.
    pub to: Option<NodeId>,
    pub kind: RestoreKind,
    /// See [`Restore::repeats_migrations`].
    pub repeats_migrations: bool,
    /// The absolute paths that are restored too.
    pub paths: &'a [String],
    /// Without a time, it only applies if the data is lost. Otherwise, the user wants the past.
    pub replay: Option<Replay>,
}

/// Returns a new move with this ID, or the stored one that already does what is requested.
///
/// # Errors
/// Names the obstacle for the user.
pub fn plan_restore(
    state: &State,
    request: &RestoreRequest<'_>,
    id: u64,
    now: Timestamp,
) -> Result<VolumeMove, String> {
    let RestoreRequest { subject, snapshot, origin, to, kind, paths, .. } = *request;
    let service =
        subject.service.and_then(|id| state.service(id)).ok_or("the service was removed")?;
    let application = Application::new(state, service, kind);
    let mut paths = Paths::select(state, service, subject, (paths, kind))?;
    let mut volumes = volumes_of_slot(state, service, subject)?;
    application.omit_restored(&mut volumes);
    let first_mounted = volumes.first().map(|volume| volume.name.clone());
    let omitted = origin.map(|origin| select_saved(&mut volumes, origin, kind)).transpose()?;
    let holder = |name: &String| Volumes::new(state).holder(subject, name);
    let of_volumes = volumes.first().and_then(|volume| holder(&volume.name));
    let mut source =
        of_volumes.or_else(|| holder(first_mounted.as_ref()?)).or(paths.holder.map(Holder::node));
    // The backup of another service can have brought back either the volumes or the paths.
    match paths.holder.filter(|holder| Some(holder.node()) != source) {
        Some(Holder::Lost(node)) => {
            volumes.retain(|volume| !application.is_available(&volume.name));
            source = Some(node);
        }
        Some(Holder::Present(_)) if kind != RestoreKind::Copy => paths.names.clear(),
        Some(Holder::Present(_)) | None => {}
    }
    if volumes.is_empty() && paths.names.is_empty() {
        return Err(nothing_to_restore(first_mounted, origin));
    }
    let mut names: BTreeSet<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
    if kind == RestoreKind::Copy {
        names = names.iter().map(|name| restored_name(name, id)).collect();
    }
    if let Some(moving) = same_restore(state, request, source, &names, &paths.names)? {
        return Ok(moving.clone());
    }
    check_room(state)?;
    let required = application.required_node(&names, source, to)?;
    let is_lost = |id: &NodeId| state.node(*id).is_none_or(|node| !is_ready(node));
    let neighbors = source.filter(is_lost).and_then(|id| node_of_neighbors(state, service, id));
    let select = |requested| select_target(state, service, &names, source, requested);
    let target = select(required.or(neighbors)).or_else(|_| select(required))?;
    // In a failover, no lease has stopped the other services of these settings.
    if snapshot.is_empty() && kind != RestoreKind::Failover {
        let settings = application.lost_settings(subject, source, target).into_iter();
        volumes.extend(settings.filter(|volume| names.insert(volume.name.clone())));
    }
    check_not_separated(state, subject, &omitted.unwrap_or_default(), target)?;
    let service_name = service.spec.name.clone();
    let origin = origin.filter(|origin| is_renamed(origin, &service_name)).cloned();
    let is_wanted = |replay: &Replay| replay.time.is_set() || is_gone(state, source, first_mounted);
    let restore = Restore {
        subject,
        service_name,
        snapshot: snapshot.to_owned(),
        volumes,
        kind,
        origin,
        repeats_migrations: request.repeats_migrations,
        paths: paths.names,
        replay: request.replay.filter(is_wanted),
        ..Restore::default()
    };
    let from = source.filter(|_| kind != RestoreKind::Copy).unwrap_or(target);
    let moving = VolumeMove {
        pending: [target].into(),
        restore: Some(restore),
        ..new_move(id, names, from, target, now)
    };
    paths::check(state, &moving).map(|()| moving)
}

/// Whether the data of a slot is out of reach. `volume` is one of its volumes, and `source` their node.
fn is_gone(state: &State, source: Option<NodeId>, volume: Option<String>) -> bool {
    source.and_then(|id| state.node(id)).is_none_or(|node| {
        !is_ready(node)
            || volume.is_some_and(|name| !Volumes::new(state).copy(&name, node.id).has_local_data())
    })
}

/// The unfinished restore that does what is requested. Fails if another one has the same data.
fn same_restore<'s>(
    state: &'s State,
    request: &RestoreRequest<'_>,
    source: Option<NodeId>,
    volumes: &BTreeSet<String>,
    paths: &BTreeSet<String>,
) -> Result<Option<&'s VolumeMove>, String> {
    let RestoreRequest { subject, snapshot, to, kind, .. } = *request;
    // Other slots can have volumes with the same names on their own nodes.
    let unfinished = state.volume_moves().iter().find_map(|moving| {
        let concerns_source = [Some(moving.from), Some(moving.to)].contains(&source);
        let concerns_slot = moving.restore.as_ref().is_some_and(|other| other.subject == subject);
        let is_awaited = moving.phase != MovePhase::Canceled && moving.pending.contains(&moving.to);
        let volume = moving.volumes.intersection(volumes).next();
        let path = moving
            .replaced_paths()
            .find(|other| kind != RestoreKind::Copy && paths.iter().any(|own| overlap(own, other)));
        let shared = volume.map(|name| format!("volume {name}")).or(path.cloned())?;
        (is_awaited && (concerns_source || concerns_slot)).then_some((moving, shared))
    });
    let Some((moving, shared)) = unfinished else { return Ok(None) };
    let is_same = moving.restore.as_ref().is_some_and(|other| {
        other.snapshot == snapshot
            && other.subject.service == subject.service
            && other.paths == *paths
            && other.replay.unwrap_or_default().time == request.replay.unwrap_or_default().time
    });
    if is_same && to.is_none_or(|to| to == moving.to) {
        return Ok(Some(moving));
    }
    // The loss of the target after a switch must not prevent the next restore.
    if !moving.phase.is_decided() || state.node(moving.to).is_some_and(|node| is_ready(node)) {
        return Err(format!("a move or a restore of {shared} has not ended"));
    }
    Ok(None)
}

fn nothing_to_restore(mounted: Option<String>, origin: Option<&Origin>) -> String {
    match mounted.zip(origin) {
        Some((mounted, origin)) => format!(
            "it mounts {mounted}, but the snapshot has {}: add --rename-volume SAVED=MOUNTED",
            Vec::from_iter(origin.volumes.values().cloned()).join(", ")
        ),
        None => "it has no local named volume, and no absolute path is selected".to_owned(),
    }
}

/// Reduces the volumes of a slot to those in a snapshot, and returns the others that its task needs.
/// A copy also takes the named volumes that the service no longer mounts.
fn select_saved(
    volumes: &mut Vec<RestoredVolume>,
    origin: &Origin,
    kind: RestoreKind,
) -> Result<Vec<String>, String> {
    let mounted: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
    volumes.retain(|volume| origin.volumes.contains_key(&volume.name));
    for (name, saved) in origin.volumes.iter().filter(|(name, _)| !mounted.contains(name)) {
        let is_renamed = name != saved;
        if kind == RestoreKind::Copy && (is_renamed || Derived::of(name).is_none()) {
            volumes.push(RestoredVolume { name: name.clone(), ..RestoredVolume::default() });
        } else if is_renamed {
            return Err(format!("it has no volume {name}, but {}", mounted.join(", ")));
        }
    }
    let is_omitted =
        |name: &String| kind != RestoreKind::Copy && !origin.volumes.contains_key(name);
    Ok(mounted.into_iter().filter(is_omitted).collect())
}

/// Fails if a volume that is not restored would stay behind on a node that is ready.
fn check_not_separated(
    state: &State,
    subject: Subject,
    omitted: &[String],
    target: NodeId,
) -> Result<(), String> {
    for name in omitted {
        let holder = Volumes::new(state).holder(subject, name).and_then(|id| state.node(id));
        if let Some(node) =
            holder.filter(|node| node.id != target && node.status.state == NodeState::Ready)
        {
            return Err(format!(
                "the snapshot lacks volume {name}, which is on node {}: restore there, or use `swarmctl volume move` first",
                node.hostname()
            ));
        }
    }
    Ok(())
}

/// Whether a restore gives the service or a volume another name than it has in the snapshot.
fn is_renamed(origin: &Origin, service: &str) -> bool {
    origin.service != service || origin.volumes.iter().any(|(name, saved)| name != saved)
}

/// The volumes of a slot that keep their data when a restore replaces the others.
#[must_use]
pub fn unrestored_volumes(state: &State, moving: &VolumeMove) -> Vec<String> {
    let replacing = moving.restore.as_ref().filter(|restore| restore.kind != RestoreKind::Copy);
    let mounted = replacing.and_then(|restore| {
        volumes_of_slot(state, state.service(restore.subject.service?)?, restore.subject).ok()
    });
    let names = mounted.into_iter().flatten().map(|volume| volume.name);
    names.filter(|name| !moving.volumes.contains(name)).collect()
}

/// The volumes that the next task of a slot mounts.
fn volumes_of_slot(
    state: &State,
    service: &Service,
    subject: Subject,
) -> Result<Vec<RestoredVolume>, String> {
    let name = &service.spec.name;
    let task = latest_task(state, subject, |_| true);
    let mut volumes = vec![];
    for mount in saved_mounts(&service.spec.task) {
        let without_task = (!mount.source.contains("{{")).then(|| mount.source.clone());
        let volume =
            task.and_then(|task| fixed_name(mount, task)).or(without_task).ok_or_else(|| {
                format!("service {name} has no slot {}: scale it first", subject.slot)
            })?;
        volumes.push(RestoredVolume { name: volume, labels: mount.volume.labels.clone() });
    }
    volumes.sort_by(|left, right| left.name.cmp(&right.name));
    volumes.dedup_by(|left, right| left.name == right.name);
    Ok(volumes)
}

fn select_target(
    state: &State,
    service: &Service,
    names: &BTreeSet<String>,
    source: Option<NodeId>,
    requested: Option<NodeId>,
) -> Result<NodeId, String> {
    let is_usable = |node: &Node| {
        node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && types::constraint::all_match(&service.spec.task.placement.constraints, node)
    };
    let own_node = source.and_then(|id| state.node(id)).filter(|node| is_usable(node));
    match own_node {
        // The other requirements are not checked, because the slot's own task may be in their way.
        Some(node) if requested.is_none_or(|to| to == node.id) => Ok(node.id),
        Some(_) | None => {
            let target_for = |services: &[&Service]| {
                best_target(state, &Bundle::of_restore(services, names), requested)
            };
            // The services that share the volumes follow them, but must not prevent the restore.
            let group = Volumes::new(state).group_of(service, Bond::Volumes);
            let for_group = group.and_then(|group| target_for(&group.members).ok());
            for_group.map_or_else(|| target_for(&[service]), Ok)
        }
    }
}

/// Advances a restore that is not decided yet. An error cancels it.
pub(super) fn advance(
    state: &State,
    moving: &mut VolumeMove,
    restore: &Restore,
) -> Result<(), String> {
    let target = working_target(state, moving)?;
    let source = state.node(moving.from);
    let is_source_ready = source.is_some_and(|node| node.status.state == NodeState::Ready);
    match restore.kind {
        RestoreKind::Failover if is_source_ready => {
            return Err("the node with the data has returned".to_owned());
        }
        RestoreKind::Replace if source.is_some() => drop(connected_node(state, moving.from)?),
        _ => {}
    }
    if let Some(node) = node_of_other_copy(state, moving, restore) {
        let name = hostname(state, node);
        return Err(format!("the service has started with other data on node {name}: try again"));
    }
    if target.status.state != NodeState::Ready || step_of(target, moving.id) != MoveStep::Verified {
        return Ok(());
    }
    let report = report_of(target, moving.id).cloned().unwrap_or_default();
    let replay = restore.replay.map(|replay| Replay { reached: report.last_commit, ..replay });
    moving.restore = Some(Restore { replay, ..restore.clone() });
    if restore.kind == RestoreKind::Copy {
        moving.phase = MovePhase::Switched;
        return Ok(());
    }
    // The scheduler can have assigned another task to the source before it saw `Stopping`.
    let tasks = source.map(|node| tasks_with_volumes(state, node, &moving.volumes));
    moving
        .tasks
        .extend(tasks.unwrap_or_default().into_iter().chain(tasks_of_slot(state, restore.subject)));
    let users = path_users(state, moving);
    moving.tasks.extend(users.iter().map(|task| task.id));
    let is_path_in_use =
        users.iter().any(|task| task.node_id == Some(moving.to) && task.holds_resources());
    let mut tasks = moving.tasks.iter().filter_map(|task| state.task(*task));
    // An earlier restore can have left a task of the slot on a lost node, which never reports its end.
    let is_left_behind = |id: NodeId| {
        id != moving.from && state.node(id).is_none_or(|node| node.status.state != NodeState::Ready)
    };
    let have_ended =
        !tasks.any(|task| task.holds_resources() && !task.node_id.is_some_and(is_left_behind));
    let is_source_gone =
        source.is_none() || (!is_source_ready && restore.kind != RestoreKind::Replace);
    if moving.phase == MovePhase::Copying {
        moving.phase = MovePhase::Stopping;
    } else if !is_path_in_use && (is_source_gone || (is_source_ready && have_ended)) {
        moving.phase = MovePhase::Switched;
        moving.pending.extend(source.map(|node| node.id));
        let migrations =
            migrations::choose(state, restore, report.snapshot_time.max(report.last_commit));
        moving.restore = Some(Restore { migrations, replay, ..restore.clone() });
    }
    Ok(())
}

/// The node on which the slot has got another copy since the restore began, as after an import or
/// `node abandon`. The switch only replaces the copy of the source, so the slot would not follow it.
fn node_of_other_copy(state: &State, moving: &VolumeMove, restore: &Restore) -> Option<NodeId> {
    if restore.kind == RestoreKind::Copy {
        return None;
    }
    let service = state.service_by_name(&restore.service_name)?;
    let subject = Subject { service: Some(service.id), ..restore.subject };
    let task = latest_task(state, subject, |task| task.holds_resources())?;
    let model = Volumes::new(state);
    let holder = match restore.volumes.first() {
        Some(volume) => model.holder(subject, &volume.name),
        None => model.path_holder(subject, restore.paths.first()?),
    };
    task.node_id.filter(|node| *node != moving.from && Some(*node) == holder)
}

/// The tasks of a slot that were assigned to a node.
fn tasks_of_slot(state: &State, subject: Subject) -> impl Iterator<Item = TaskId> {
    let tasks =
        subject.service.into_iter().flat_map(move |id| state.tasks_in_slot(id, subject.slot));
    tasks.filter(|task| task.node_id.is_some()).map(|task| task.id)
}
