//! A stack stays closed after a copy, until its job has masked the data of the other stack.
//!
//! Meanwhile only that job and the services on which it depends run. None has routes or ports, and
//! nothing is saved. This follows from the stack's record, so no change of a service can open it.

use std::collections::BTreeMap;

use types::deployment::Stage;
use types::network::PublishMode;
use types::stack::STACK_LABEL;
use types::{Service, ServiceId, ServiceSpec};

use crate::{Change, Object, State};

impl Change {
    /// The name of the stack that this change closes or opens.
    #[must_use]
    pub fn closed_or_opened_stack(&self) -> Option<&str> {
        let (Some(Object::Stack(old)), Some(Object::Stack(new))) = (&self.old, &self.new) else {
            return None;
        };
        (old.environment.unmasked != new.environment.unmasked).then_some(&new.name)
    }
}

impl State {
    /// The stack whose data this one has, while that is not masked.
    #[must_use]
    pub fn unmasked_source(&self, stack: &str) -> Option<&str> {
        self.stack_by_name(stack)?.environment.unmasked.as_deref()
    }

    #[must_use]
    pub fn is_unmasked(&self, spec: &ServiceSpec) -> bool {
        spec.labels.get(STACK_LABEL).is_some_and(|stack| self.unmasked_source(stack).is_some())
    }

    /// The jobs that mask the copies of a stack, and all services on which they depend.
    #[must_use]
    pub fn masking_services(&self, stack: &str) -> BTreeMap<ServiceId, &Service> {
        let jobs = self.services_of_stack(stack).filter(|service| service.spec.masks_copies());
        let mut to_visit = Vec::from_iter(jobs);
        let mut found = BTreeMap::new();
        while let Some(service) = to_visit.pop() {
            if found.insert(service.id, &**service).is_none() {
                let needed = service.spec.depends_on.iter();
                to_visit.extend(needed.filter_map(|needed| self.service_by_name(&needed.service)));
            }
        }
        found
    }

    /// Whether a service must not run, because the data of its stack is not masked yet.
    #[must_use]
    pub fn awaits_masking(&self, service: &Service) -> bool {
        let is_needed = || {
            let stack = &service.spec.labels[STACK_LABEL];
            self.masking_services(stack).contains_key(&service.id)
        };
        self.is_unmasked(&service.spec) && (has_ports_of_node(&service.spec) || !is_needed())
    }

    /// Whether a stack has such jobs, and they have completed since its last stop.
    #[must_use]
    pub fn has_masked(&self, stack: &str) -> bool {
        let mut jobs =
            self.services_of_stack(stack).filter(|service| service.spec.masks_copies()).peekable();
        jobs.peek().is_some()
            && jobs
                .all(|job| !job.is_stopped && job.stage() == Stage::Free && self.has_completed(job))
    }
}

/// Whether visitors reach the tasks of a service without the ingress network, which could close them.
#[must_use]
pub fn has_ports_of_node(spec: &ServiceSpec) -> bool {
    spec.task.is_on_host_network()
        || spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Host)
}
