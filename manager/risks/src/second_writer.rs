//! Can two writers have one source at once?

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use types::Service;
use types::backup::overlap as overlap_of;
use types::one_off::RUN_LABEL;
use types::risk::Risk;
use types::risk::RiskKind::SecondWriter;
use types::schedule::Overlap;
use types::update::UpdateOrder::StartFirst;
use types::volume::WRITERS_LABEL;

use crate::row::Row;
use crate::{Hazard, Origin, Table, Tables, Trigger, admits, task_count};

/// The programs that images of databases start by default. The managers know no command of an image.
const SERVERS: [&str; 6] =
    ["influxd", "mariadbd", "mongod", "mysqld", "redis-server", "valkey-server"];

pub(crate) fn hazards<'s>(table: &Table<'s>, row: &Row<'s>) -> Vec<Hazard> {
    // Shared storage is meant for several writers, but the files of PostgreSQL are not.
    let is_on_node = || row.is_bind() || row.is_local_volume();
    if !row.has_one_writer()
        || task_count(row.service) == 0
        || !(is_on_node() || table.has_database(row))
    {
        return vec![];
    }
    let mut found = vec![overlap(row), replicas(row)];
    if is_on_node() {
        found.extend([other_service(table, row), local_container(row)]);
    }
    found.into_iter().flatten().collect()
}

fn hazard(trigger: Trigger, row: &Row<'_>, writers: &str, remedy: &str) -> Hazard {
    let problem = format!("{writers} can write to {row} at the same time");
    let remedy = format!(
        "{remedy}; if several writers are safe, give service {} the label {WRITERS_LABEL}=many",
        row.name()
    );
    Hazard { trigger, risk: row.risk(SecondWriter, problem, &remedy), lasts: true }
}

/// A task starts while its predecessor runs.
fn overlap(row: &Row<'_>) -> Option<Hazard> {
    let spec = &row.service.spec;
    let name = &spec.name;
    if spec.mode.is_job() {
        let writers = format!("several runs of job {name}");
        let remedy = "set the overlap of its schedule to forbid";
        return (spec.schedule.as_ref()?.overlap == Overlap::Allow)
            .then(|| hazard(Trigger::None(Origin::OverlappingRuns), row, &writers, remedy));
    }
    let orders = match (spec.update_config.order, spec.rollback_config.order) {
        (StartFirst, StartFirst) => "update and rollback order",
        (StartFirst, _) => "update order",
        (_, StartFirst) => "rollback order",
        _ => return None,
    };
    // Update steps on a volume are refused with stop-first.
    let steps = if spec.update_steps().is_empty() { "" } else { ", and remove the update steps" };
    let writers = format!("with start-first, an old and a new task of service {name}");
    let remedy = format!("set the {orders} to stop-first{steps}");
    Some(hazard(Trigger::Replacement, row, &writers, &remedy))
}

/// Several tasks of a service mount one name.
pub(crate) fn replicas(row: &Row<'_>) -> Option<Hazard> {
    let spec = &row.service.spec;
    if task_count(row.service) < 2 || !row.has_one_writer() || volumes::has_slot_in_name(row.mount)
    {
        return None;
    }
    let has_own_nodes =
        spec.task.placement.max_replicas == 1 && (row.is_bind() || row.is_local_volume());
    let writers = format!("replicas of service {}", spec.name);
    let remedy = "run one replica, or mount it read-only, or use a volume for each, with \
                  {{.Task.Slot}} in its name";
    (!has_own_nodes).then(|| hazard(Trigger::MoreReplicas, row, &writers, remedy))
}

/// A service outside of the stack can write to the same files on the same node.
fn other_service<'s>(table: &Table<'s>, row: &Row<'s>) -> Option<Hazard> {
    let is_path = types::stack::home::path_on_node(row.mount).is_some();
    let mut others = table.others(row);
    if row.is_bind() {
        let nested = table.state.services().filter(|other| {
            other.id != row.service.id
                && other.spec.written_paths().any(|path| overlap_of(&path, &row.mount.source))
        });
        let rows = nested.flat_map(|other| table.rows(other));
        others.extend(rows.filter(|other| {
            other.is_bind()
                && !other.service.spec.task.is_one_off()
                && overlap_of(&other.mount.source, &row.mount.source)
        }));
    }
    let other = others.iter().find(|other| {
        let [ours, theirs] = [row.mount, other.mount].map(|mount| Path::new(&mount.volume.subpath));
        (row.stack.is_none() || other.stack != row.stack)
            && other.has_one_writer()
            && task_count(other.service) > 0
            && (ours.starts_with(theirs) || theirs.starts_with(ours))
            && !row.nodes().is_disjoint(other.nodes())
            // Different applications often share a directory of their machine, as for media.
            && (!is_path
                || (!row.is_bind() && other.mount.source == row.mount.source)
                || table.is_leftover(other.service)
                || other.service.spec.task.is_one_off()
                || runs_same_program(row.service, other.service)
                || are_databases(table, [row, other]))
    })?;
    let writers = if table.may_name(other.service) {
        format!("services {} and {}", row.name(), other.name())
    } else {
        format!("service {} and a service outside of its stack", row.name())
    };
    let remedy = if table.is_leftover(other.service) {
        "deploy with --prune, which removes the service that the files no longer have"
    } else if other.service.spec.task.is_one_off() {
        "wait until the command of `swarmctl service run` has ended"
    } else {
        "remove one of them, or give it another volume or a read-only mount"
    };
    Some(hazard(Trigger::None(Origin::OtherService), row, &writers, remedy))
}

fn local_container(row: &Row<'_>) -> Option<Hazard> {
    let past = row.past().iter().find(|past| {
        past.volume.is_some_and(|volume| volume.has_local_writer) && admits(row.service, past.node)
    })?;
    let hostname = past.node.hostname();
    let writers = format!("service {} and a local container on node {hostname}", row.name());
    let remedy = format!("remove the container, which `swarmctl ps --all --node {hostname}` lists");
    Some(hazard(Trigger::None(Origin::LocalContainer), row, &writers, &remedy))
}

/// The risks of a one-off job, which need not be in the table yet. Other programs than a server may
/// share the files, because that is the usual way to repair or copy them.
#[must_use]
pub fn of_command<'s>(table: &Table<'s>, job: &'s Service) -> Vec<Risk> {
    let is_writer = |other: &Rc<Row<'s>>| {
        let service = other.service;
        let is_meant_to_run = !service.spec.mode.is_job() && task_count(service) > 0;
        let mut tasks = table.state.tasks_of_service(service.id);
        other.has_one_writer() && (is_meant_to_run || tasks.any(|task| task.holds_resources()))
    };
    let rows = table.rows(job);
    let written = rows.iter().filter(|row| row.is_written() && starts_server(table, job));
    let risks = written.filter_map(|row| {
        let other = table.others(row).into_iter().find(is_writer)?;
        let name = if table.may_name(other.service) { other.name() } else { "NAME" };
        let problem = format!("the command starts a second server on {row} of service {name}");
        let remedy = format!("stop the first one with `swarmctl service scale {name}=0`");
        Some(Risk::new(SecondWriter, name, &row.mount.source, problem, &remedy))
    });
    crate::sorted(risks)
}

/// Whether a one-off job runs a known database, or the program of the service that it copies.
pub(crate) fn starts_server(table: &Table<'_>, job: &Service) -> bool {
    let own = &job.spec.task.container;
    let program = own.command.iter().chain(&own.args).next();
    let original = own.labels.get(RUN_LABEL).and_then(|name| table.state.service_by_name(name));
    table.starts_postgres(job)
        || program.is_some_and(|path| SERVERS.iter().any(|name| Path::new(path).ends_with(name)))
        || original.filter(|service| !service.spec.mode.is_job()).is_some_and(|service| {
            let other = &service.stable_spec().task.container;
            own.has_same_entrypoint(other) && own.words() == other.words()
        })
}

/// The services of a stack may share a volume. But one that joins an earlier writer, with the same
/// program on the same directory, is probably a copied block of a Compose file.
pub(crate) fn new_twins<'s>(
    tables: &Tables<'_, 's>,
    old: Option<&'s Service>,
    new: &'s Service,
) -> Vec<Risk> {
    let Tables { before, after } = *tables;
    let earlier = old.map(|old| before.rows(old)).unwrap_or_default();
    let rows = after.rows(new);
    let risks = rows.iter().filter_map(|row| {
        let twin = twin_of(before, after, row)?;
        let mut same = earlier.iter().filter(|old| old.mount.source == row.mount.source);
        let writers =
            format!("services {} and {}, which run the same program,", row.name(), twin.name());
        same.all(|old| twin_of(before, before, old).is_none()).then(|| {
            hazard(Trigger::None(Origin::Twin), row, &writers, "give each its own volume").risk
        })
    });
    risks.collect()
}

fn twin_of<'s>(before: &Table<'s>, after: &Table<'s>, row: &Row<'s>) -> Option<Rc<Row<'s>>> {
    let writes = |row: &Row<'_>| row.has_one_writer() && task_count(row.service) > 0;
    if !writes(row) || !(row.is_bind() || row.is_local_volume()) {
        return None;
    }
    let has_used = |name| row.past().iter().any(|past| past.users().contains(&name));
    let was_first = |other: &Row<'s>| match before.service(other.service.id) {
        Some(old) => before.rows(old).iter().any(|used| used.mount.source == other.mount.source),
        // The record of a removed stack does not show which services have written to its path.
        None if row.is_bind() => before.recorded_node(row).is_some() && other.name() < row.name(),
        // A removed stack returns, and the two services have not shared the volume in it.
        None => has_used(other.name()) && !has_used(row.name()),
    };
    after.siblings(row).into_iter().find(|other| {
        writes(other)
            && use_same_directory(after, [row, other])
            && (are_databases(after, [row, other])
                || (was_first(other) && runs_same_program(row.service, other.service)))
    })
}

/// Two servers of PostgreSQL never share their files, whatever their images and commands are.
fn are_databases<'s>(table: &Table<'s>, rows: [&Row<'s>; 2]) -> bool {
    rows.iter().all(|row| table.starts_postgres(row.service))
        && rows.iter().any(|row| table.has_database(row))
}

/// Whether two mounts of one source are alike, or settings such as `PGDATA` lead to one directory in it.
fn use_same_directory(table: &Table<'_>, rows: [&Row<'_>; 2]) -> bool {
    let layouts = rows.map(|row| table.layout(row));
    let [ours, theirs] = layouts.each_ref().map(|layout| {
        let paths =
            layout.image.iter().chain([&layout.spec]).flat_map(|paths| paths.settings.values());
        let inner = paths.filter_map(|path| Path::new(path).strip_prefix(&layout.target).ok());
        BTreeSet::from_iter(inner.map(|path| Path::new(&layout.subpath).join(path)))
    });
    let [one, other] = &layouts;
    (one.target == other.target && one.subpath == other.subpath)
        || !ours.is_disjoint(&theirs)
        || ours.contains(Path::new(&other.subpath))
        || theirs.contains(Path::new(&one.subpath))
}

fn runs_same_program(left: &Service, right: &Service) -> bool {
    let [one, other] = [left, right].map(|service| &service.spec.task.container);
    // The command of an image is unknown here. To add options to it, users repeat its one word.
    let adds_options =
        one.words().len() + other.words().len() == 1 && one.args.len() + other.args.len() > 1;
    one.has_same_entrypoint(other) && (one.words() == other.words() || adds_options)
}
