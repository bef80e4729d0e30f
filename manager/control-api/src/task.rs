//! Lists tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::State;
use types::filter::{Filter, Filters};
use types::{NodeId, ServiceId, Task};

use crate::{ControlApi, Error, filter, key};

impl ControlApi {
    /// Lists the tasks of these services on these nodes. An empty list means all services or all
    /// nodes.
    ///
    /// # Errors
    /// Fails if a key matches nothing or several objects, or a filter has an unknown key or node.
    pub fn list_tasks(
        &self,
        services: &[String],
        nodes: &[String],
        filters: &[Filter],
    ) -> Result<Vec<Arc<Task>>, Error> {
        let mut filters = filters.to_vec();
        for filter in
            filters.iter_mut().filter(|filter| filter.is("node") && filter.value == "self")
        {
            filter.value = self.status.self_id().to_string();
        }
        let filters = Filters::new(&filters, types::filter::TASK)?;
        let state = self.state();
        let services = services
            .iter()
            .map(|name| key::service(&state, name).map(|service| service.id))
            .collect::<Result<BTreeSet<ServiceId>, _>>()?;
        let nodes = nodes
            .iter()
            .map(|name| key::node(&state, name, self.status.self_id()).map(|node| node.id))
            .collect::<Result<BTreeSet<NodeId>, _>>()?;
        let on_nodes = |task: &&Arc<Task>| {
            nodes.is_empty() || task.node_id.is_some_and(|node| nodes.contains(&node))
        };
        let mut tasks = vec![];
        if !services.is_empty() {
            for id in services {
                tasks.extend(state.tasks_of_service(id).filter(on_nodes).cloned());
            }
        } else if !nodes.is_empty() {
            for id in nodes {
                tasks.extend(state.tasks_on_node(id).cloned());
            }
        } else {
            tasks.extend(state.tasks().cloned());
        }
        // Containers without a service have "local" tasks, which are not listed.
        tasks.retain(|task| !task.is_local() && filter::task(&filters, &state, task));
        // An empty result may come from a filter with an unknown node, which is an error.
        if tasks.is_empty() {
            filter::check_nodes(&filters, &state)?;
        }
        let tasks = tasks.iter().map(|task| with_wait_reason(&state, task));
        Ok(tasks.collect())
    }

    pub fn get_task(&self, key: &str) -> Result<Arc<Task>, Error> {
        let state = self.state();
        key::task(&state, key).map(|task| with_wait_reason(&state, task))
    }

    /// Whether the task needs no replacement for the current spec. `None` if it has no service.
    pub fn is_up_to_date(&self, task: &Task) -> Option<bool> {
        let state = self.state();
        let service = state.service(task.service_id)?;
        // During a trial (a canary deployment) no task counts as up to date. Otherwise Docker's CLI
        // would report the end of the update as soon as each slot has a task with the new spec.
        Some(service.open_trial().is_none() && orchestrator::is_up_to_date(&state, service, task))
    }
}

/// The task with the reason why it waits for another service, if it does.
pub(crate) fn with_wait_reason(state: &State, task: &Arc<Task>) -> Arc<Task> {
    match state.awaited_dependency(task) {
        None => task.clone(),
        Some(reason) => {
            let mut task = Task::clone(task);
            task.status.err = reason;
            Arc::new(task)
        }
    }
}
