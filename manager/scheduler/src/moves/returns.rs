//! The moves of a [return of a stack's data](types::deployment::data). Each of them derives its
//! next phase from all of them, so they switch in one transaction, or none does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use itertools::Itertools as _;
use store::{Action, State};
use types::deployment::{ReturnOrder, Stage};
use types::node::NodeState;
use types::stack::STACK_LABEL;
use types::volume_move::{MovePhase, MoveStep, VolumeMove};
use types::{Service, Task, TaskId, TaskState, Timestamp};

use super::nodes::{cancel, connected_node, report_of, tasks_with_volumes};
use super::paths::path_users;

/// How long a return waits for a node that is down. The stack still runs meanwhile.
pub(super) const NODE_WAIT_MAX: Duration = Duration::from_mins(3);
/// How long a finding names a failed return, unless the stack gets another deployment.
pub(super) const FAILURE_KEPT: Duration = Duration::from_hours(24);

/// The moves that belong to one attempt.
pub fn moves_of_return(state: &State, attempt: u64) -> impl Iterator<Item = &VolumeMove> {
    let is_own = move |order: &ReturnOrder| order.attempt == attempt;
    state.volume_moves().iter().filter(move |moving| moving.return_order().is_some_and(is_own))
}

/// A return whose nodes all have their duplicates, so that its stack can stop.
#[must_use]
pub fn prepared_return(state: &State) -> Option<&ReturnOrder> {
    let copying = state.volume_moves().iter().filter(|moving| moving.phase == MovePhase::Copying);
    copying.filter_map(VolumeMove::return_order).find(|order| is_prepared(state, order.attempt))
}

fn is_prepared(state: &State, attempt: u64) -> bool {
    moves_of_return(state, attempt).all(|moving| {
        let target = state.node(moving.to).filter(|node| node.status.state == NodeState::Ready);
        let report = target.and_then(|node| report_of(node, moving.id));
        moving.phase == MovePhase::Copying
            && report.is_some_and(|report| report.step == MoveStep::Verified)
    })
}

/// Whether the stack still has the deployment whose data an order replaces.
fn is_current(state: &State, order: &ReturnOrder) -> bool {
    let present = state.stack_by_name(&order.stack).and_then(|stack| stack.deployment.as_ref());
    present.is_some_and(|deployment| deployment.number == order.present)
}

/// Whether a move belongs to a canceled return, after which its stack has stayed as it was.
pub(super) fn has_failed(state: &State, moving: &VolumeMove) -> bool {
    moving.phase == MovePhase::Canceled
        && moving.return_order().is_some_and(|order| is_current(state, order))
}

/// The error of each stack whose last return has failed.
#[must_use]
pub fn failed_returns(state: &State) -> BTreeMap<String, String> {
    let moves = state.volume_moves().iter();
    let mut last: BTreeMap<&String, &VolumeMove> =
        moves.filter_map(|moving| Some((&moving.return_order()?.stack, moving))).collect();
    last.retain(|_, moving| has_failed(state, moving));
    last.into_iter().map(|(stack, moving)| (stack.clone(), moving.error.clone())).collect()
}

/// Cancels a return whose stack has not stopped yet.
pub fn cancel_return(moves: &mut [VolumeMove], attempt: u64, error: &str, now: Timestamp) {
    for moving in moves.iter_mut().filter(|moving| moving.phase == MovePhase::Copying) {
        if moving.return_order().is_some_and(|order| order.attempt == attempt) {
            cancel(moving, error.to_owned());
            moving.changed_at = now;
        }
    }
}

/// Advances a move that is not decided yet. An error cancels it.
pub(super) fn advance(
    state: &State,
    moving: &mut VolumeMove,
    order: &ReturnOrder,
    now: Timestamp,
) -> Result<(), String> {
    let all = || moves_of_return(state, order.attempt);
    if let Some(canceled) = all().find(|other| other.phase == MovePhase::Canceled) {
        return Err(canceled.error.clone());
    }
    let stack = &order.stack;
    if moving.phase == MovePhase::Copying {
        if !is_current(state, order) {
            return Err(format!("stack {stack} has got another deployment in the meantime"));
        }
        return all().try_for_each(|other| check_nodes(state, other, now));
    }
    if !state.services_of_stack(stack).any(|service| service.is_stopped) {
        return Err(format!("another command has started or removed stack {stack}"));
    }
    // A service of another stack can have begun to use the data. The move stops its tasks too.
    moving.tasks.extend(users(state, moving));
    let others: BTreeSet<TaskId> = all().flat_map(|other| users(state, other)).collect();
    let is_replaced = |task: &Task| others.contains(&task.id) || is_stopped(state, task, stack);
    if !state.tasks().any(|task| is_replaced(task) && may_run(state, task)) {
        moving.phase = MovePhase::Switched;
        moving.pending.extend(state.node(moving.from).map(|source| source.id));
    }
    Ok(())
}

fn users(state: &State, moving: &VolumeMove) -> BTreeSet<TaskId> {
    let of_volumes =
        state.node(moving.from).map(|node| tasks_with_volumes(state, node, &moving.volumes));
    let of_paths = path_users(state, moving).into_iter().map(|task| task.id);
    of_volumes.into_iter().flatten().chain(of_paths).collect()
}

fn check_nodes(state: &State, moving: &VolumeMove, now: Timestamp) -> Result<(), String> {
    let report = state.node(moving.to).and_then(|node| report_of(node, moving.id));
    if let Some(failed) = report.filter(|report| report.step == MoveStep::Failed) {
        return Err(format!("node {}: {}", volumes::hostname(state, moving.to), failed.error));
    }
    if now < moving.changed_at.unless_ahead(now).plus(NODE_WAIT_MAX) {
        return Ok(());
    }
    connected_node(state, moving.to).map(drop)
}

fn is_stopped(state: &State, task: &Task, stack: &str) -> bool {
    task.spec.container.labels.get(STACK_LABEL).is_some_and(|own| own == stack)
        && state.service(task.service_id).is_none_or(|service| service.is_stopped)
}

/// A node that is down never reports the end of a task. It stops the task when it returns, and only
/// then exchanges the volumes.
fn may_run(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    task.status.state >= TaskState::Assigned
        && !task.status.state.is_terminal()
        && node.is_some_and(|node| node.status.state != NodeState::Down)
}

/// Starts the services of the stacks whose moves switch. Their tasks wait for the nodes.
pub(super) fn start(state: &State, switched: &[VolumeMove], now: Timestamp) -> Vec<Action> {
    let orders = switched.iter().filter_map(VolumeMove::return_order);
    let mut actions = vec![];
    for order in orders.unique_by(|order| &order.stack) {
        for stopped in state.services_of_stack(&order.stack).filter(|service| service.is_stopped) {
            let mut service = Service::clone(stopped).started();
            // The data of another stack can have an earlier schema, so all migrations run again.
            if order.source.is_some() && service.spec.schedule.is_none() {
                if service.is_migration() {
                    service = service.repeated(now);
                }
                service = service.queued(Stage::Waiting, state.moment(now));
            }
            actions.push(Action::Update(service.into()));
        }
    }
    actions
}
