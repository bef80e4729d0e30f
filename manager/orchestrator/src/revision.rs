//! Determines whether a task still matches the spec of its service.

use std::collections::HashMap;

use types::constraint::{Constraint, all_match};
use types::deployer::WORKERS_ONLY;
use types::network::{NetworkAttachment, PublishMode, PublishedPort};
use types::{Node, Service, Task, TaskSpec, TaskState, Version};

/// Result of comparing a task's spec with the current spec of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpecDiff {
    Same,
    /// Only the placement settings differ.
    OtherPlacement,
    Different,
}

/// Compares the current spec of a service with each spec version that its tasks use.
#[derive(Debug)]
pub(crate) struct SpecComparison {
    current_version: Version,
    constraints: Vec<Constraint>,
    diffs: HashMap<Version, SpecDiff>,
    /// Ports in host mode that each task needs.
    host_ports: Vec<PublishedPort>,
    /// Whether tasks need an attachment to the ingress network.
    needs_ingress: bool,
    /// Whether a task that has not ended must be replaced because of published ports.
    has_port_changes: bool,
}

impl SpecComparison {
    pub(crate) fn new<'t>(service: &Service, tasks: impl Iterator<Item = &'t Task>) -> Self {
        let requested = &*service.spec.task;
        let ports = service.spec.endpoint.ports.iter();
        let host_ports = ports.filter(|port| port.mode == PublishMode::Host);
        let mut comparison = Self {
            host_ports: host_ports.cloned().collect(),
            needs_ingress: service.spec.needs_ingress(),
            has_port_changes: false,
            diffs: HashMap::from([(service.spec_version, SpecDiff::Same)]),
            current_version: service.spec_version,
            constraints: requested.placement.constraints.clone(),
        };
        for task in tasks {
            comparison.diffs.entry(task.spec_version).or_insert_with(|| {
                // Tasks of one version share their routes, whose port or protocol must match.
                if service.other_routes(task).is_empty() {
                    compare(&task.spec, requested)
                } else {
                    SpecDiff::Different
                }
            });
            comparison.has_port_changes |=
                !task.status.state.is_terminal() && comparison.has_other_ports(task);
        }
        comparison
    }

    /// True if the task must be replaced because of published ports: its ports in host mode differ,
    /// or it needs an attachment to the ingress network and has none. Other changes of ports in
    /// ingress mode do not affect tasks.
    fn has_other_ports(&self, task: &Task) -> bool {
        (self.is_allocated_for_other_version(task) && task.host_ports != self.host_ports)
            || self.lacks_ingress(task)
    }

    /// True if the allocator has given the task its ports for another version of the spec.
    fn is_allocated_for_other_version(&self, task: &Task) -> bool {
        task.status.state > TaskState::New && task.spec_version != self.current_version
    }

    /// True if the service needs the ingress network, and the task was allocated without it.
    pub(crate) fn lacks_ingress(&self, task: &Task) -> bool {
        self.needs_ingress && self.is_allocated_for_other_version(task) && !is_on_ingress(task)
    }

    /// True if the task lacks the ingress network, and is otherwise up to date.
    pub(crate) fn only_lacks_ingress(&self, task: &Task) -> bool {
        self.diffs.get(&task.spec_version) == Some(&SpecDiff::Same)
            && task.host_ports == self.host_ports
            && self.lacks_ingress(task)
    }

    /// True if any of the tasks given to [`Self::new`] has another spec or other ports.
    pub(crate) fn has_differing_tasks(&self) -> bool {
        self.diffs.values().any(|diff| *diff != SpecDiff::Same) || self.has_port_changes
    }

    /// True if the task must be replaced because of its spec or ports, or was not given to
    /// [`Self::new`] and has an unknown version. `node` is only called if the placement differs.
    pub(crate) fn is_outdated<'n>(
        &self,
        task: &Task,
        node: impl FnOnce() -> Option<&'n Node>,
    ) -> bool {
        match self.diffs.get(&task.spec_version) {
            Some(SpecDiff::Same) => self.has_other_ports(task),
            // A task that also meets the new placement settings can remain on its node.
            Some(SpecDiff::OtherPlacement) => {
                self.has_other_ports(task) || !node().is_some_and(|node| self.fits(task, node))
            }
            Some(SpecDiff::Different) | None => true,
        }
    }

    /// True if `node` meets the service's constraints. If the task already had the constraint of
    /// deployers, the enforcer decides whether a promotion of its node stops it.
    fn fits(&self, task: &Task, node: &Node) -> bool {
        self.constraints.iter().all(|constraint| {
            all_match(std::slice::from_ref(constraint), node)
                || (**constraint == *WORKERS_ONLY
                    && task.spec.placement.constraints.contains(constraint))
        })
    }
}

/// True if the task needs no replacement for the current spec of its service, for example after a
/// change of the replicas, or of constraints that its node meets.
#[must_use]
pub fn is_up_to_date(state: &store::State, service: &Service, task: &Task) -> bool {
    let node = || state.node(task.node_id?).map(AsRef::as_ref);
    task.spec_version == service.spec_version
        || !SpecComparison::new(service, std::iter::once(task)).is_outdated(task, node)
}

/// True if the task is attached to a network that is not part of its spec, which is the ingress
/// network.
pub(crate) fn is_on_ingress(task: &Task) -> bool {
    let is_in_spec = |attachment: &NetworkAttachment| {
        let mut networks = task.spec.networks.iter();
        networks.any(|requested| requested.target.id() == Some(attachment.network))
    };
    !task.attachments.iter().all(is_in_spec)
}

fn compare(task_spec: &TaskSpec, requested: &TaskSpec) -> SpecDiff {
    if task_spec == requested {
        SpecDiff::Same
    } else if task_spec.is_same_work(requested) {
        SpecDiff::OtherPlacement
    } else {
        SpecDiff::Different
    }
}

#[cfg(test)]
mod tests;
