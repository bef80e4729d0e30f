//! Finds the deployment to whose data a stack returns, and the copies that suit it.

use std::collections::BTreeSet;

use store::{Earlier, ObjectId, State};
use types::Timestamp;
use types::deployment::{Deployment, Outcome, Saving};

use crate::stack::RollbackGoal;

pub(super) fn present_deployment(state: &State, name: &str) -> Deployment {
    state.stack_by_name(name).and_then(|stack| stack.deployment.clone()).unwrap_or_default()
}

fn history<'s>(state: &'s State, name: &str) -> &'s [Earlier] {
    state.stack_by_name(name).map_or(&[], |stack| state.history(ObjectId::Stack(stack.id)))
}

/// The goal of a plain rollback, except after one: then the data follows the program.
pub(super) fn goal(state: &State, name: &str, to: Option<u64>) -> RollbackGoal {
    let restored = present_deployment(state, name).restores.and_then(|origin| {
        let same = || history(state, name).iter().filter(|old| old.deployment.origin() == origin);
        // The data was last right in the original deployment, or after a return of data to it.
        let has_own_data =
            |old: &&Earlier| old.deployment.restores.is_none() || old.deployment.data.is_some();
        let was_left_by_release = |old: &&Earlier| {
            let mut entries = history(state, name).iter().map(|next| &next.deployment);
            old.outcome == Outcome::Succeeded
                && entries
                    .any(|next| next.number == old.deployment.number + 1 && next.restores.is_none())
        };
        same().rfind(|old| has_own_data(old) || was_left_by_release(old))
    });
    let number = to.or(restored.map(|old| old.deployment.number));
    number.map_or(RollbackGoal::Earlier, RollbackGoal::Number)
}

/// The copies of the first release after `target`. A change of settings saves nothing, and leaves
/// the data as it is. `None` if a deployment on the way has no record.
pub(super) fn recorded(state: &State, name: &str, target: u64) -> Option<Saving> {
    let present = present_deployment(state, name);
    let all = history(state, name).iter().map(|entry| &entry.deployment).chain([&present]);
    for later in all.filter(|deployment| deployment.number > target) {
        let saving = later.saving.as_ref()?;
        if saving.is_release || later.restores.is_some() {
            return Some(saving.clone());
        }
    }
    Some(Saving::default())
}

/// The creation times of the deployments whose data suits `target`. Snapshots name these, and so do
/// the copies of a deployment without a record, for which only another image shows a release.
pub(super) fn suitable_deployments(state: &State, name: &str, target: u64) -> Vec<Timestamp> {
    let images = |entry: &Earlier| {
        let services = entry.objects()?.services.into_iter();
        Some(services.map(|spec| spec.task.container.image.to_string()).collect::<BTreeSet<_>>())
    };
    let mut entries = history(state, name).iter().skip_while(|old| old.deployment.number != target);
    let Some(first) = entries.next() else {
        return vec![present_deployment(state, name).created_at];
    };
    let own_images = images(first);
    let following = entries.take_while(|later| {
        let saving = later.deployment.saving.as_ref();
        later.outcome == Outcome::Succeeded
            && later.deployment.restores.is_none()
            && saving.map_or_else(|| images(later) == own_images, |saving| !saving.is_release)
    });
    std::iter::once(first).chain(following).map(|entry| entry.deployment.created_at).collect()
}
