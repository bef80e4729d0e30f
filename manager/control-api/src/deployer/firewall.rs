//! Keeps the containers of a deployer's stack from the destinations for which it has no grant.

use std::sync::Arc;

use types::blocked::Blocked;
use types::deployer::Confinement;
use types::{StackSpec, TaskSpec};

use crate::Error;

/// Labels the services of a request. A label in the request can only block more.
pub(super) fn add_labels(deployer: &Confinement, request: &mut StackSpec) {
    for service in &mut request.services {
        deployer.blocked().add_to(&mut Arc::make_mut(&mut service.task).container.labels);
    }
}

/// Fails if a task spec blocks less than is required, as one from an earlier deployment can.
pub(super) fn check(deployer: &Confinement, service: &str, task: &TaskSpec) -> Result<(), Error> {
    let missing = deployer.blocked().without(Blocked::of(&task.container.labels));
    if !missing.is_any() {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "this version of service {service} reaches destinations for which this deployer has no \
         grant ({missing}): deploy it from a Compose file, or remove it with --prune"
    )))
}
