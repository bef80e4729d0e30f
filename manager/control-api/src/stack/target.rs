//! Selects the deployment to which a stack returns, and collects its objects.
//!
//! A rollback undoes the last change. The first of these cases applies:
//!
//! 1. Services were changed by hand since the present deployment. They return to it.
//! 2. The present deployment is a rollback that has not ended. It continues.
//! 3. The stack returns to the latest deployment in its history that has worked.
//!
//! Settings are identified by their `origin`, the number of the deployment that first had them. If
//! deployment 3 has rolled back 2, its origin is 1. Going back from 4 leads to 3, and never to 2.
//! [`ancestry`] has the search for the third case.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use store::{Earlier, Kind, ObjectId, State};
use types::change_plan::ObjectEffect;
use types::deployment::{Deployment, Outcome, Working};
use types::network::NetworkTarget;
use types::secret::Content;
use types::stack::{Stack, StackObjects};
use types::update::UpdateState;
use types::{Service, ServiceSpec};

use super::ancestry;
use super::history::present_entry;
use super::stopped::{closed_error, is_stopped};
use crate::plan::fields::REPLICAS_FIELD;
use crate::service::stack_services;
use crate::{ControlApi, Error, history};

/// Maximum number of images that are looked up at once.
const LOOKUPS_MAX: usize = 16;

/// The deployment that a user requests in a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackGoal {
    Number(u64),
    /// The latest one that worked before the present settings. A second rollback goes further back.
    Earlier,
    /// The latest one with other settings that worked. A second rollback can undo the first.
    Other,
}

impl From<Option<u64>> for RollbackGoal {
    fn from(number: Option<u64>) -> Self {
        number.map_or(Self::Other, Self::Number)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    AllObjects,
    /// Networks, secrets and configs stay as they are.
    Services,
}

/// The deployment to which a rollback returns.
pub(super) struct Target {
    pub(super) objects: StackObjects,
    pub(super) scope: Scope,
    /// A sentence for the user.
    pub(super) description: String,
    /// The number of the deployment that first had these settings; `None` without a history.
    pub(super) origin: Option<u64>,
    /// The number of the deployment in the history; `None` if the target is the present one.
    pub(super) number: Option<u64>,
    pub(super) warnings: Vec<String>,
}

/// The target of a rollback. `None` if the stack is unknown or has no earlier deployment.
pub(super) fn select(
    state: &State,
    name: &str,
    goal: RollbackGoal,
) -> Result<Option<Target>, Error> {
    let Some(stack) = state.stack_by_name(name) else { return Ok(None) };
    if let Some(source) = &stack.environment.unmasked {
        return Err(closed_error(name, source));
    }
    let entries = state.history(ObjectId::Stack(stack.id));
    // A stored stack can lack a deployment. The default has the number 0, which matches no entry.
    let present = stack.deployment.clone().unwrap_or_default();
    let accepts_present = match goal {
        RollbackGoal::Number(number) => number == present.number,
        RollbackGoal::Earlier | RollbackGoal::Other => {
            match present_entry(state, state, name).outcome {
                Outcome::Succeeded => true,
                Outcome::Unfinished => present.restores.is_some() || entries.is_empty(),
                Outcome::Failed => false,
            }
        }
    };
    if accepts_present
        && stack.deployment.is_some()
        && let Some(target) = without_changes_by_hand(state, name, &present)
    {
        return Ok(Some(target));
    }
    if let Some(target) = unfinished_rollback(state, stack, &present, goal) {
        return Ok(Some(target));
    }
    let earlier = match goal {
        RollbackGoal::Number(number) => history::find_earlier(entries, present.number, number)?,
        _ if entries.is_empty() => return Ok(target_without_history(stack)),
        RollbackGoal::Earlier | RollbackGoal::Other => {
            ancestry::select(state, stack, &present, goal).ok_or_else(|| {
                let which = if goal == RollbackGoal::Earlier { "earlier" } else { "other" };
                Error::Precondition(format!(
                    "no {which} deployment of the stack has worked: select one of `swarmctl stack \
                     history {name}` with --to"
                ))
            })?
        }
    };
    target_in_history(state, stack, earlier).map(Some)
}

fn target_in_history(state: &State, stack: &Stack, earlier: &Earlier) -> Result<Target, Error> {
    let name = &stack.name;
    let entries = state.history(ObjectId::Stack(stack.id));
    let number = earlier.deployment.number;
    let mut objects = earlier.objects().ok_or_else(|| history::too_large_error(earlier))?;
    let later_entries = entries.iter().filter(|other| other.deployment.number > number);
    for later in later_entries.filter_map(Earlier::objects) {
        add_removed_data(&mut objects.secrets, &later.secrets);
        add_removed_data(&mut objects.configs, &later.configs);
    }
    use_present_networks(state, &mut objects);
    let mut warnings = keep_recreated_services(state, stack, earlier, &mut objects);
    keep_resumed_services(state, entries, earlier, &mut objects);
    if earlier.outcome == Outcome::Failed {
        warnings.push(format!(
            "deployment {number} has not succeeded, and returns as it ended, without the changes \
             that its services had rolled back: to try all of it again, deploy its files"
        ));
    }
    let origin = earlier.deployment.origin();
    let description = if origin == number {
        format!("Stack {name} returns to deployment {number}.")
    } else {
        format!("Stack {name} returns to deployment {number}, which has restored {origin}.")
    };
    Ok(Target {
        objects,
        scope: Scope::AllObjects,
        description,
        origin: Some(origin),
        number: Some(number),
        warnings,
    })
}

/// The history has the objects at the end of a deployment, so it lacks a service that a user has
/// removed by hand. If that exists again, this adds its present spec, and returns a warning.
fn keep_recreated_services(
    state: &State,
    stack: &Stack,
    target: &Earlier,
    objects: &mut StackObjects,
) -> Vec<String> {
    let number = target.deployment.number;
    let changes = store::decode_changes(&target.deployment);
    // A list with a warning is incomplete, and may lack removals.
    let predecessor = state
        .history(ObjectId::Stack(stack.id))
        .iter()
        .find(|entry| entry.deployment.number + 1 == number && changes.warnings.is_empty());
    let inherited = predecessor.and_then(Earlier::objects).into_iter().flat_map(|old| old.services);
    let mut missing: BTreeSet<String> = inherited.map(|spec| spec.name).collect();
    for object in changes.objects.iter().filter(|object| object.kind == Kind::Service.to_string()) {
        if object.effect == ObjectEffect::Remove {
            missing.remove(&object.name);
        } else {
            missing.insert(object.name.clone());
        }
    }
    for spec in &objects.services {
        missing.remove(&spec.name);
    }
    let mut warnings = vec![];
    for service in stack_services(state, &stack.name) {
        let spec = service.fallback().unwrap_or(&service.spec);
        let awaits_first_start =
            service.stage().is_held() && service.rollout().working == Working::Neither;
        if missing.contains(&spec.name) && !awaits_first_start {
            objects.services.push(spec.clone());
            warnings.push(format!(
                "service {} keeps later settings, because `service rm` has deleted those of \
                 deployment {number}",
                spec.name
            ));
        }
    }
    warnings
}

/// Gives the services that a user had scaled to zero during the `target` deployment their present
/// scale. Such a pause, as for maintenance, was no part of that release.
fn keep_resumed_services(
    state: &State,
    entries: &[Earlier],
    target: &Earlier,
    objects: &mut StackObjects,
) {
    let has_no_replicas = |spec: &ServiceSpec| spec.mode.replicas() == Some(0);
    let changes = store::decode_changes(&target.deployment);
    let predecessor =
        entries.iter().find(|entry| entry.deployment.number + 1 == target.deployment.number);
    let inherited = predecessor.and_then(Earlier::objects).unwrap_or_default().services;
    for spec in objects.services.iter_mut().filter(|spec| has_no_replicas(spec)) {
        let own = changes.objects.iter().filter(|object| object.name == spec.name);
        let scaling =
            own.flat_map(|object| &object.fields).find(|change| change.field == REPLICAS_FIELD);
        let is_from_files = match scaling {
            Some(change) => change.new.as_deref() == Some("0"),
            None => inherited.iter().any(|old| old.name == spec.name && has_no_replicas(old)),
        };
        if !is_from_files && let Some(present) = state.service_by_name(&spec.name) {
            spec.mode = present.spec.mode;
        }
    }
}

/// The target for a stack that was stored before histories existed.
fn target_without_history(stack: &Stack) -> Option<Target> {
    Some(Target {
        objects: stack.previous.clone()?,
        scope: Scope::AllObjects,
        description: format!("Stack {} returns to its previous deployment.", stack.name),
        origin: None,
        number: None,
        warnings: vec![],
    })
}

/// The target that only undoes the changes of single services since the `present` deployment. `None`
/// if there are none, or if the user has begun to leave that deployment with `service rollback`.
fn without_changes_by_hand(state: &State, name: &str, present: &Deployment) -> Option<Target> {
    let mut services = vec![];
    let mut changed = vec![];
    let mut warnings = vec![];
    for service in stack_services(state, name) {
        let own = service.present_deployment();
        let entries = state.history(ObjectId::Service(service.id));
        let is_later = |deployment: &Deployment| deployment.is_after(present);
        let entry = entries.iter().rfind(|entry| !is_later(&entry.deployment)).or(entries.first());
        let Some(entry) = entry.filter(|_| is_later(&own)) else {
            services.push(service.spec.clone());
            continue;
        };
        if own.origin() < entry.deployment.origin() {
            return None;
        }
        // The entry lacks a spec that is very large.
        let spec = entry.spec().or_else(|| service.previous_spec.clone());
        let Some(spec) = spec.filter(|spec| has_other_settings(spec, &service.spec)) else {
            services.push(service.spec.clone());
            continue;
        };
        if is_later(&entry.deployment) {
            warnings.push(format!(
                "service {} returns to the oldest settings in its history, which are later ones",
                spec.name
            ));
        }
        changed.push(service.spec.name.as_str());
        services.push(ServiceSpec { mode: service.spec.mode, ..spec });
    }
    changed.sort_unstable();
    (!changed.is_empty()).then(|| Target {
        objects: StackObjects { services, ..StackObjects::default() },
        scope: Scope::Services,
        description: format!(
            "Stack {name} returns to deployment {}, without the later changes of {}.",
            present.number,
            changed.join(", ")
        ),
        origin: Some(present.origin()),
        number: None,
        warnings,
    })
}

/// Whether `new` differs in more than its scale, restarts, protections and maintenance. An operator
/// tries these on a bad release, and then still expects a rollback to remove that release.
fn has_other_settings(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let mut restarted = ServiceSpec { mode: new.mode, ..old.clone() };
    Arc::make_mut(&mut restarted.task).force_update = new.task.force_update;
    !history::is_same_but_for_protections(&restarted, new)
}

/// The `present` deployment as a target, if it is a rollback that the request repeats.
fn unfinished_rollback(
    state: &State,
    stack: &Stack,
    present: &Deployment,
    goal: RollbackGoal,
) -> Option<Target> {
    let origin = present.restores?;
    let name = &stack.name;
    let entries = state.history(ObjectId::Stack(stack.id));
    // A move forward, as to a release that has failed before, can be rolled back like an update.
    let goes_backward = entries.last().is_some_and(|last| origin <= last.deployment.origin());
    let has_worked = |entry: &Earlier| {
        entry.deployment.origin() == origin && entry.outcome == Outcome::Succeeded
    };
    let is_repetition = match goal {
        RollbackGoal::Number(_) => false,
        RollbackGoal::Earlier => goes_backward,
        RollbackGoal::Other => goes_backward || entries.iter().any(has_worked),
    };
    let is_unfinished = |service: &Arc<Service>| {
        let has_part = service.present_deployment().created_at == present.created_at
            && !service.spec.mode.is_job()
            && service.open_trial().is_none();
        match (service.update_state(), service.rollout().outcome) {
            (Some(UpdateState::RollbackStarted), _) => true,
            (Some(UpdateState::RollbackPaused), _) => goal == RollbackGoal::Earlier,
            // A service that the rollback has created again has no update.
            (None, Outcome::Unfinished) => has_part,
            (_, Outcome::Failed) => has_part && goal == RollbackGoal::Earlier,
            (_, Outcome::Succeeded | Outcome::Unfinished) => false,
        }
    };
    let continues = is_repetition && stack_services(state, name).any(is_unfinished);
    let starts_stopped = !matches!(goal, RollbackGoal::Number(_)) && is_stopped(state, name);
    if !continues && !starts_stopped {
        return None;
    }
    let services = stack_services(state, name).map(|service| service.spec.clone()).collect();
    Some(Target {
        objects: StackObjects { services, ..StackObjects::default() },
        scope: Scope::Services,
        description: format!("Stack {name} is already returning to deployment {origin}."),
        origin: Some(origin),
        number: None,
        warnings: vec![],
    })
}

/// Fills in the data of removed secrets or configs from a later deployment. While they exist, the
/// store has their data, so the history only has it in the deployment right before their removal.
fn add_removed_data<Id: Copy + PartialEq>(contents: &mut [Content<Id>], later: &[Content<Id>]) {
    for content in contents.iter_mut().filter(|content| lacks_data(content)) {
        let is_complete_copy = |other: &&Content<Id>| other.id == content.id && !lacks_data(other);
        if let Some(copy) = later.iter().find(is_complete_copy) {
            content.versions.clone_from(&copy.versions);
        }
    }
}

/// Whether the history has left out the data of a version. Stored data is never empty.
pub(super) fn lacks_data<Id>(content: &Content<Id>) -> bool {
    content.versions.iter().any(|version| version.data.is_empty())
}

/// Replaces the IDs of networks that were removed and deployed again since the target deployment.
fn use_present_networks(state: &State, objects: &mut StackObjects) {
    for network in &mut objects.networks {
        let present = state
            .network_by_name(&network.spec.name)
            .filter(|other| other.id != network.id && other.spec == network.spec);
        let Some(present) = present else { continue };
        for spec in &mut objects.services {
            for attachment in &mut Arc::make_mut(&mut spec.task).networks {
                if attachment.target.id() == Some(network.id) {
                    attachment.target = NetworkTarget::Id(present.id);
                }
            }
        }
        network.id = present.id;
    }
}

impl ControlApi {
    /// Fails if one of the services in `objects` needs an image that is no longer available.
    pub(super) async fn check_earlier_images(
        &self,
        state: &State,
        objects: &StackObjects,
    ) -> Result<(), Error> {
        let mut spec_by_image = BTreeMap::new();
        for spec in &objects.services {
            let image = &spec.task.container.image;
            let stored = state.service_by_name(&spec.name);
            let is_present_image =
                stored.is_some_and(|service| service.spec.task.container.image == *image);
            // The check does not use the logins of services, so it would fail for a private image.
            let mut credentials = objects.credentials.iter();
            let has_credentials = credentials.any(|entry| entry.service_name == spec.name)
                || stored.is_some_and(|service| !service.logins.is_empty());
            if !is_present_image && !has_credentials {
                spec_by_image.insert(image, spec);
            }
        }
        let mut lookups = vec![];
        for spec in spec_by_image.into_values() {
            lookups.push(self.check_earlier_image(spec));
        }
        let results = futures::stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
        results.try_collect::<()>().await
    }
}
