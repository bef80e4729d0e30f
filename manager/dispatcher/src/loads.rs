//! Reports of nodes for autoscaling, trials and placement: the processor use of the tasks that a
//! node measures, the requests that its proxy counts, and its memory.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use proto::dispatcher as wire;
use store::State;
use types::autoscale::TaskLoad;
use types::memory::{MemoryReport, MemoryReports, NodeMemory};
use types::route::RequestReport;
use types::{NodeId, ServiceId, Task, TaskId, Timestamp};

/// The last load of each task and the request counts of each proxy, until planners take them.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    tasks: Mutex<HashMap<TaskId, TaskLoad>>,
    requests: Mutex<HashMap<(NodeId, ServiceId), RequestReport>>,
    pub(crate) memory: MemoryReports,
}

impl Loads {
    /// Records the load of tasks. Ignores the tasks that the node was not requested to measure,
    /// such as those of other nodes.
    pub(crate) fn record_task_loads(
        &self,
        report: &wire::LoadReport,
        measured: &MeasuredTasks,
        received_at: Timestamp,
    ) {
        let mut loads = self.tasks.lock();
        for &task in &measured.0 {
            if let Some(&nano_cpus) = report.nano_cpus.get(task.as_str()) {
                loads.insert(task, TaskLoad { task, nano_cpus, received_at });
            }
        }
    }

    /// Replaces the last report of a node. That outlasts its session, because it shows how much the
    /// replacements of its tasks need. Ignores the tasks of other nodes.
    pub(crate) fn record_memory(&self, state: &State, node: NodeId, message: &wire::MemoryReport) {
        let memory =
            NodeMemory { total_bytes: message.total_bytes, free_bytes: message.free_bytes };
        let mut report = MemoryReport { node: memory, ..MemoryReport::default() };
        for task in state.tasks_on_node(node) {
            if let Some(&bytes) = message.task_bytes.get(task.id.as_str()) {
                report.tasks.insert(task.id, bytes);
                let largest = report.services.entry(task.service_id).or_default();
                *largest = bytes.max(*largest);
            }
        }
        self.memory.change(|reports| {
            if reports.insert(node, Arc::new(report)).is_none() {
                reports.retain(|id, _| state.node(*id).is_some());
            }
        });
    }

    pub(crate) fn take_task_loads(&self) -> Vec<TaskLoad> {
        std::mem::take(&mut *self.tasks.lock()).into_values().collect()
    }

    /// Adds up the requests that a proxy reports. Ignores nodes without a proxy, which must not be
    /// able to end trials or to scale services.
    pub(crate) fn add_requests(&self, state: &State, node: NodeId, message: wire::RequestReports) {
        if !state.node(node).is_some_and(|reporter| state.has_proxy(reporter)) {
            return;
        }
        let mut sums = self.requests.lock();
        // Invalid reports are skipped.
        for mut report in message.reports.into_iter().flat_map(RequestReport::try_from) {
            // Each step of a trial has its own start, and autoscaling alone has the start zero.
            let service = state.service(report.service);
            let current_start = service.and_then(|service| service.counted_since());
            if current_start != Some(report.counted_since) {
                continue;
            }
            if let Some(sum) = sums.get(&(node, report.service))
                && sum.counted_since == report.counted_since
            {
                report.elapsed = report.elapsed.saturating_add(sum.elapsed);
                // Adds each counter to the same counter of the earlier reports.
                report.counts = report.counts.zip(sum.counts, u64::saturating_add);
            }
            sums.insert((node, report.service), report);
        }
    }

    pub(crate) fn take_requests(&self) -> Vec<(NodeId, RequestReport)> {
        let mut sums = self.requests.lock();
        sums.drain().map(|((node, _), report)| (node, report)).collect()
    }
}

/// The tasks that the node of a session measures.
#[derive(Debug, Default)]
pub(crate) struct MeasuredTasks(BTreeSet<TaskId>);

impl MeasuredTasks {
    /// Returns the request for the node if the set of tasks to measure has changed. If the caller
    /// knows that only some tasks can have changed, it passes them as `only_changed`.
    pub(crate) fn update(
        &mut self,
        state: &State,
        node: NodeId,
        only_changed: Option<&BTreeSet<TaskId>>,
    ) -> Option<wire::MeasureTasks> {
        let is_measured = |task: &Task| {
            let service = state.service(task.service_id);
            task.node_id == Some(node)
                && task.is_runnable()
                && service.is_some_and(|service| service.scaling.is_some())
        };
        let is_unchanged = |id: &TaskId| {
            self.0.contains(id) == state.task(*id).is_some_and(|task| is_measured(task))
        };
        if only_changed.is_some_and(|tasks| tasks.iter().all(is_unchanged)) {
            return None;
        }
        let tasks = state.tasks_on_node(node).filter(|task| is_measured(task));
        let previous = std::mem::replace(&mut self.0, tasks.map(|task| task.id).collect());
        (previous != self.0).then(|| wire::MeasureTasks {
            task_ids: self.0.iter().map(ToString::to_string).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use store::{Action, Transaction};
    use types::service::labels::AUTOSCALE;
    use types::{Service, ServiceSpec, Version};

    use super::*;

    /// A service with this autoscaling label (empty: off), and tasks 1 and 2 on nodes 1 and 2.
    fn state(autoscale: &str) -> State {
        let labels = [(AUTOSCALE.to_owned(), autoscale.to_owned())].into();
        let service = Service::new(
            ServiceId::from_number(9),
            ServiceSpec { labels, ..ServiceSpec::default() },
        );
        let mut actions = vec![Action::Create(service.clone().into())];
        for number in [1, 2] {
            let mut task = Task::new(TaskId::from_number(number), &service, 1);
            task.node_id = Some(NodeId::from_number(number));
            actions.push(Action::Create(task.into()));
        }
        let mut state = State::default();
        let now = Timestamp(1);
        state.apply(Version { index: 1 }, &Transaction { now, actions }).unwrap();
        state
    }

    #[test]
    fn nodes_report_only_their_own_tasks_with_autoscaling() {
        let node = NodeId::from_number(1);
        let tasks = [1, 2].map(TaskId::from_number);
        let loads = Loads::default();
        let mut measured = MeasuredTasks::default();
        assert_eq!(measured.update(&state(""), node, None), None);
        let dirty = BTreeSet::from(tasks);
        let request = measured.update(&state("max=2,cpu=1"), node, Some(&dirty));
        assert_eq!(request.unwrap().task_ids, [tasks[0].to_string()]);

        let nano_cpus = tasks.map(|task| (task.to_string(), 7)).into();
        loads.record_task_loads(
            &wire::LoadReport { nano_cpus, memory: None },
            &measured,
            Timestamp(1),
        );
        let recorded: Vec<_> = loads.take_task_loads().iter().map(|load| load.task).collect();
        assert_eq!(recorded, [tasks[0]]);
        let request = measured.update(&state(""), node, Some(&dirty));
        assert_eq!(request, Some(wire::MeasureTasks::default()), "no task is measured now");
    }
}
