//! Repeats the migrations that a restore has undone. The leader does this, so that it also happens
//! in a failover, and after the client of a restore has gone.
//!
//! They are chosen at the switch, while the target still reports the time of its snapshot. They are
//! queued when the target has finished: the earlier tasks then no longer count as running, so the
//! migrations wait for the new ones through `depends_on`.

use std::sync::Arc;

use store::{Action, State};
use types::Timestamp;
use types::backup::Restore;
use types::deployment::Stage;
use types::stack::STACK_LABEL;
use types::stack::migrations::undone_migrations;
use types::volume_move::{MovePhase, VolumeMove};

/// The value for [`Restore::migrations`], if the snapshot was made at `saved_at`.
pub(super) fn choose(state: &State, restore: &Restore, saved_at: Timestamp) -> Vec<String> {
    let service = state.service_by_name(&restore.service_name);
    let Some(service) = service.filter(|_| restore.repeats_migrations && saved_at.is_set()) else {
        return vec![];
    };
    let Some(name) = service.spec.labels.get(STACK_LABEL) else { return vec![] };
    let stack = Vec::from_iter(state.services_of_stack(name).map(Arc::as_ref));
    let tasks = stack.iter().flat_map(|member| state.tasks_of_service(member.id));
    let undone =
        undone_migrations(service, saved_at, &stack, &Vec::from_iter(tasks.map(Arc::as_ref)));
    let needed = undone.into_iter().filter(|migration| migration.is_needed);
    needed.map(|migration| migration.name).collect()
}

/// The names of the migrations that are due, because a restore goes from `old` to `new`.
pub(super) fn due<'m>(old: &'m VolumeMove, new: &VolumeMove) -> &'m [String] {
    let has_finished = old.phase == MovePhase::Switched
        && old.pending.contains(&old.to)
        && !new.pending.contains(&old.to);
    old.restore.as_ref().filter(|_| has_finished).map_or(&[], |restore| &restore.migrations)
}

/// Queues another run, unless a deployment or a rollback has changed the migration meanwhile.
pub(super) fn queue(state: &State, name: &str, now: Timestamp) -> Option<Action> {
    let service = state.service_by_name(name).filter(|service| {
        service.is_migration() && service.stage() == Stage::Free && state.has_completed(service)
    })?;
    Some(Action::Update(service.repeated(now).queued(Stage::Waiting, state.moment(now)).into()))
}
