//! The control loop that advances moves of volumes from Copying over Stopping to Switched, or
//! cancels them. Each step depends on the stored state only, so a new leader continues every move.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::drain::Drain;
use types::image_copies::Holders;
use types::node::NodeState;
use types::volume_move::{MovePhase, MoveStep, VolumeMove};
use types::{Cluster, Node, NodeId, Task, TaskId, Timestamp};
use volumes::{Volumes, has_volumes, note_switch, with_noted_slots};

use super::imports::import_move;
use super::nodes::{cancel, connected_node, step_of, tasks_with_volumes, working_target};
use super::stacks::StackMove;
use super::start::{Bundle, MoveRequest};
use super::{migrations, paths, restores, returns};
use crate::drains::{REVIEW_PERIOD, drain_of_move, move_awaits_members};
use crate::stops::awaits_migration;

/// Time for which clients can read the result of a move.
const RESULT_KEPT: Duration = Duration::from_secs(600);
/// Time from the start of a move after which it is canceled if the target has caught up with the
/// volumes, but still lacks an image of the tasks.
const IMAGE_WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// Advances moves of volumes, and deletes those that are no longer needed. It also records which
/// copies the tasks use.
#[derive(Debug, Default)]
pub struct VolumeMover {
    /// Newly assigned tasks with volumes. Each may use an imported volume, which needs a record.
    unchecked_tasks: BTreeSet<TaskId>,
    /// The nodes of such tasks, until their volumes have the slots of these tasks.
    unchecked_nodes: BTreeSet<NodeId>,
    /// Tasks with volumes that have got a container. Other copies no longer belong to their slots.
    started_tasks: BTreeSet<TaskId>,
}

impl Planner for VolumeMover {
    // Only tasks are tracked here: there are few moves, so each plan reads all of them.
    fn observe(&mut self, change: &Change) {
        let was_assigned = matches!(&change.old, Some(Object::Task(old)) if old.node_id.is_some());
        if let Some(Object::Task(task)) = &change.new
            && !was_assigned
        {
            self.queue_check(task);
        }
        if let (Some(Object::Task(old)), Some(Object::Task(new))) = (&change.old, &change.new)
            && old.status.container_status.is_none()
            && new.status.container_status.is_some()
            && (has_volumes(&new.spec) || new.slot <= 1)
        {
            self.started_tasks.insert(new.id);
        }
    }

    fn resync(&mut self, state: &State) {
        for task in state.tasks() {
            self.queue_check(task);
        }
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let now = context.now;
        let mut plan = Plan::default();
        let mut kept = vec![];
        let mut has_changed = false;
        let mut switched = vec![];
        let mut records = vec![];
        let mut due = BTreeSet::new();
        // Volumes of the moves that are kept for a stored task. Later moves of these volumes are
        // kept too, because the successor of that task finds its volume through the whole chain.
        let mut followed = BTreeSet::<&String>::new();
        for moving in state.volume_moves() {
            let is_finding = returns::has_failed(state, moving);
            let kept_for = if is_finding { returns::FAILURE_KEPT } else { RESULT_KEPT };
            let expires_at = moving.changed_at.plus(kept_for);
            let is_followed = moving.phase == MovePhase::Switched
                && (moving.tasks.iter().any(|task| state.task(*task).is_some())
                    || names_of(moving).any(|name| followed.contains(name)));
            if is_followed {
                followed.extend(names_of(moving));
            } else if moving.pending.is_empty() && moving.phase.is_decided() {
                if expires_at <= now {
                    has_changed = true;
                    continue;
                }
                plan.wake_at_latest(expires_at);
            }
            let wait = moving.return_order().map_or(IMAGE_WAIT_MAX, |_| returns::NODE_WAIT_MAX);
            let due_at = moving.changed_at.unless_ahead(now).plus(wait);
            if moving.phase == MovePhase::Copying && now < due_at {
                plan.wake_at_latest(due_at);
            }
            if moving.phase == MovePhase::Copying && drain_of_move(state, moving).is_some() {
                plan.wake_at_latest(now.plus(REVIEW_PERIOD));
            }
            let mut next = advance(state, moving, now);
            has_changed |= next.is_some();
            let has_switched =
                |next: &VolumeMove| next.phase == MovePhase::Switched && !moving.phase.is_decided();
            if let Some(next) = next.as_mut().filter(|next| has_switched(next)) {
                records.extend(StackMove::of_move(state, next).map(|stack| stack.switch(next)));
                switched.push(next.clone());
            }
            due.extend(next.iter().flat_map(|next| migrations::due(moving, next)));
            kept.push(next.map_or(Cow::Borrowed(moving), Cow::Owned));
        }
        let imported = self.next_import_move(context);
        has_changed |= imported.is_some();
        if has_changed && let Some(cluster) = state.cluster() {
            let mut cluster = Cluster {
                volume_moves: kept.into_iter().map(Cow::into_owned).chain(imported).collect(),
                ..Cluster::clone(cluster)
            };
            for moving in &switched {
                note_switch(&mut cluster, moving);
                paths::follow_switch(state, moving, &mut records);
            }
            let runs = due.into_iter().filter_map(|name| migrations::queue(state, name, now));
            let services = runs.chain(returns::start(state, &switched, now));
            let stacks = records.into_iter().map(|record| Action::Update(record.into()));
            plan.transactions
                .push(services.chain(stacks).chain([Action::Update(cluster.into())]).collect());
        }
        self.note_slots(state, &mut plan);
        plan
    }
}

impl VolumeMover {
    /// Records in the nodes which slots use their volumes.
    fn note_slots(&mut self, state: &State, plan: &mut Plan) {
        let model = Volumes::new(state);
        for task in
            std::mem::take(&mut self.started_tasks).into_iter().filter_map(|id| state.task(id))
        {
            self.unchecked_nodes.extend(model.former_nodes(task));
            self.unchecked_nodes.extend(volumes::nodes_to_note(state, task));
        }
        self.unchecked_nodes.retain(|id| {
            // Any other node will send a description when it returns.
            let ready = state.node(*id).filter(|node| node.status.state == NodeState::Ready);
            let Some(noted) = ready.and_then(|node| with_noted_slots(state, node)) else {
                return false;
            };
            plan.transactions.push(vec![Action::Update(noted.into())]);
            true
        });
    }

    fn queue_check(&mut self, task: &Task) {
        if task.node_id.is_some() && has_volumes(&task.spec) {
            self.unchecked_tasks.insert(task.id);
            self.unchecked_nodes.extend(task.node_id);
        }
    }

    /// The next move that records the use of an imported volume. Each plan adds only one, because
    /// tasks can share volumes. A task stays queued until it needs no further move.
    fn next_import_move(&mut self, context: &mut PlanContext<'_>) -> Option<VolumeMove> {
        let state = context.state;
        let now = context.now;
        while let Some(&id) = self.unchecked_tasks.first() {
            let new_id = || u128::from_be_bytes(context.ids.bytes()) as u64;
            let task = state.task(id);
            if let Some(moving) = task.and_then(|task| import_move(state, task, new_id, now)) {
                return Some(moving);
            }
            self.unchecked_tasks.remove(&id);
        }
        None
    }
}

/// The volumes of a move, and the absolute paths that it replaces.
fn names_of(moving: &VolumeMove) -> impl Iterator<Item = &String> {
    moving.volumes.iter().chain(moving.replaced_paths())
}

/// The next state of a move, or `None` if nothing changes.
fn advance(state: &State, moving: &VolumeMove, now: Timestamp) -> Option<VolumeMove> {
    if moving.phase.is_decided() && moving.pending.is_empty() {
        return None;
    }
    let mut next = moving.clone();
    let advanced = match (moving.phase, &moving.restore) {
        (MovePhase::Copying, None) => begin_stop(state, &mut next, now),
        (MovePhase::Stopping, None) => switch(state, &mut next),
        (MovePhase::Copying | MovePhase::Stopping, Some(restore)) => match &restore.stack_return {
            Some(order) => returns::advance(state, &mut next, order, now),
            None => restores::advance(state, &mut next, restore),
        },
        (MovePhase::Switched | MovePhase::Canceled, _) => {
            next.pending.retain(|id| {
                state.node(*id).is_some_and(|node| step_of(node, moving.id) != MoveStep::Finished)
            });
            Ok(())
        }
    };
    if let Err(error) = advanced {
        cancel(&mut next, error);
    }
    (next != *moving).then_some(VolumeMove { changed_at: now, ..next })
}

/// Cancels a move for a user, and returns its ID.
///
/// # Errors
/// Unless exactly one move that is still copying or stopping matches the request.
pub fn cancel_move(
    moves: &mut [VolumeMove],
    request: MoveRequest<'_>,
    now: Timestamp,
) -> Result<u64, String> {
    let volume = request.volume;
    let mut matching = moves.iter_mut().filter(|moving| {
        !moving.phase.is_decided()
            && names_of(moving).any(|name| name == volume)
            && request.from.is_none_or(|from| from == moving.from)
    });
    match (matching.next(), matching.next()) {
        (Some(moving), None)
            if moving.phase == MovePhase::Stopping && moving.return_order().is_some() =>
        {
            Err(format!("volume {volume} returns with its stack, which has stopped already"))
        }
        (Some(moving), None) => {
            cancel(moving, "a user has canceled the move".to_owned());
            moving.changed_at = now;
            Ok(moving.id)
        }
        (Some(_), Some(_)) => {
            Err(format!("several volumes {volume} are moving: select one with --from"))
        }
        (None, _) => {
            Err(format!("volume {volume} is not moving, or has already switched to its target"))
        }
    }
}

/// Cancels the move of a canceled drain. One whose tasks have stopped ends sooner if it continues.
pub fn cancel_moves_of_drain(cluster: &mut Cluster, drain: &Drain, now: Timestamp) {
    for moving in &mut cluster.volume_moves {
        if moving.phase == MovePhase::Copying && drain.moves.contains(&moving.id) {
            cancel(moving, "its drain was canceled".to_owned());
            moving.changed_at = now;
        }
    }
}

/// Stops the tasks when the target has caught up and has their images. An error cancels the move.
fn begin_stop(state: &State, moving: &mut VolumeMove, now: Timestamp) -> Result<(), String> {
    let source = connected_node(state, moving.from)?;
    let target = working_target(state, moving)?;
    // After an election, nodes are unknown until they connect.
    let are_ready = [source, target].iter().all(|node| node.status.state == NodeState::Ready);
    if !are_ready || step_of(target, moving.id) != MoveStep::CaughtUp {
        return Ok(());
    }
    // Services and nodes can have changed during the copy.
    let bundle = unchanged_bundle(state, source, moving)?;
    bundle.check_target(state, target)?;
    let mut images = state.images_of_move(moving).into_iter();
    if let Some(image) = images.find(|name| !Holders::of(name, [target]).contains(target)) {
        if now < moving.changed_at.unless_ahead(now).plus(IMAGE_WAIT_MAX) {
            return Ok(());
        }
        let name = target.hostname();
        return Err(format!("node {name} has not received image {image}: its log has the reason"));
    }
    let tasks = tasks_of_bundle(state, source, &bundle);
    // The copy follows the changes for as long as a migration makes them.
    let mut stopping = tasks.iter().filter_map(|id| state.task(*id));
    if !stopping.any(|task| awaits_migration(state, task))
        && !move_awaits_members(state, moving, now)
    {
        moving.phase = MovePhase::Stopping;
        moving.tasks = tasks;
    }
    Ok(())
}

/// The tasks that a move will stop once it has copied the volumes. It is empty after that moment.
#[must_use]
pub fn tasks_to_stop<'s>(state: &'s State, moving: &VolumeMove) -> Vec<&'s Task> {
    let is_copying = moving.phase == MovePhase::Copying && moving.restore.is_none();
    let Some(source) = state.node(moving.from).filter(|_| is_copying) else { return vec![] };
    // The same error cancels the move, which then stops nothing.
    let Ok(bundle) = unchanged_bundle(state, source, moving) else { return vec![] };
    let tasks = tasks_of_bundle(state, source, &bundle).into_iter();
    tasks.filter_map(|id| Some(&**state.task(id)?)).collect()
}

/// The tasks that the moves are about to stop, except for the move with the ID `own`.
#[must_use]
pub fn moving_tasks(state: &State, own: Option<u64>) -> BTreeSet<TaskId> {
    let others = state.volume_moves().iter().filter(|moving| Some(moving.id) != own);
    others.flat_map(|moving| tasks_to_stop(state, moving)).map(|task| task.id).collect()
}

fn tasks_of_bundle(state: &State, source: &Node, bundle: &Bundle<'_>) -> BTreeSet<TaskId> {
    let mut tasks = tasks_with_volumes(state, source, &bundle.volumes);
    let followers = state.tasks_on_node(source.id).filter(|task| {
        bundle.companions.contains(&task.service_id)
            && task.holds_resources()
            && task.job_iteration.is_none()
    });
    tasks.extend(followers.map(|task| task.id));
    tasks
}

/// Makes the copy on the target the valid one when it is verified and all tasks have ended. An
/// error cancels the move.
fn switch(state: &State, moving: &mut VolumeMove) -> Result<(), String> {
    let target = working_target(state, moving)?;
    if let Some(source) = state.node(moving.from) {
        unchanged_bundle(state, source, moving)?;
        // The scheduler can have assigned another task to the source before it saw this phase.
        moving.tasks.extend(tasks_with_volumes(state, source, &moving.volumes));
    }
    let mut tasks = moving.tasks.iter().filter_map(|task| state.task(*task));
    let have_ended = !tasks.any(|task| task.holds_resources());
    if have_ended
        && target.status.state == NodeState::Ready
        && step_of(target, moving.id) == MoveStep::Verified
    {
        // The source has locked its copy durably, so it does not have to be connected.
        moving.phase = MovePhase::Switched;
        return Ok(());
    }
    // Until the switch, the loss of the source cancels the move.
    connected_node(state, moving.from).map(drop)
}

/// The volumes of the move with their services. Fails if tasks now need further volumes with them.
fn unchanged_bundle<'s>(
    state: &'s State,
    source: &Node,
    moving: &VolumeMove,
) -> Result<Bundle<'s>, String> {
    let mut bundle = Bundle::of(state, source, moving.volumes.clone())?;
    if let Some(stack) = StackMove::of_move(state, moving) {
        bundle.add_stack(stack.members());
    }
    if let Some(other) = bundle.volumes.difference(&moving.volumes).next() {
        return Err(format!("a service now also needs volume {other}: try again"));
    }
    Ok(bundle)
}
