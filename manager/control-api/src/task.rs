//! Lists and looks up tasks, and checks whether they are up to date.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::State;
use types::filter::{Filter, Filters};
use types::{NodeId, Task};

use crate::{ControlApi, Error, filter, key};

impl ControlApi {
    /// Lists the tasks of these services on these nodes. An empty list means all services or all
    /// nodes.
    ///
    /// # Errors
    /// Fails if a key matches nothing or several objects, or a filter has an unknown key or node.
    pub fn list_tasks(
        &self,
        service_keys: &[String],
        node_keys: &[String],
        filters: &[Filter],
    ) -> Result<Vec<Arc<Task>>, Error> {
        let self_id = self.membership.self_id();
        let resolved_filters = with_own_node(filters, self_id);
        let matcher = Filters::new(&resolved_filters, types::filter::TASK)?;
        let state = self.state();
        let service_id = |key: &String| key::service(&state, key).map(|service| service.id);
        let node_id = |key: &String| key::node(&state, key, self_id).map(|node| node.id);
        let service_ids =
            service_keys.iter().map(service_id).collect::<Result<BTreeSet<_>, _>>()?;
        let node_ids = node_keys.iter().map(node_id).collect::<Result<BTreeSet<_>, _>>()?;
        let is_on_selected_node = |task: &&Arc<Task>| {
            node_ids.is_empty() || task.node_id.is_some_and(|id| node_ids.contains(&id))
        };
        let mut tasks = vec![];
        if !service_ids.is_empty() {
            for id in service_ids {
                tasks.extend(state.tasks_of_service(id).filter(is_on_selected_node).cloned());
            }
        } else if !node_ids.is_empty() {
            for id in node_ids {
                tasks.extend(state.tasks_on_node(id).cloned());
            }
        } else {
            tasks.extend(state.tasks().cloned());
        }
        // Containers without a service have "local" tasks, which are not listed.
        tasks.retain(|task| !task.is_local() && filter::task_matches(&matcher, &state, task));
        // An empty result may come from a filter with an unknown node, which is an error.
        if tasks.is_empty() {
            filter::check_nodes(&matcher, &state)?;
        }
        Ok(tasks.iter().map(|task| self.shown_task(with_wait_reason(&state, task))).collect())
    }

    pub fn get_task(&self, key: &str) -> Result<Arc<Task>, Error> {
        let state = self.state();
        key::task(&state, key).map(|task| self.shown_task(with_wait_reason(&state, task)))
    }

    /// Whether the task needs no replacement for the current spec. `None` if it has no service.
    pub fn is_up_to_date(&self, task: &Task) -> Option<bool> {
        let state = self.state();
        let service = state.service(task.service_id)?;
        // During a canary or blue-green trial no task counts as up to date. Otherwise Docker's CLI
        // would report the end of the update as soon as each slot has a task with the new spec.
        // The task of a reader lacks values, so the stored one counts.
        let task = state.task(task.id).map_or(task, Arc::as_ref);
        Some(service.open_trial().is_none() && orchestrator::is_up_to_date(&state, service, task))
    }
}

/// The filters, with the ID of this node in place of `node=self`.
fn with_own_node(filters: &[Filter], self_id: NodeId) -> Vec<Filter> {
    let mut resolved = filters.to_vec();
    for filter in resolved.iter_mut().filter(|filter| filter.is("node") && filter.value == "self") {
        filter.value = self_id.to_string();
    }
    resolved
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
