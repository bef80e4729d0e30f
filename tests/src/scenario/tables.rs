//! Tables of tasks, nodes and services in the output of scenario scripts.

use std::fmt::Write as _;

use store::State;
use types::service::ServiceMode;
use types::{Node, NodeId, Service, Task, TaskState};

use super::values::shorten_ids;

/// Tasks by service and slot, starting with the newest. Older ones of a slot are marked with `\_`.
pub(super) fn tasks(state: &State, only_service: Option<&str>) -> String {
    let mut tasks: Vec<&Task> = state
        .tasks()
        .map(|task| &**task)
        .filter(|task| only_service.is_none_or(|name| task.service_name == name))
        .collect();
    let slot_key = |task: &Task| (task.service_name.clone(), task.slot, slot_node(task));
    let newest_first = |task: &Task| std::cmp::Reverse((task.meta.created_at, task.id));
    tasks.sort_by_cached_key(|task| (slot_key(task), newest_first(task)));
    let mut rows =
        vec![["NAME", "ID", "IMAGE", "NODE", "DESIRED", "STATE", "ERROR"].map(String::from)];
    let mut previous_slot = None;
    for task in tasks {
        let is_older = previous_slot == Some(slot_key(task));
        previous_slot = Some(slot_key(task));
        let name = display_name(state, task);
        rows.push([
            if is_older { format!("\\_ {name}") } else { name },
            shorten_ids(task.id.as_str()),
            task.spec.container.image.to_string(),
            task.node_id.map_or_else(|| "-".to_owned(), |node| node_name(state, node)),
            task.desired_state.to_string(),
            task.status.state.to_string(),
            explanation(state, task),
        ]);
    }
    table(&rows)
}

/// The service for which a task waits, or else its error, which may be empty.
fn explanation(state: &State, task: &Task) -> String {
    state.awaited_dependency(task).unwrap_or_else(|| task.status.err.clone())
}

/// The node that serves as the slot of a global task (slot 0); `None` for other tasks.
fn slot_node(task: &Task) -> Option<NodeId> {
    if task.slot == 0 { task.node_id } else { None }
}

/// `web.1`, or `agent.n1` for global services.
pub(super) fn display_name(state: &State, task: &Task) -> String {
    match slot_node(task) {
        Some(node) => format!("{}.{}", task.service_name, node_name(state, node)),
        None => format!("{}.{}", task.service_name, task.slot),
    }
}

/// `n1`, or the ID of a removed node.
fn node_name(state: &State, node: NodeId) -> String {
    state
        .node(node)
        .map_or_else(|| format!("({})", shorten_ids(node.as_str())), |node| node.hostname())
}

/// Nodes with the number of running tasks per service.
pub(super) fn nodes(state: &State) -> String {
    let mut rows = vec![["NODE", "STATE", "AVAILABILITY", "RUNNING"].map(String::from)];
    for node in state.nodes() {
        rows.push([
            node.hostname(),
            node.status.state.to_string(),
            node.spec.availability.to_string(),
            running_per_service(state, node),
        ]);
    }
    table(&rows)
}

fn running_per_service(state: &State, node: &Node) -> String {
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();
    for task in state.tasks_on_node(node.id) {
        if task.status.state == TaskState::Running {
            *counts.entry(&task.service_name).or_default() += 1;
        }
    }
    let parts: Vec<_> = counts.iter().map(|(name, count)| format!("{name}×{count}")).collect();
    parts.join(" ")
}

/// Services with the number of running tasks and the update status.
pub(super) fn services(state: &State) -> String {
    let mut rows = vec![["SERVICE", "RUNNING", "IMAGE", "UPDATE", "MESSAGE"].map(String::from)];
    let mut services: Vec<_> = state.services().collect();
    services.sort_by_key(|service| &service.spec.name);
    for service in services {
        let update = service.update_status.as_ref();
        rows.push([
            service.spec.name.clone(),
            format!("{}/{}", running_count(state, service), desired_count(state, service)),
            service.spec.task.container.image.to_string(),
            update.map_or_else(|| "-".to_owned(), |update| format!("{:?}", update.state)),
            messages(service),
        ]);
    }
    table(&rows)
}

/// The column MESSAGE: the status of the update, the percentage of requests for a canary version,
/// the reason and problem of autoscaling, and the state of rebalancing. Empty texts are omitted.
fn messages(service: &Service) -> String {
    let mut texts: Vec<String> = Vec::new();
    texts.extend(service.update_status.as_ref().map(|status| shorten_ids(&status.message)));
    texts.extend(service.trial.map(|trial| format!("share {}", trial.share)));
    if let Some(scaling) = &service.scaling {
        texts.extend([scaling.reason.clone(), scaling.problem.clone()]);
    }
    texts.extend(service.rebalancing.is_active().then(|| "moving".to_owned()));
    texts.push(service.rebalancing.error.clone());
    texts.retain(|text| !text.is_empty());
    texts.join(" | ")
}

fn running_count(state: &State, service: &Service) -> usize {
    let tasks = state.tasks_of_service(service.id);
    tasks.filter(|task| task.is_runnable() && task.status.state == TaskState::Running).count()
}

fn desired_count(state: &State, service: &Service) -> String {
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas.to_string(),
        ServiceMode::ReplicatedJob { total_completions, .. } => total_completions.to_string(),
        ServiceMode::Global {} | ServiceMode::GlobalJob {} => {
            let tasks = state.tasks_of_service(service.id);
            tasks.filter(|task| task.is_runnable()).count().to_string()
        }
    }
}

/// Aligns the cells in columns, two spaces apart.
fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (width, cell) in widths.iter().zip(row) {
            write!(line, "{cell:<width$}  ").expect("writing to a string cannot fail");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}
