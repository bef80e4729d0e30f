//! Does a written row lack a successor?
//!
//! A successor shows its program the same files: it has the same source and layout, and gets the same
//! copy. This module follows the rows of the earlier table. [`past`] does the same for the noted uses
//! that a new row continues, and [`copies`] checks which copy a row gets.

mod copies;
mod past;

use std::collections::BTreeSet;

use types::container_spec::plain_path;
use types::risk::RiskKind::LeftData;
use types::risk::{Risk, RiskKind};
use types::similar::is_typo;
use types::stack::STACK_LABEL;
use types::stack::volumes::FROM_IMAGE_LABEL;
use types::volume::can_name;
use types::volume_layout::Layout;
use types::volume_view::VolumeState;
use types::{Node, Service, ServiceId};
use volumes::Shift;

use crate::row::{Past, Row, has_data};
use crate::{Ending, Table, Tables, abbreviated, admits, task_count};

/// The data that a risk names.
#[derive(derive_more::Display)]
#[display("{}", abbreviated(copies))]
struct Data {
    /// Such as `volume db on node n1`, for each copy.
    copies: Vec<String>,
    /// The hostnames of the copies.
    nodes: Vec<String>,
}

impl Data {
    fn noted<'p, 's: 'p>(rows: impl IntoIterator<Item = &'p Past<'s>>) -> Self {
        let (copies, nodes) =
            rows.into_iter().map(|past| (past.to_string(), past.node.hostname())).unzip();
        Self { copies, nodes }
    }

    /// The copies that the slots of a row use. `None` if there is no data yet.
    fn used(table: &Table<'_>, row: &Row<'_>) -> Option<Self> {
        let source = &row.mount.source;
        let mut views = table.volumes.views_of(row.service);
        views.retain(|view| view.state != VolumeState::New && can_name(source, &view.name));
        if !views.is_empty() {
            let copies = views.iter().map(|view| match &view.hostname {
                Some(hostname) => format!("volume {} on node {hostname}", view.name),
                None => format!("volume {}", view.name),
            });
            let nodes = views.iter().filter_map(|view| view.hostname.clone()).collect();
            return Some(Self { copies: copies.collect(), nodes });
        }
        // Nodes report no bind mounts, and a service that is scaled to 0 has no tasks to tell.
        let may_exist = source.contains("{{") || !row.is_local_volume();
        let may_have_run = (task_count(row.service) == 0 && may_exist)
            || table.state.tasks_of_service(row.service.id).any(|task| {
                (task.holds_resources() || task.status.container_status.is_some())
                    && task.spec.container.mounts.iter().any(|used| used.source == *source)
            });
        // While a slot waits for the user to select one of several copies, none is its own.
        (may_have_run || !row.past().is_empty())
            .then(|| Self { copies: vec![row.to_string()], nodes: vec![] })
    }

    fn risk(self, kind: RiskKind, row: &Row<'_>, problem: String, remedy: &str) -> Risk {
        Risk { nodes: self.nodes, ..row.risk(kind, problem, remedy) }
    }
}

/// The data that a write of these services leaves behind.
pub(crate) fn of(tables: &Tables<'_, '_>, services: &BTreeSet<ServiceId>) -> Vec<Risk> {
    let Tables { before, after } = *tables;
    let written = Vec::from_iter(services.iter().filter_map(|id| after.service(*id)));
    let mut later = Vec::from_iter(written.iter().flat_map(|new| after.rows(new)));
    later.retain(|row| row.is_written());
    let adds_row = later.iter().any(|row| tables.is_added(row));
    let mut risks = past::without_successor(tables, &written);
    for old in services.iter().filter_map(|id| before.service(*id)) {
        let rows = before.rows(old);
        let lasting = rows.iter().filter(|row| row.outlives_task());
        risks.extend(lasting.filter_map(|row| match after.service(old.id) {
            Some(new) => of_update(tables, row, new),
            // Otherwise, no service starts without this data, and the next deployment gets it back.
            None if adds_row && row.is_written() => of_removal(tables, row),
            None => None,
        }));
    }
    for row in &later {
        let is_added = tables.is_added(row);
        if is_added {
            risks.extend(past::other_layouts(tables, row));
            risks.extend(copies::other_node(tables, row));
            risks.extend(past::in_trash(after, row));
            risks.extend(of_mistyped_stack(before, row));
        }
        // The slots of a service also select their copies again after a scale to 0.
        if is_added || before.service(row.service.id).is_some_and(|old| task_count(old) == 0) {
            risks.extend(copies::of_selection(after, row));
        }
    }
    risks
}

/// The first data of a stack is a new volume, which a stack with almost the same name already has.
fn of_mistyped_stack(before: &Table<'_>, row: &Row<'_>) -> Option<Risk> {
    let stack = row.service.spec.labels.get(STACK_LABEL)?;
    let source = row.source_in(1);
    let service_end = row.name().strip_prefix(stack)?;
    let volume_end = source.strip_prefix(stack)?;
    let is_first_data = row.is_local_volume()
        && row.past().is_empty()
        && !before.state.services_of_stack(stack).any(|service| has_data(service));
    let mut services = before.state.services().take_while(|_| is_first_data);
    let meant = services.find_map(|service| {
        let other = service.spec.name.strip_suffix(service_end)?;
        let is_namesake = |old: &Row<'_>| {
            old.target == row.target && old.source_in(1) == format!("{other}{volume_end}")
        };
        let is_meant = is_typo(stack, other)
            && before.may_name(service)
            && before.rows(service).iter().any(|old| is_namesake(old));
        is_meant.then_some(other)
    })?;
    let problem = format!(
        "service {} starts with an empty {row}, although stack {meant} has the same service with data",
        row.name()
    );
    Some(row.risk(
        LeftData,
        problem,
        &format!("if {stack} is a typing error, deploy {meant} instead"),
    ))
}

fn of_update<'s>(tables: &Tables<'_, 's>, row: &Row<'s>, new: &'s Service) -> Option<Risk> {
    let Tables { before, after } = *tables;
    let name = row.name();
    if new.spec.task.container.is_disposable(&row.target) {
        return None;
    }
    // A name with the slot in it can equal a fixed name in one slot, but not in two.
    let slots = before.volumes.slots(row.service);
    let outer = [slots.first(), slots.last()].map(|slot| slot.copied().unwrap_or(1));
    let files = |row: &Row<'_>| {
        let options = &row.mount.volume;
        let device = options.driver_config.options.get("device").cloned();
        (outer.map(|slot| row.source_in(slot)), plain_path(&options.subpath), device)
    };
    let later = after.rows(new);
    let next = later.iter().find(|other| other.target == row.target);
    let Some(heir) = next.filter(|next| files(next) == files(row)) else {
        // A step through a read-only mount must not hide that other data replaces it.
        let matters = row.is_written() || next.is_some_and(|next| next.is_written());
        let data = Data::used(before, row).filter(|_| matters)?;
        let problem =
            format!("service {name} no longer has the data of {data} at {}", row.mount.target);
        let is_moved =
            |other: &Row<'_>| other.mount.source == row.mount.source && other.target != row.target;
        let remedy = if later.iter().any(|other| is_moved(other)) {
            "check that the program keeps its data at the mount's new path"
        } else if row.mount.volume.labels.contains_key(FROM_IMAGE_LABEL) {
            "if it needs the data, return to the previous image and mounts"
        } else {
            "if it needs the data, return to the previous mount"
        };
        return Some(data.risk(LeftData, row, problem, remedy));
    };
    if !row.is_written() {
        return None;
    }
    if heir.mount.read_only && before.has_database(row) {
        let data = Data::used(before, row)?;
        let problem = format!("service {name} can no longer write its database in {data}");
        return Some(data.risk(LeftData, row, problem, "keep the mount writable"));
    }
    copies::of_constraints(before, row, heir)
        .or_else(|| copies::of_fewer_replicas(before, row, new))
        .or_else(|| other_layout(before, row, heir))
}

/// A deployment or a rollback removes the service of a row. A service outside of the stack does not
/// continue its work. Nor does a writer with another target, such as a backup job.
fn of_removal<'s>(tables: &Tables<'_, 's>, row: &Row<'s>) -> Option<Risk> {
    let mut heirs = tables.after.siblings(row);
    heirs.retain(|heir| heir.is_written() && heir.target == row.target);
    if !heirs.is_empty() {
        let mut renamed = heirs.iter().filter(|heir| tables.is_added(heir));
        return renamed.find_map(|heir| other_layout(tables.before, row, heir));
    }
    let data = Data::used(tables.before, row)?;
    let problem = format!("service {} is removed, and leaves {data}", row.name());
    let remedy = "if another service replaces it, give that one the same mount";
    Some(data.risk(LeftData, row, problem, remedy))
}

/// The successor has the files of a row, but its program may look for them at another path.
fn other_layout(before: &Table<'_>, row: &Row<'_>, heir: &Row<'_>) -> Option<Risk> {
    let shift = shift_of(before, &before.layout(row), heir)?;
    let risk = shifted(heir, Data::used(before, row)?, &shift);
    Some(Risk { subject: row.mount.source.clone(), ..risk })
}

fn shift_of(table: &Table<'_>, old: &Layout, row: &Row<'_>) -> Option<Shift> {
    let image = table.image_of(row.service);
    volumes::shift(old, &row.service.spec.task.container, row.mount, image.as_ref())
}

fn shifted(row: &Row<'_>, data: Data, shift: &Shift) -> Risk {
    if let Shift::MajorVersion { old, .. } = shift {
        let problem =
            format!("service {} cannot read the data of {data}, because {shift}", row.name());
        let remedy = format!(
            "keep an image of version {old}, or dump the database and load it into a new volume, as \
             in the guide to PostgreSQL"
        );
        return data.risk(RiskKind::OtherVersion, row, problem, &remedy);
    }
    let problem =
        format!("service {} may no longer find the data of {data}, because {shift}", row.name());
    let remedy = "if it needs these files, undo the change, or first move them to the new place";
    data.risk(LeftData, row, problem, remedy)
}

/// The data of a row whose task ends, if it stays on a node for which no task waits.
pub(crate) fn of_ending(row: &Row<'_>, ending: Ending<'_>) -> Option<Risk> {
    let is_path_of = |node| row.is_bind() && !volumes::has_shared(node, row.mount);
    let (node, is_left) = match ending {
        Ending::Plain => return None,
        Ending::Departure(node) => (node, is_path_of(node) && row.service.spec.mode.is_global()),
        Ending::Eviction(node) if admits(row.service, node) => return None,
        Ending::Eviction(node) => {
            (node, is_path_of(node) || (row.is_local_volume() && row.service.spec.mode.is_global()))
        }
    };
    (is_left && row.is_written()).then(|| left_on_node(row, node))
}

fn left_on_node(row: &Row<'_>, node: &Node) -> Risk {
    let hostname = node.hostname();
    let problem =
        format!("service {} leaves node {hostname}, which has the data of {row}", row.name());
    let remedy = "if it needs the data, keep it on that node with a constraint, or copy the files while no task runs";
    row.risk(LeftData, problem, remedy)
}
