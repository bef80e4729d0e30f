//! Risks that concern no data: settings that end, have no effect, or that no node can satisfy.

use std::collections::BTreeSet;

use store::State;
use types::constraint::all_match;
use types::risk::{Risk, RiskKind};
use types::route::Route;
use types::service::labels::{self, BACKUP, ROUTE};
use types::{Service, ServiceSpec, Task, TaskState, schedule};

use super::risk;

/// The routes, the schedule and the backups of `old` that the state `after` no longer has.
pub(super) fn ended(after: &State, old: &Service) -> Vec<Risk> {
    let name = &old.spec.name;
    let new = after.service(old.id).map(|service| &service.spec);
    let mut risks = vec![];
    let mut add = |subject: &str, problem: String, label: &str| {
        let remedy = format!("if that is a mistake, keep the label {label} in deploy.labels");
        risks.push(risk(RiskKind::Ended, old, subject, problem, &remedy));
    };
    if new.is_none_or(|new| new.labels.get(ROUTE) != old.spec.labels.get(ROUTE)) {
        for route in old.spec.routes().iter().filter(|route| !is_served(after, route)) {
            let address = format!("{}{}", route.host, route.path);
            add(&address, format!("service {name} no longer serves {address}"), ROUTE);
        }
    }
    if old.spec.schedule.is_some() && new.is_none_or(|new| new.schedule.is_none()) {
        let starts_run =
            after.service(old.id).is_some_and(|job| job.job_iteration() != old.job_iteration());
        let effect = if starts_run { ", so this change also runs the job" } else { "" };
        add("schedule", format!("the schedule of job {name} ends{effect}"), schedule::LABEL);
    }
    if old.spec.backup().is_some() && new.is_none_or(|new| after.schedule_of(new).is_none()) {
        add("backups", format!("the backups of service {name} end"), BACKUP);
    }
    risks
}

/// Whether any service has this host and path.
fn is_served(state: &State, route: &Route) -> bool {
    let mut routes = state.routes_of_host(&route.host).flat_map(|(_, other)| other.spec.routes());
    routes.any(|other| other.host == route.host && other.path == route.path)
}

/// The labels that a write adds, and that look like settings but are none.
pub(super) fn ineffective_labels(old: Option<&Service>, new: &Service) -> Vec<Risk> {
    let known = old.map(|old| label_keys(&old.spec)).unwrap_or_default();
    let name = &new.spec.name;
    let to_risk = |key: &str, remedy: &str| {
        let problem = format!("label {key:?} of service {name} has no effect");
        // Another program may read it.
        let is_accepted = labels::misspelled_setting(key).is_none();
        Risk { is_accepted, ..risk(RiskKind::UnknownLabel, new, key, problem, remedy) }
    };
    let added = &label_keys(&new.spec) - &known;
    let unknown =
        added.into_iter().filter_map(|key| Some(to_risk(key, &labels::advice_if_unknown(key)?)));
    let remedy = "deploy the file with a current swarmctl, or use --schedule";
    unknown.chain(has_unread_schedule(old, new).then(|| to_risk(schedule::LABEL, remedy))).collect()
}

/// The settings that a write adds to the labels of the service instead of those of its containers, or
/// the other way around.
pub(super) fn misplaced_labels(old: Option<&Service>, new: &Service) -> Vec<Risk> {
    // A one-off job copies the labels of another service's containers.
    if new.spec.task.is_one_off() {
        return vec![];
    }
    let known = old.map(|old| misplaced(&old.spec)).unwrap_or_default();
    let to_risk = |(key, remedy): (&str, &str)| {
        let problem = format!("label {key:?} of service {} has no effect there", new.spec.name);
        risk(RiskKind::UnknownLabel, new, key, problem, remedy)
    };
    (&misplaced(&new.spec) - &known).into_iter().map(to_risk).collect()
}

/// The key and the remedy of each setting that is only in the wrong place.
fn misplaced(spec: &ServiceSpec) -> BTreeSet<(&str, &'static str)> {
    let own = &spec.labels;
    let of_containers = &spec.task.container.labels;
    let too_low = of_containers
        .keys()
        .filter(|key| labels::is_of_services(key) && !own.contains_key(*key))
        .map(|key| (key.as_str(), "move it to deploy.labels, or set it with --label"));
    let remedy = "move it to the labels outside of deploy, or set it with --container-label";
    let too_high = labels::OF_CONTAINERS
        .into_iter()
        .filter(|key| own.contains_key(*key) && !of_containers.contains_key(*key));
    too_low.chain(too_high.map(|key| (key, remedy))).collect()
}

/// Flags and Docker's clients set the label without turning it into a schedule.
fn has_unread_schedule(old: Option<&Service>, new: &Service) -> bool {
    let label = schedule::expression(&new.spec.labels);
    label.is_some()
        && label != old.and_then(|old| schedule::expression(&old.spec.labels))
        && label != new.spec.schedule.as_ref().map(|schedule| schedule.expression.as_str())
}

fn label_keys(spec: &ServiceSpec) -> BTreeSet<&str> {
    spec.labels.keys().chain(spec.task.container.labels.keys()).map(String::as_str).collect()
}

/// The first running task for whose successor the update will wait.
pub(super) fn without_node(after: &State, old: &Service, new: &Service) -> Option<Risk> {
    if new.spec.mode.is_job() || !old.spec.needs_other_tasks(&new.spec) {
        return None;
    }
    // The scale-down comes first, and frees room that this check cannot foresee.
    if new.spec.mode.replicas() < old.spec.mode.replicas() {
        return None;
    }
    let survives = |task: &Task| {
        let node = task.node_id.and_then(|id| after.node(id));
        task.spec.is_same_work(&new.spec.task)
            && old.spec.endpoint == new.spec.endpoint
            && node.is_some_and(|node| all_match(&new.spec.task.placement.constraints, node))
    };
    let mut successors = scheduler::Successors::new(after, new);
    let (task, obstacle) = after
        .tasks_of_service(new.id)
        .filter(|task| task.is_runnable() && task.status.state == TaskState::Running)
        .filter(|task| !survives(task))
        .find_map(|task| Some((task.name(), successors.obstacle(task)?)))?;
    let problem =
        format!("the update waits, and {task} keeps running, because of its successor: {obstacle}");
    let remedy = "change the constraints or reservations, free space on a full disk, or provide \
                  such a node and move the task's volumes there";
    Some(risk(RiskKind::NoNode, new, &task, problem, remedy))
}
