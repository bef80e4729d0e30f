//! The risks for data: valid changes that can separate a program from its files, or corrupt them.
//!
//! A [`Table`] says for one state who writes which source, on which node, and at which path. It also
//! has the earlier uses that the leader has noted. Each kind of risk is one question to it:
//!
//! ```text
//! second_writer   Can two writers have one source at once?
//! left_data       Does a written row lack a successor?
//! unkept_data     Does a declared path end with its task?
//! split_volume    Can the users of one name be on different nodes?
//! ```
//!
//! [`introduced`] compares the tables before and after a write. So it does not matter which request
//! has caused the write, and a plan has the same risks as its command.
//!
//! A *hazard* is a risk that one table shows by itself. A write reports the hazards that it adds, and
//! those that it sets off. For example, setting start-first on a database is a risk. Adding a label
//! afterward is none. A new image is one again, because it replaces the task. Meanwhile, [`lasting`]
//! shows the hazard to `swarmctl doctor`.

mod left_data;
mod row;
mod second_writer;
mod split_volume;
mod table;
mod unkept_data;

use std::collections::{BTreeMap, BTreeSet};

use types::risk::{Risk, RiskKind};
use types::service::ServiceMode::{Global, GlobalJob, Replicated, ReplicatedJob};
use types::{Node, Service, ServiceId};

use row::Row;
pub use row::has_data;
pub use second_writer::of_command;
pub use table::{Inputs, Table};

/// The tables before and after a write.
struct Tables<'t, 's> {
    before: &'t Table<'s>,
    after: &'t Table<'s>,
}

impl Tables<'_, '_> {
    /// Whether the service of a later row could not write to its source before.
    fn is_added(&self, row: &Row<'_>) -> bool {
        let earlier = self.before.service(row.service.id).map_or(&[][..], row::mounts);
        earlier.iter().all(|old| old.read_only || old.source != row.mount.source)
    }
}

struct Hazard {
    trigger: Trigger,
    risk: Risk,
    /// Whether it is also a finding. It is none if a correct setup could never get rid of it.
    lasts: bool,
}

/// The update that sets off a known hazard. With the subject, it identifies the hazard in both tables.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trigger {
    Replacement,
    MoreReplicas,
    SecondReplica,
    /// The harm needs no further update.
    None(Origin),
}

/// The cause of a hazard that no update sets off, and which is therefore only reported once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// The runs of a job can overlap.
    OverlappingRuns,
    /// Another service writes to the same source.
    OtherService,
    /// A local container writes to the same volume.
    LocalContainer,
    /// Two volumes lead to the same data.
    Twin,
    /// An existing volume has other driver options than its mount declares.
    OtherOptions,
}

/// Why tasks end although their services get no new spec.
#[derive(Clone, Copy, Debug)]
pub enum Ending<'n> {
    /// The tasks have no successors, or those find the same mounts.
    Plain,
    /// This node is drained, or no longer satisfies the constraints. It has its new spec.
    Eviction(&'n Node),
    /// This node is removed, or the tasks follow their volumes to another one.
    Departure(&'n Node),
}

/// The risks of a write that creates, updates or removes these services.
#[must_use]
pub fn introduced<'s>(
    before: &Table<'s>,
    after: &Table<'s>,
    services: &BTreeSet<ServiceId>,
) -> Vec<Risk> {
    let tables = Tables { before, after };
    let mut risks = left_data::of(&tables, services);
    for id in services {
        let [old, new] = [before, after].map(|table| table.service(*id));
        if let Some(old) = old
            && new.is_none_or(|new| {
                before.replaces_tasks(old, new) || task_count(new) < task_count(old)
            })
        {
            let matters =
                |risk: &Risk| new.is_none_or(|new| unkept_data::may_have_data(new, &risk.subject));
            risks.extend(unkept_data::deleted(before, old).into_iter().filter(matters));
        }
        let Some(new) = new else { continue };
        risks.extend(new_hazards(&tables, old, new));
        risks.extend(second_writer::new_twins(&tables, old, new));
        risks.extend(old.into_iter().flat_map(|old| of_scaling(after, old, new)));
    }
    let [known, split] = [before, after].map(|table| {
        split_volume::groups(table, services.iter().filter_map(|id| table.service(*id)))
    });
    let added = split.into_iter().filter(|(key, _)| !known.contains_key(key));
    sorted(risks.into_iter().chain(added.map(|(_, risk)| risk)))
}

/// The risks of a write that ends the tasks of these services, as a drain does.
#[must_use]
pub fn of_ending(
    table: &Table<'_>,
    services: &BTreeSet<ServiceId>,
    ending: Ending<'_>,
) -> Vec<Risk> {
    let mut risks = vec![];
    for service in services.iter().filter_map(|id| table.service(*id)) {
        risks.extend(unkept_data::deleted(table, service));
        let rows = table.rows(service);
        risks.extend(rows.iter().filter_map(|row| left_data::of_ending(row, ending)));
    }
    sorted(risks)
}

/// The hazards of all services that deserve a finding.
#[must_use]
pub fn lasting(table: &Table<'_>) -> Vec<Risk> {
    let services = || {
        let all = table.state.services().map(AsRef::<Service>::as_ref);
        all.filter(|service| task_count(service) > 0 && !service.spec.task.is_one_off())
    };
    let hazards = services().flat_map(|service| hazards(table, service));
    let risks = hazards.filter(|hazard| hazard.lasts).map(|hazard| hazard.risk);
    sorted(risks.chain(split_volume::groups(table, services()).into_values()))
}

fn hazards<'s>(table: &Table<'s>, service: &'s Service) -> Vec<Hazard> {
    let mut found = unkept_data::hazards(table, service);
    for row in table.rows(service).iter().filter(|row| row.outlives_task()) {
        found.extend(second_writer::hazards(table, row));
        found.extend(split_volume::replicas(table, row));
    }
    found
}

/// The hazards that a write adds or sets off.
fn new_hazards<'s>(
    tables: &Tables<'_, 's>,
    old: Option<&'s Service>,
    new: &'s Service,
) -> Vec<Risk> {
    let mut found = hazards(tables.after, new);
    if let Some(old) = old {
        let key = |hazard: &Hazard| (hazard.trigger, hazard.risk.subject.clone());
        let known: BTreeSet<_> = hazards(tables.before, old).iter().map(key).collect();
        let [from, to] = [old, new].map(task_count);
        let replaces = tables.before.replaces_tasks(old, new);
        found.retain(|hazard| {
            let is_set_off = match hazard.trigger {
                Trigger::Replacement => replaces,
                Trigger::MoreReplicas => to > from,
                Trigger::SecondReplica => from == 1 && to > 1,
                Trigger::None(_) => false,
            };
            !known.contains(&key(hazard)) || (is_set_off && to > 0)
        });
    }
    found.into_iter().map(|hazard| hazard.risk).collect()
}

/// The risks of added replicas that the later table does not show by itself.
fn of_scaling<'s>(after: &Table<'s>, old: &Service, new: &'s Service) -> Vec<Risk> {
    let [from, to] = [old, new].map(task_count);
    let mut risks = vec![];
    // A service that has had several replicas from its start is probably made for that.
    if from == 1 && to > 1 {
        let rows = after.rows(new);
        risks.extend(rows.iter().filter_map(|row| split_volume::database_per_slot(after, row)));
    }
    // If an unfinished update pauses or is rolled back, new replicas get the working spec.
    let working = new.fallback().filter(|_| to > from && !old.spec.needs_other_tasks(&new.spec));
    for mount in working.into_iter().flat_map(|spec| &spec.task.container.mounts) {
        let row = after.row(new, mount);
        if row.is_local_volume() {
            let found = [second_writer::replicas(&row), split_volume::replicas(after, &row)];
            risks.extend(found.into_iter().flatten().map(|hazard| hazard.risk));
        }
    }
    risks
}

/// Sorts risks by service, and drops the repetitions that come from several mounts of one volume.
#[must_use]
pub fn sorted(risks: impl IntoIterator<Item = Risk>) -> Vec<Risk> {
    let by_text =
        risks.into_iter().map(|risk| ((risk.service.clone(), risk.problem.clone()), risk));
    BTreeMap::from_iter(by_text).into_values().collect()
}

/// The number of tasks that can run at once; for a global service, on one node.
fn task_count(service: &Service) -> u64 {
    match service.spec.mode {
        Replicated { replicas } => replicas,
        ReplicatedJob { max_concurrent, total_completions } => {
            max_concurrent.min(total_completions)
        }
        Global {} | GlobalJob {} => 1,
    }
}

/// Whether the constraints of a service allow a node.
#[must_use]
pub fn admits(service: &Service, node: &Node) -> bool {
    service.spec.task.placement.constraints.iter().all(|constraint| constraint.matches(node))
}

/// Joins the first few texts, and counts the others.
#[must_use]
pub fn abbreviated(texts: &[String]) -> String {
    const SHOWN_MAX: usize = 5;
    match texts.split_at_checked(SHOWN_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        Some(_) | None => texts.join(", "),
    }
}

#[must_use]
pub fn risk(
    kind: RiskKind,
    service: &Service,
    subject: &str,
    problem: String,
    remedy: &str,
) -> Risk {
    Risk::new(kind, &service.spec.name, subject, problem, remedy)
}
