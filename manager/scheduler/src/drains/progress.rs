//! The phases of a drain that wait for tasks: for the end of the old ones, and for their replacements.

use std::collections::BTreeMap;
use std::time::Duration;

use store::State;
use types::drain::DrainPhase;
use types::node::{Availability, NodeState};
use types::{Node, Service, ServiceId, Task, TaskState};

use super::{DrainStep, Draining};
use crate::filter::is_eligible;
use crate::stops::awaits_migration;

/// Maximum number of tasks that a line of progress names.
const NAMES_MAX: usize = 3;
/// After a move, the scheduler needs a moment to replace the error of a task that has waited for it.
const SCHEDULING_TIME: Duration = Duration::from_secs(3);

impl Draining<'_> {
    pub(super) fn stop(&self) -> DrainStep {
        // The drain keeps the tasks of an overruled migration, and the reboot ends them.
        let is_kept = |task: &Task| {
            self.is_reboot()
                && self.drain.stops_anyway
                && task.is_runnable()
                && awaits_migration(self.state, task)
        };
        let tasks = self.state.tasks_on_node(self.node.id).map(|task| &**task);
        let active = Vec::from_iter(
            tasks.filter(|task| task.holds_resources() && !task.is_local() && !is_kept(task)),
        );
        let is_given_up = self.node.status.state == NodeState::Down && !self.is_reboot();
        if let Some(task) = active.first().filter(|_| !is_given_up) {
            let error = format!("it was not rebooted, because task {} does not stop", task.name());
            return self.wait_in_time(remaining_tasks(&active), error);
        }
        if !self.is_reboot() {
            // A task can have created another volume just before the drain.
            let has_volumes = !self.remaining_volumes().is_empty();
            return self.enter(if has_volumes {
                DrainPhase::Waiting
            } else {
                DrainPhase::Recovering
            });
        }
        match self.missing_manager() {
            Some(reason) => self.wait_in_time(
                format!("waiting, because {reason}"),
                format!("it was not rebooted, because {reason}"),
            ),
            None => self.enter(DrainPhase::Rebooting),
        }
    }

    pub(super) fn recover(&self) -> DrainStep {
        let is_back = self.is_reboot() && self.node.spec.availability == Availability::Active;
        let scheduling = self.pending(SCHEDULING_TIME).filter(|_| !self.drain.moves.is_empty());
        for (id, before) in &self.drain.replicas {
            let Some(service) = self.state.service(*id) else { continue };
            let expected = wanted_replicas(self.state, service).min(*before);
            let healthy = healthy_tasks(self.state, *id);
            if healthy >= expected {
                continue;
            }
            let name = &service.spec.name;
            let progress = format!("waiting until {name} is healthy");
            // Without the node, a task may find no other one. The user has accepted that.
            let (unplaced, starting): (Vec<_>, Vec<_>) = self
                .state
                .tasks_of_service(*id)
                .filter(|task| task.is_runnable() && task.status.state < TaskState::Running)
                .partition(|task| task.node_id.is_none() && !task.status.err.is_empty());
            if is_back || !starting.is_empty() {
                let error =
                    format!("service {name} has {healthy} of {expected} replicas after the reboot");
                return self.wait_in_time(progress, error);
            }
            if scheduling.is_some() && !unplaced.is_empty() {
                return DrainStep::Wait { progress, until: scheduling };
            }
        }
        self.enter(DrainPhase::Done)
    }
}

/// The value for [`types::drain::Drain::replicas`]. Jobs and migrations end by themselves.
#[must_use]
pub fn healthy_replicas(state: &State, node: &Node) -> BTreeMap<ServiceId, u64> {
    let mut replicas = BTreeMap::new();
    for task in state.tasks_on_node(node.id) {
        if task.is_runnable() && !task.is_local() && !task.is_meant_to_complete() {
            let id = task.service_id;
            replicas.entry(id).or_insert_with(|| healthy_tasks(state, id));
        }
    }
    replicas
}

fn healthy_tasks(state: &State, service: ServiceId) -> u64 {
    let is_healthy = |task: &Task| {
        task.is_runnable() && task.status.state == TaskState::Running && task.is_healthy()
    };
    state.tasks_of_service(service).filter(|task| is_healthy(task)).count() as u64
}

fn wanted_replicas(state: &State, service: &Service) -> u64 {
    if service.is_stopped || service.is_migration() {
        return 0;
    }
    service.spec.mode.replicas().unwrap_or_else(|| {
        state.nodes().filter(|node| is_eligible(&service.spec.task.placement, node)).count() as u64
    })
}

fn remaining_tasks(active: &[&Task]) -> String {
    // A task that is still meant to run stays on the node until its replacement runs, or a
    // migration ends.
    let (waiting, stopping): (Vec<_>, Vec<_>) = active.iter().partition(|task| task.is_runnable());
    let part = |tasks: &[&&Task], state: &str| {
        let mut names = Vec::from_iter(tasks.iter().take(NAMES_MAX).map(|task| task.name()));
        if tasks.len() > NAMES_MAX {
            names.push("...".to_owned());
        }
        (!tasks.is_empty()).then(|| format!("{} {state} ({})", tasks.len(), names.join(", ")))
    };
    let parts =
        [part(&waiting, "until replacements run or migrations end"), part(&stopping, "stopping")];
    format!("{} tasks: {}", active.len(), Vec::from_iter(parts.into_iter().flatten()).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_tells_why_tasks_remain() {
        let task = |slot: u64, desired_state| Task {
            slot,
            desired_state,
            ..types::testing::task(slot.into())
        };
        let tasks = [
            task(1, TaskState::Running),
            task(2, TaskState::Shutdown),
            task(3, TaskState::Shutdown),
        ];
        let [first, second, third] = tasks.each_ref().map(Task::name);
        assert_eq!(
            remaining_tasks(&tasks.each_ref()),
            format!(
                "3 tasks: 1 until replacements run or migrations end ({first}), 2 stopping \
                 ({second}, {third})"
            )
        );
    }
}
