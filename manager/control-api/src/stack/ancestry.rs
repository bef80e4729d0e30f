//! Finds the release in the history of a stack to which a rollback without a number returns.
//!
//! A *release* is a deployment, together with the following ones that have only changed protections
//! or maintenance. If deployment 2 is a bad version, and 3 closes the site, going back leads to 1.

use store::{Earlier, Kind, ObjectId, State};
use types::change_plan::{FieldChange, ObjectEffect, ObjectPlan};
use types::deployment::{Deployment, Outcome, Stage};
use types::route::{Route, differ_only_in_protections};
use types::stack::Stack;

use super::target::RollbackGoal;
use crate::migration;
use crate::plan::fields::ROUTE_FIELD;
use crate::service::stack_services;

/// The target for the goals without a number.
pub(super) fn select<'s>(
    state: &'s State,
    stack: &Stack,
    present: &Deployment,
    goal: RollbackGoal,
) -> Option<&'s Earlier> {
    let entries = state.history(ObjectId::Stack(stack.id));
    let services = || stack_services(state, &stack.name);
    let awaits_migration = services().any(|service| migration::is_awaited(state, service));
    let has_skipped_migration = services().any(|service| service.stage() == Stage::Skipped);
    // A rollback runs no migration. That of a release may never have run if the release was
    // replaced before it had a result, or if a rollback has left it behind without a success.
    let may_lack_migration = |entry: &Earlier| {
        let was_replaced =
            entry.outcome == Outcome::Unfinished && entry.deployment.restores.is_none();
        let was_left =
            entry.outcome != Outcome::Succeeded && entry.deployment.origin() > present.origin();
        (awaits_migration && was_replaced) || (has_skipped_migration && was_left)
    };
    let search = |is_present: &dyn Fn(&Deployment) -> bool| {
        let qualifies =
            |entry: &Earlier| !is_present(&entry.deployment) && !may_lack_migration(entry);
        if goal == RollbackGoal::Earlier {
            latest_ancestor(entries, present, qualifies)
        } else {
            latest_that_worked(entries, present, qualifies)
        }
    };
    let release = |deployment: &Deployment| release_of(state, entries, present, deployment);
    let present_release = release(present);
    search(&|other| release(other) == present_release).or_else(|| {
        // Without another release, a rollback can still close what the last deployment has opened.
        present.restores.is_none().then(|| search(&|other| other.origin() == present.origin()))?
    })
}

/// The number of the deployment with which the release of `deployment` has begun.
fn release_of(
    state: &State,
    entries: &[Earlier],
    present: &Deployment,
    deployment: &Deployment,
) -> u64 {
    let mut number = deployment.origin();
    for known in entries.iter().map(|entry| &entry.deployment).chain([present]).rev() {
        if known.number == number {
            number = match known.restores {
                Some(origin) => origin,
                None if only_changes_protections(state, known) => number.saturating_sub(1),
                None => break,
            };
        }
    }
    number
}

/// Whether a deployment has changed nothing but passwords, lists of addresses and maintenance.
fn only_changes_protections(state: &State, deployment: &Deployment) -> bool {
    let changes = store::decode_changes(deployment);
    let is_of = |kind: Kind, object: &ObjectPlan| object.kind == kind.to_string();
    let mut has_changed_protection = false;
    let mut routes = Vec::from_iter(state.routes().map(|(route, _)| route.clone()));
    for service in changes.objects.iter().filter(|object| is_of(Kind::Service, object)) {
        // An update without changed fields only repeats a paused update or a migration.
        if service.effect != ObjectEffect::Update {
            return false;
        }
        for change in &service.fields {
            let Some([old, new]) = changed_routes(change) else { return false };
            if !differ_only_in_protections(&old, &new) {
                return false;
            }
            has_changed_protection = true;
            routes.extend(old.into_iter().chain(new));
        }
    }
    for object in changes.objects.iter().filter(|object| !is_of(Kind::Service, object)) {
        let name = Some(object.name.to_lowercase());
        if !is_of(Kind::Secret, object) || routes.iter().all(|route| route.auth != name) {
            return false;
        }
        has_changed_protection = true;
    }
    // A list with a warning is incomplete.
    has_changed_protection && changes.warnings.is_empty()
}

/// The routes before and after a change; `None` if it concerns another field.
fn changed_routes(change: &FieldChange) -> Option<[Vec<Route>; 2]> {
    let parse = |label: &Option<String>| types::route::list(label.as_deref()?).ok();
    (change.field == ROUTE_FIELD).then(|| Some([parse(&change.old)?, parse(&change.new)?]))?
}

/// The latest deployment that qualifies and has succeeded before the present settings, or else the
/// latest without a result. Deployments that a rollback has left behind do not count.
fn latest_ancestor<'a>(
    entries: &'a [Earlier],
    present: &Deployment,
    qualifies: impl Fn(&Earlier) -> bool,
) -> Option<&'a Earlier> {
    let mut limit = present.origin();
    let mut unproven = None;
    for entry in entries.iter().rev() {
        // The history can have lost the deployment `limit`, and still have a rollback to it.
        if entry.deployment.number > limit && entry.deployment.origin() != limit {
            continue;
        }
        limit = entry.deployment.origin();
        match entry.outcome {
            _ if !qualifies(entry) => {}
            Outcome::Succeeded => return Some(entry),
            Outcome::Unfinished => unproven = unproven.or(Some(entry)),
            Outcome::Failed => {}
        }
    }
    unproven
}

/// The latest deployment that qualifies and has succeeded. If there is none, the result is the
/// latest of these substitutes:
///
/// - The predecessor, if the user has just rolled it back. A second rollback thus undoes the first.
/// - One without a result, unless the present deployment has already returned to a time before it.
///   The predecessor always counts.
fn latest_that_worked<'a>(
    entries: &'a [Earlier],
    present: &Deployment,
    qualifies: impl Fn(&Earlier) -> bool,
) -> Option<&'a Earlier> {
    let others = || entries.iter().filter(|earlier| qualifies(earlier));
    let is_substitute = |earlier: &&Earlier| {
        let is_predecessor = earlier.deployment.number + 1 == present.number;
        let was_just_rolled_back = is_predecessor && present.rejects && present.restores.is_some();
        let precedes_present = is_predecessor || earlier.deployment.number < present.origin();
        was_just_rolled_back || (earlier.outcome == Outcome::Unfinished && precedes_present)
    };
    let worked = others().rfind(|earlier| earlier.outcome == Outcome::Succeeded);
    worked.or_else(|| others().rfind(is_substitute))
}
