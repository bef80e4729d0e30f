//! Finds the successors of the uses that the leader has noted, as after `swarmctl stack rm`.

use std::collections::BTreeSet;

use store::VolumeKey;
use types::Service;
use types::container_spec::clean_path;
use types::risk::Risk;
use types::risk::RiskKind::LeftData;
use types::stack::STACK_LABEL;
use types::volume::can_name;
use types::volume_layout::Layout;

use super::{Data, shift_of, shifted};
use crate::row::{Past, Row};
use crate::{Table, Tables, admits, risk};

/// The earlier data that the created ones among these services do not mount.
pub(super) fn without_successor<'s>(tables: &Tables<'_, 's>, written: &[&'s Service]) -> Vec<Risk> {
    let Tables { before, after } = *tables;
    let mut risks = vec![];
    // The services of one write belong to the same stack, which is only searched once.
    let mut stack = written.first().and_then(|new| new.spec.labels.get(STACK_LABEL));
    stack.take_if(|name| before.state.services_of_stack(name).next().is_some());
    for new in written.iter().copied().filter(|new| before.service(new.id).is_none()) {
        let name = &new.spec.name;
        let mut earlier = used_by(after, VolumeKey::LastUser, name);
        earlier.extend(used_by(after, VolumeKey::PathUser, name));
        for row in after.rows(new).iter().filter(|row| row.is_written()) {
            let is_new_volume = row.is_local_volume() && row.past().is_empty();
            if is_new_volume {
                earlier.extend(
                    Past::pruned(after.state).filter(|past| past.users().contains(&&**name)),
                );
                earlier.extend(namesakes(after, row).unwrap_or_default());
            }
            if is_new_volume || (row.is_bind() && before.recorded_node(row).is_none()) {
                earlier.extend(
                    stack.take().into_iter().flat_map(|name| of_stack(before, after, name)),
                );
            }
        }
        earlier.retain(|past| !is_mounted(after, new, past));
        // A global service has had the same path on many nodes.
        earlier.sort_by_key(|past| past.source);
        earlier.dedup_by(|next, first| next.volume.is_none() && next.source == first.source);
        risks.extend(earlier.iter().map(|past| {
            let problem =
                format!("service {name} starts without {past}, which may have its earlier data");
            let source = past.source;
            let remedy = if past.is_pruned() {
                format!(
                    "if it needs the data, run `swarmctl volume restore {source}`, and use the earlier names"
                )
            } else {
                "if it needs the data, use the earlier names, or mount it as an external volume".to_owned()
            };
            let risk = risk(LeftData, new, source, problem, &remedy);
            Risk { nodes: vec![past.node.hostname()], ..risk }
        }));
    }
    risks
}

/// An added row gets a new volume, although a prune has only moved the earlier one to the trash.
pub(super) fn in_trash(after: &Table<'_>, row: &Row<'_>) -> Option<Risk> {
    let (node, volume) = after.state.nodes().find_map(|node| {
        let mut pruned = node.description.as_ref()?.pruned_volumes.iter();
        let is_only_copy =
            |name: &&String| row.sources.contains(*name) && after.volumes.copies(name).is_empty();
        Some((node.hostname(), pruned.find(is_only_copy)?))
    })?;
    let problem = format!(
        "service {} starts with an empty volume {volume}, although a prune has moved its earlier \
         data to the trash of node {node}",
        row.name()
    );
    let remedy = format!("run `swarmctl volume restore {volume}` first");
    Some(Risk { nodes: vec![node], ..risk(LeftData, row.service, volume, problem, &remedy) })
}

/// The volumes or paths that a service with this name has used last.
pub(super) fn used_by<'s>(
    table: &Table<'s>,
    key: fn(String) -> VolumeKey,
    name: &str,
) -> Vec<Past<'s>> {
    let mut found = Past::find(table.state, key(name.to_owned()), |_| true);
    found.retain(|past| past.users().contains(&name));
    found
}

/// The volumes that a row has had in a removed stack with another name, such as `old_data` of
/// service `old_db` for `new_data` of `new_db`. Many applications have such names, so the path must be
/// the same, and the stack must have at least half of the old one's volumes. A deployer learns of none.
fn namesakes<'s>(table: &Table<'s>, row: &Row<'_>) -> Option<Vec<Past<'s>>> {
    let stack = row.stack.filter(|_| table.inputs.deployer.is_none())?;
    let source = row.source_in(1);
    let service_end = row.name().strip_prefix(stack)?;
    let volume_end = source.strip_prefix(stack)?;
    let mut found = Past::find(table.state, VolumeKey::endings(row.name(), &source), |_| true);
    found.extend(Past::pruned(table.state));
    found.retain(|past| {
        let other = past.source.strip_suffix(volume_end);
        other.is_some_and(|other| {
            past.users().contains(&format!("{other}{service_end}").as_str())
                && (past.layouts.is_empty()
                    || past.layouts.iter().any(|old| old.target == row.target))
                && resembles(table, stack, other)
        })
    });
    Some(found)
}

/// Whether a stack mounts at least half of the volumes of the removed stack `old`, under its own name.
fn resembles(table: &Table<'_>, stack: &str, old: &str) -> bool {
    let is_own = |name: &str| name.strip_prefix(old).is_some_and(|end| end.starts_with(['_', '.']));
    let listed = table.state.nodes().flat_map(|node| Past::volumes_on(node, is_own));
    let volumes = listed.chain(Past::pruned(table.state).filter(|past| is_own(past.source)));
    let ends: BTreeSet<&str> = volumes.map(|past| &past.source[old.len()..]).collect();
    let rows = table.state.services_of_stack(stack).flat_map(|service| table.rows(service));
    let names: BTreeSet<String> = rows.map(|row| row.source_in(1)).collect();
    2 * ends.iter().filter(|end| names.contains(&format!("{stack}{end}"))).count() >= ends.len()
}

/// The data of a removed stack, whose services and volumes can return with new names.
fn of_stack<'s>(before: &Table<'s>, after: &Table<'s>, stack: &str) -> Vec<Past<'s>> {
    let is_gone = |service: &&str| {
        let own_name = service.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_'));
        // `shop_x_db` can belong to the stack `shop_x`, which a deployer of `shop` must not see.
        own_name.is_some_and(|name| after.inputs.deployer.is_none() || !name.contains('_'))
            && after.state.service_by_name(service).is_none()
    };
    let nodes = after.state.nodes();
    let mut found = Vec::from_iter(nodes.flat_map(|node| Past::volumes_on(node, |_| true)));
    found.extend(Past::pruned(after.state));
    found.retain(|past| !past.users().is_empty() && past.users().iter().all(is_gone));
    let record = before.state.stack_by_name(stack).into_iter().flat_map(|record| &record.sources);
    let paths = record.filter(|(source, _)| source.starts_with('/')).filter_map(|(source, id)| {
        // The record only changes with a deployment, so it can name a node that the task has left.
        let noted = before.state.nodes_with_volume(VolumeKey::Path(clean_path(source))).next();
        let recorded = before.state.node((*id)?)?;
        Some(Past { node: noted.unwrap_or(recorded), source, volume: None, layouts: vec![] })
    });
    found.into_iter().chain(paths).collect()
}

/// Another service, such as a backup job, does not give a service its own data back.
fn is_mounted<'s>(after: &Table<'s>, new: &'s Service, past: &Past<'_>) -> bool {
    let was_own = past.users().contains(&new.spec.name.as_str());
    if past.is_pruned() {
        // If a service mounts its name, that is the risk of `in_trash`.
        after.state.services_with_volume(past.source).next().is_some()
    } else if past.volume.is_some() {
        let owners = after.volumes.services_of(past.source, past.node.id);
        owners.iter().any(|owner| !was_own || owner.id == new.id)
    } else if was_own {
        let rows = after.rows(new);
        rows.iter()
            .any(|row| volumes::has_node_in_name(row.mount) || row.sources.contains(past.source))
    } else {
        after.state.services_with_volume(&clean_path(past.source)).next().is_some()
    }
}

/// The copies of an added row whose files were written with another layout.
pub(super) fn other_layouts<'s>(tables: &Tables<'_, 's>, row: &Row<'s>) -> Vec<Risk> {
    let reached = row.past().iter().filter(|past| !row.is_bind() || admits(row.service, past.node));
    let risks = reached.filter_map(|past| {
        let left = left_layout(tables, row, past)?;
        // Of several mounts of the volume, the one at the earlier target explains most.
        let rows = tables.after.rows(row.service);
        let same = rows
            .iter()
            .find(|other| other.mount.source == row.mount.source && other.target == left.target);
        let shift = shift_of(tables.after, left, same.map_or(row, AsRef::as_ref))?;
        Some(Risk { subject: past.source.to_owned(), ..shifted(row, Data::noted([past]), &shift) })
    });
    risks.take(if row.is_bind() { 1 } else { usize::MAX }).collect()
}

/// A service must repeat the layouts of its own name. Without any, it may be a removed service under
/// a new name, unless another service continues the work of that one.
fn left_layout<'s>(tables: &Tables<'_, 's>, row: &Row<'s>, past: &Past<'s>) -> Option<&'s Layout> {
    let Tables { before, after } = *tables;
    let continues = |service: &'s Service, layout: &Layout| {
        after.rows(service).iter().any(|other| {
            (can_name(&other.mount.source, past.source) || other.sources.contains(past.source))
                && shift_of(after, layout, other).is_none()
        })
    };
    let (own, others): (Vec<&Layout>, Vec<&Layout>) =
        past.layouts.iter().copied().partition(|layout| layout.service == row.name());
    let is_successor = own.is_empty()
        && row.has_one_writer()
        && !row.service.spec.mode.is_job()
        && !others.iter().any(|layout| continues(row.service, layout));
    if !is_successor {
        return own.into_iter().find(|layout| !continues(row.service, layout));
    }
    let users = after.volumes.possible_owners(past.source);
    others.into_iter().find(|layout| {
        [before, after].iter().all(|table| table.state.service_by_name(&layout.service).is_none())
            && !users.iter().any(|user| continues(user, layout))
    })
}
