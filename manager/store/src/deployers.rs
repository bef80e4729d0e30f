//! The constraint that keeps the services of deployers off the managers.

use types::access::Client;
use types::blocked::BLOCKED_LABEL;
use types::deployer::WORKERS_ONLY;
use types::{Node, Service, Task, TaskSpec, TaskState};

use crate::State;

impl State {
    /// The clients that deploy the stack of a service, also after their keys have expired.
    pub fn deployers_of<'s>(&'s self, service: &'s Service) -> impl Iterator<Item = &'s Client> {
        let clients =
            self.cluster().into_iter().flat_map(|cluster| cluster.access.clients.values());
        clients.filter(|client| {
            client.confinement.as_ref().is_some_and(|deployer| deployer.owns(&service.spec.labels))
        })
    }

    /// Whether a service has a deployer's constraint. Its label outlasts the deployer's client.
    pub fn is_kept_off_managers(&self, service: &Service) -> bool {
        let task = &service.spec.task;
        task.placement.constraints.iter().any(|constraint| **constraint == *WORKERS_ONLY)
            && (task.container.labels.contains_key(BLOCKED_LABEL)
                || self.deployers_of(service).next().is_some())
    }

    /// Whether a deployer's task keeps running on a node that has become a manager. That node must
    /// still meet the other constraints of `spec`.
    pub fn outlasts_promotion(&self, task: &Task, spec: &TaskSpec, node: &Node) -> bool {
        let mut others = spec.placement.constraints.clone();
        others.retain(|constraint| **constraint != *WORKERS_ONLY);
        (TaskState::Starting..=TaskState::Running).contains(&task.status.state)
            && self
                .service(task.service_id)
                .is_some_and(|service| self.is_kept_off_managers(service))
            && types::constraint::all_match(&others, node)
    }
}
