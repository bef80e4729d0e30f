//! Risks that concern no data: settings that end, have no effect, or that no node can satisfy.

use std::collections::BTreeSet;

use store::State;
use types::constraint::all_match;
use types::network::NetworkDriver;
use types::risk::{Risk, RiskKind};
use types::route::Route;
use types::secret::ReferenceTarget;
use types::service::labels::{self, BACKUP, ROUTE};
use types::{NetworkId, Service, ServiceSpec, Task, TaskState, schedule};

use super::{Write, risk};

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

/// The variables whose new value has no effect, because a secret or config has the same name.
pub(super) fn replaced_variables(
    before: &State,
    old: Option<&Service>,
    new: &Service,
) -> Vec<Risk> {
    let mut added = replaced(&new.spec);
    // A one-off job copies the variables of another service.
    let others = before.services().take_while(|_| new.spec.task.is_one_off());
    for known in old.into_iter().chain(others.map(|other| &**other)) {
        added = &added - &replaced(&known.spec);
    }
    let to_risk = |(name, _value): (&str, &str)| {
        let problem = format!(
            "variable {name} of service {} has no effect, because a secret or config replaces it",
            new.spec.name
        );
        risk(RiskKind::UnknownLabel, new, name, problem, "remove the variable, or leave it empty")
    };
    added.into_iter().map(to_risk).collect()
}

/// The name and the value of each variable that a secret or config replaces.
fn replaced(spec: &ServiceSpec) -> BTreeSet<(&str, &str)> {
    let container = &spec.task.container;
    let is_replaced = |(name, value): &(&str, &str)| {
        let is_target = |target: &_| matches!(target, ReferenceTarget::Env(other) if other == name);
        !value.is_empty() && container.contents().any(|content| is_target(content.target))
    };
    container.env.iter().filter_map(|entry| entry.split_once('=')).filter(is_replaced).collect()
}

/// The `macvlan` and `ipvlan` networks that a write lets tasks use on several nodes at once. Each
/// node gives out the same addresses there, and all of them share the physical network.
pub(super) fn same_addresses(write: Write<'_>, old: Option<&Service>, new: &Service) -> Vec<Risk> {
    let networks = |service: &Service| -> BTreeSet<NetworkId> {
        service.spec.task.networks.iter().filter_map(|attachment| attachment.target.id()).collect()
    };
    let known = old.map(networks).unwrap_or_default();
    let to_risk = |id: NetworkId| {
        let network = &write.after.network(id)?.spec;
        let is_added = matches!(network.driver, NetworkDriver::Macvlan | NetworkDriver::Ipvlan)
            && spans_nodes(write.after, id)
            && !(known.contains(&id) && spans_nodes(write.before, id));
        let name = &network.name;
        is_added.then(|| {
            let problem = format!(
                "service {} can get the same address on network {name} as a task on another node",
                new.spec.name
            );
            let remedy = "constrain all services of that network to one node, and give other nodes \
                          a network with another --ip-range";
            risk(RiskKind::SameAddress, new, name, problem, remedy)
        })
    };
    networks(new).into_iter().filter_map(to_risk).collect()
}

/// Whether the services of a network can have tasks on several nodes at the same time.
fn spans_nodes(state: &State, network: NetworkId) -> bool {
    let all = state.services_on_network(network).map(|service| &service.spec);
    let specs = Vec::from_iter(all.filter(|spec| spec.mode.replicas() != Some(0)));
    let is_one_task = matches!(specs[..], [only]
        if only.mode.replicas() == Some(1) && !only.may_start_first());
    let nodes = state
        .nodes()
        .filter(|node| specs.iter().any(|spec| all_match(&spec.task.placement.constraints, node)));
    !is_one_task && nodes.count() > 1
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
