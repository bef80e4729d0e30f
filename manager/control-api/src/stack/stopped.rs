//! Stacks that are stopped while their data returns.

use store::State;

use crate::Error;
use crate::service::stack_services;

/// Whether a rollback has stopped the stack, and its data may not have returned yet.
pub(super) fn is_stopped(state: &State, name: &str) -> bool {
    stack_services(state, name).any(|service| service.is_stopped)
}

/// A deployment must not start a stack of whose volumes only some have returned.
pub(super) fn check_not_stopped(state: &State, name: &str) -> Result<(), Error> {
    if !is_stopped(state, name) {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "stack {name} is stopped for a return of its data: finish that with `swarmctl rollback \
         --data {name}`, or start it with its data as it is with `swarmctl rollback {name}`"
    )))
}
