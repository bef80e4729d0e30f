//! Turns the copies of a return into moves: one for each snapshot, and one for each pair of a node
//! with volumes and a node with their entries.

use std::collections::{BTreeMap, BTreeSet};

use scheduler::RestoreRequest;
use store::State;
use types::backup::{Origin, Restore, RestoreKind, RestoredVolume, Subject};
use types::deployment::ReturnOrder;
use types::deployment::ReturnedVolume;
use types::node::NodeState;
use types::stack::STACK_LABEL;
use types::volume_move::{MovePhase, VolumeMove};
use types::volume_view::VolumeState;
use types::{NodeId, ServiceId};
use volumes::{Volumes, hostname};

use crate::stack::draft::Draft;
use crate::{ControlApi, Error};

/// The moves for all copies of `order`. The `draft` has the earlier specs.
pub(super) fn plan(draft: &Draft<'_>, order: &ReturnOrder) -> Result<Vec<VolumeMove>, Error> {
    let written = Volumes::new(&draft.state).written_by_stack(&order.stack);
    let mut of_entries: BTreeMap<_, Vec<ReturnedVolume>> = BTreeMap::new();
    let mut of_snapshots: BTreeMap<_, Vec<ReturnedVolume>> = BTreeMap::new();
    for copy in &order.copies {
        if copy.is_from_backup() {
            let key = (&copy.service, copy.slot, &copy.source);
            of_snapshots.entry(key).or_default().push(copy.clone());
            continue;
        }
        let holder = copy.holder(&order.copies, &written).ok_or_else(|| {
            Error::Precondition(format!(
                "several replicas have moved, so the place of a copy of {} is unknown: restore it \
                 with `swarmctl volume restore`",
                copy.name
            ))
        })?;
        of_entries.entry((holder, copy.node)).or_default().push(copy.clone());
    }
    let part = |copies| ReturnOrder { copies, ..order.clone() };
    let mut moves = vec![];
    for ((holder, _), copies) in of_entries {
        moves.push(from_trash(draft, holder, part(copies)));
    }
    for copies in of_snapshots.into_values() {
        moves.push(from_snapshot(draft, part(copies))?);
    }
    moves.iter().try_for_each(|moving| check(draft.api, &draft.before, &order.stack, moving))?;
    Ok(moves)
}

fn from_trash(draft: &Draft<'_>, holder: NodeId, order: ReturnOrder) -> VolumeMove {
    let names = order.copies.iter().map(|copy| copy.name.clone());
    let (paths, volumes): (BTreeSet<_>, BTreeSet<_>) =
        names.partition(|name| name.starts_with('/'));
    let restored = |name: &String| RestoredVolume { name: name.clone(), ..Default::default() };
    let restore = Restore {
        volumes: volumes.iter().map(restored).collect(),
        paths,
        stack_return: Some(order),
        ..Restore::default()
    };
    VolumeMove {
        id: draft.api.new_move_id(),
        volumes,
        from: holder,
        to: holder,
        phase: MovePhase::Copying,
        pending: [holder].into(),
        tasks: BTreeSet::new(),
        error: String::new(),
        changed_at: draft.now,
        restore: Some(restore),
    }
}

fn from_snapshot(draft: &Draft<'_>, order: ReturnOrder) -> Result<VolumeMove, Error> {
    let ReturnedVolume { service, slot, source, .. } = order.copies[0].clone();
    let failure =
        |problem: &str| Error::Precondition(format!("cannot restore {service}.{slot}: {problem}"));
    let key = service.strip_prefix(order.source.as_ref().unwrap_or(&order.stack));
    let mut services = draft.state.services_of_stack(&order.stack);
    let own = services.find(|own| own.spec.name.strip_prefix(&order.stack) == key);
    let names = order.copies.iter().map(|copy| (copy.name.clone(), copy.saved_name().clone()));
    let volumes = names.collect();
    let request = RestoreRequest {
        subject: Subject { service: own.map(|own| own.id), slot },
        snapshot: &source,
        origin: Some(&Origin { service: service.clone(), volumes }),
        to: None,
        kind: RestoreKind::Replace,
        repeats_migrations: false,
        paths: &[],
        replay: None,
    };
    let id = draft.api.new_move_id();
    let mut moving = scheduler::plan_restore(&draft.state, &request, id, draft.now)
        .map_err(|problem| failure(&problem))?;
    let own = moving.restore.as_mut().filter(|_| moving.id == id);
    let restore = own.ok_or_else(|| failure("another restore has not ended"))?;
    restore.volumes.iter_mut().for_each(|volume| volume.labels.extend(order.source_label()));
    restore.stack_return = Some(order);
    Ok(moving)
}

/// Fails if a node could not exchange the data after the stack has stopped.
fn check(api: &ControlApi, state: &State, stack: &str, moving: &VolumeMove) -> Result<(), Error> {
    let names = moving.volumes.iter().chain(moving.replaced_paths());
    let names = Vec::from_iter(names.map(String::as_str)).join(", ");
    let refuse = |obstacle: String| {
        let hostname = hostname(state, moving.from);
        Err(Error::Precondition(format!(
            "{names} on node {hostname} cannot return, because {obstacle}"
        )))
    };
    let source = state.node(moving.from).map(|node| node.id);
    for id in source.into_iter().chain([moving.to]).chain(moving.sender()) {
        if state.node(id).is_none_or(|node| node.status.state == NodeState::Down) {
            return refuse(format!("node {} is down", hostname(state, id)));
        }
    }
    let model = Volumes::new(state);
    let is_busy = |name: &String| {
        matches!(model.state(name, moving.from), VolumeState::Moving | VolumeState::Restoring)
    };
    if moving.volumes.iter().any(is_busy) {
        return refuse("a move or a restore has not ended: wait for that".to_owned());
    }
    let owners = moving.volumes.iter().flat_map(|name| model.services_of(name, moving.from));
    let owners: BTreeSet<ServiceId> = owners.map(|service| service.id).collect();
    let on_node = state.tasks_on_node(moving.from).map(|task| &**task);
    let of_volumes = on_node.filter(|task| owners.contains(&task.service_id));
    let outsider = of_volumes.chain(scheduler::path_users(state, moving)).find(|task| {
        let service = state.service(task.service_id);
        task.holds_resources()
            && service.is_some_and(|service| {
                service.spec.labels.get(STACK_LABEL).is_none_or(|own| own != stack)
            })
    });
    match outsider {
        Some(_) if api.deployer.is_some() => refuse(
            "a service outside of the stack uses it: an operator must stop that one".to_owned(),
        ),
        Some(task) => refuse(format!("service {} uses it: stop that one first", task.service_name)),
        None => Ok(()),
    }
}
