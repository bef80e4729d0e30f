//! Decides which destinations the containers of a deployer's stack must not reach.
//!
//! An upgrade cuts no connection, so nothing is blocked for a stack that was stored before the
//! firewall existed. It loses that exemption for good when one of its services gets the label.

use std::sync::Arc;

use store::State;
use types::blocked::{BLOCKED_LABEL, Blocked};
use types::deployer::Confinement;
use types::{ServiceSpec, StackSpec, TaskSpec};

use crate::Error;
use crate::service::stack_services;

/// Whether the firewall applies to a stack. One without services counts as new.
pub(crate) fn is_firewalled(state: &State, stack: &str) -> bool {
    state.stack_by_name(stack).is_some_and(|record| record.is_firewalled)
        || stack_services(state, stack).next().is_none()
        || stack_services(state, stack).any(|service| has_label(&service.spec))
}

fn has_label(spec: &ServiceSpec) -> bool {
    spec.task.container.labels.contains_key(BLOCKED_LABEL)
}

/// The destinations that each service of the stack must block.
pub(super) fn required(deployer: &Confinement, state: &State, stack: &str) -> Blocked {
    if is_firewalled(state, stack) { deployer.blocked() } else { Blocked::default() }
}

/// Labels the services of a request. A label in the request can only block more.
pub(super) fn add_labels(deployer: &Confinement, state: &State, request: &mut StackSpec) {
    if is_firewalled(state, &request.name) || request.services.iter().any(has_label) {
        for service in &mut request.services {
            deployer.blocked().add_to(&mut Arc::make_mut(&mut service.task).container.labels);
        }
    }
}

/// Fails if a task spec blocks less than is required, as one from an earlier deployment can.
pub(super) fn check(required: Blocked, service: &str, task: &TaskSpec) -> Result<(), Error> {
    let missing = required.without(Blocked::of(&task.container.labels));
    if !missing.is_any() {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "this version of service {service} reaches destinations for which this deployer has no \
         grant ({missing}): deploy it from a Compose file, or remove it with --prune"
    )))
}
