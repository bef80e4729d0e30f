//! Selects the deployment to which a stack returns, and collects its objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use store::{Earlier, ObjectId, State};
use types::deployment::{Deployment, Outcome};
use types::network::NetworkTarget;
use types::secret::Content;
use types::stack::{Stack, StackObjects};

use crate::{ControlApi, Error, history};

/// Maximum number of images that are looked up at once.
const LOOKUPS_MAX: usize = 16;

/// The goal of a rollback.
pub(super) struct Target {
    pub(super) objects: StackObjects,
    /// The number of the deployment that first had these settings; `None` without a history.
    pub(super) origin: Option<u64>,
    /// A warning if the rollback skips deployments that came after the target.
    pub(super) warning: Option<String>,
}

/// The deployment with this number, or else the latest one that worked. `None` if there is no
/// earlier one.
pub(super) fn select(state: &State, name: &str, to: Option<u64>) -> Result<Option<Target>, Error> {
    let Some(stack) = state.stack_by_name(name) else { return Ok(None) };
    let entries = state.history(ObjectId::Stack(stack.id));
    let present = stack.deployment.clone().unwrap_or_default();
    let earlier = match to {
        Some(number) => history::find(entries, present.number, number)?,
        None if entries.is_empty() => return Ok(unrecorded(stack)),
        None => latest_that_worked(entries, &present).ok_or_else(|| {
            Error::Precondition(format!(
                "no other deployment of the stack has worked: select one of `swarmctl stack history \
                 {name}` with --to"
            ))
        })?,
    };
    let number = earlier.deployment.number;
    let mut objects = earlier.objects().ok_or_else(|| history::too_large(earlier))?;
    let later = entries.iter().filter(|other| other.deployment.number > number);
    for later in later.filter_map(Earlier::objects) {
        add_removed_data(&mut objects.secrets, &later.secrets);
        add_removed_data(&mut objects.configs, &later.configs);
    }
    use_present_networks(state, &mut objects);
    let skips = to.is_none() && number + 1 < present.number;
    Ok(Some(Target {
        objects,
        origin: Some(earlier.deployment.origin()),
        warning: skips
            .then(|| format!("returning to deployment {number}, and skipping the later ones")),
    }))
}

/// The target for a stack without a history, which an older daemon has deployed.
fn unrecorded(stack: &Stack) -> Option<Target> {
    Some(Target { objects: stack.previous.clone()?, origin: None, warning: None })
}

/// The latest deployment that has succeeded, among those whose settings differ from the present
/// ones. Settings are identified by their `origin`, the number of the deployment that first had
/// them. If none has succeeded, the result is the latest one that a user has just rolled back, or
/// that is unfinished and either directly precedes the present one or is older than its origin.
fn latest_that_worked<'a>(entries: &'a [Earlier], present: &Deployment) -> Option<&'a Earlier> {
    let others =
        || entries.iter().filter(|earlier| earlier.deployment.origin() != present.origin());
    let is_plausible = |earlier: &&Earlier| {
        let is_predecessor = earlier.deployment.number + 1 == present.number;
        let was_just_rolled_back = is_predecessor && present.rejects && present.restores.is_some();
        let precedes_present = is_predecessor || earlier.deployment.number < present.origin();
        was_just_rolled_back || earlier.outcome == Outcome::Unfinished && precedes_present
    };
    let worked = others().rfind(|earlier| earlier.outcome == Outcome::Succeeded);
    worked.or_else(|| others().rfind(is_plausible))
}

/// Fills in the data of secrets or configs from a later deployment. The history contains their data
/// only in the deployment right before their removal.
fn add_removed_data<Id: Copy + PartialEq>(contents: &mut [Content<Id>], later: &[Content<Id>]) {
    for content in contents.iter_mut().filter(|content| lacks_data(content)) {
        let mut complete = later.iter().filter(|other| !lacks_data(other));
        if let Some(removed) = complete.find(|other| other.id == content.id) {
            content.versions.clone_from(&removed.versions);
        }
    }
}

pub(super) fn lacks_data<Id>(content: &Content<Id>) -> bool {
    let mut versions = content.versions.iter();
    versions.any(|version| version.data.is_empty())
}

/// Replaces the IDs of networks that were removed and deployed again since.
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
    /// Fails if an image to which these objects return is gone.
    pub(super) async fn check_earlier_images(
        &self,
        state: &State,
        objects: &StackObjects,
    ) -> Result<(), Error> {
        let mut specs = BTreeMap::new();
        for spec in &objects.services {
            let image = &spec.task.container.image;
            let stored = state.service_by_name(&spec.name);
            let is_present_image =
                stored.is_some_and(|service| service.spec.task.container.image == *image);
            // An image that needs a service's credentials cannot be checked: only nodes use them.
            let mut credentials = objects.credentials.iter();
            let has_credentials = credentials.any(|kept| kept.service_name == spec.name)
                || stored.is_some_and(|service| !service.registry_auth.is_empty());
            if !is_present_image && !has_credentials {
                specs.insert(image, spec);
            }
        }
        let mut lookups = vec![];
        for spec in specs.into_values() {
            lookups.push(self.check_earlier_image(spec));
        }
        let results = futures::stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
        results.try_collect::<()>().await
    }
}
