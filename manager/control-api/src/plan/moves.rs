//! Plans moves of volumes, as if their copies succeeded at once.

use std::collections::BTreeSet;

use store::{Action, ProposeError, Refusal, State};
use types::volume_move::VolumeMove;
use types::{ChangePlan, Cluster, Stack, System};

use super::simulation::Simulation;
use super::{plan_with_tasks, stopped_tasks};
use crate::Error;

/// A move, and the record of the stack that follows it.
pub(crate) type PlannedMove = (VolumeMove, Option<Stack>);

pub(super) fn refused(refusal: Refusal) -> Error {
    Error::from_propose(ProposeError::Refused(refusal))
}

/// Lets a new or a stored move succeed, and its tasks start on the target.
pub(super) fn complete(simulation: &mut Simulation<'_>, planned: PlannedMove) -> Result<(), Error> {
    let (moving, record) = planned;
    let id = moving.id;
    let mut cluster = Cluster::clone(simulation.state().cluster().ok_or(Error::NotReady)?);
    if cluster.volume_moves.iter().all(|stored| stored.id != id) {
        cluster.volume_moves.push(moving);
    }
    let stack = record.map(|record| Action::Update(record.into()));
    let actions = stack.into_iter().chain([Action::Update(cluster.into())]);
    simulation.apply(actions.collect()).map_err(refused)?;
    simulation.apply(scheduler::assume_success(simulation.state(), id)).map_err(refused)?;
    simulation.settle();
    Ok(())
}

/// The effects on tasks of the moves that `next` returns, each for the state after the one before.
pub(crate) fn simulate_moves(
    state: &State,
    system: &System,
    next: &mut dyn FnMut(&State) -> Result<Option<PlannedMove>, Error>,
) -> Result<ChangePlan, Error> {
    let mut ids = system.random();
    let mut simulation = Simulation::new(state, system.now(), &mut ids);
    simulation.end_migrations();
    while let Some(planned) = next(simulation.state())? {
        complete(&mut simulation, planned)?;
    }
    let after = simulation.run();
    let all = state.services().filter(|service| !service.is_migration()).map(|service| service.id);
    let moved = BTreeSet::from_iter(all.filter(|id| !stopped_tasks(state, &after, *id).is_empty()));
    Ok(plan_with_tasks(state, &after, &moved, vec![]))
}
