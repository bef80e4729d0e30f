//! Stacks that are stopped while their data returns, or [closed](store::masking) after a copy.

use store::State;

use crate::Error;
use crate::service::stack_services;

/// Whether a rollback has stopped the stack, and its data may not have returned yet.
pub(super) fn is_stopped(state: &State, name: &str) -> bool {
    stack_services(state, name).any(|service| service.is_stopped)
}

/// A deployment must not start a stack whose volumes are about to return.
pub(super) fn check_not_stopped(state: &State, name: &str) -> Result<(), Error> {
    if !is_stopped(state, name) {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "stack {name} is stopped for a return of its data: wait for that with `swarmctl rollback \
         --data {name}`"
    )))
}

/// Only a deployment with a job can open a closed stack. A rollback runs none.
pub(super) fn closed_error(stack: &str, source: &str) -> Error {
    Error::Precondition(format!(
        "stack {stack} is closed with the unmasked data of {source}: deploy it with a working job in \
         x-swarm.after-copy, or run `swarmctl stack rm --volumes {stack}`"
    ))
}
