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

/// The deployment to which a rollback returns.
pub(super) struct Target {
    pub(super) objects: StackObjects,
    /// The number of the deployment that first had these settings; `None` without a history.
    pub(super) origin: Option<u64>,
    /// A warning if the rollback skips deployments that came after the target.
    pub(super) warning: Option<String>,
}

/// The deployment with the number `requested`, or else the latest one that worked. `None` if the
/// stack is unknown or has no earlier deployment.
pub(super) fn select(
    state: &State,
    name: &str,
    requested: Option<u64>,
) -> Result<Option<Target>, Error> {
    let Some(stack) = state.stack_by_name(name) else { return Ok(None) };
    let entries = state.history(ObjectId::Stack(stack.id));
    // Older daemons record no deployment. The default has the number 0, which matches no entry.
    let present = stack.deployment.clone().unwrap_or_default();
    let earlier = match requested {
        Some(number) => history::find_earlier(entries, present.number, number)?,
        None if entries.is_empty() => return Ok(target_without_history(stack)),
        None => latest_that_worked(entries, &present).ok_or_else(|| {
            Error::Precondition(format!(
                "no other deployment of the stack has worked: select one of `swarmctl stack \
                 history {name}` with --to"
            ))
        })?,
    };
    let number = earlier.deployment.number;
    let mut objects = earlier.objects().ok_or_else(|| history::too_large_error(earlier))?;
    let later_entries = entries.iter().filter(|other| other.deployment.number > number);
    for later in later_entries.filter_map(Earlier::objects) {
        add_removed_data(&mut objects.secrets, &later.secrets);
        add_removed_data(&mut objects.configs, &later.configs);
    }
    use_present_networks(state, &mut objects);
    let skips_deployments = requested.is_none() && number + 1 < present.number;
    let warning = skips_deployments
        .then(|| format!("returning to deployment {number}, and skipping the later ones"));
    Ok(Some(Target { objects, origin: Some(earlier.deployment.origin()), warning }))
}

/// The target for a stack without a history, which an older daemon has deployed.
fn target_without_history(stack: &Stack) -> Option<Target> {
    Some(Target { objects: stack.previous.clone()?, origin: None, warning: None })
}

/// The latest deployment that has succeeded, among those whose settings differ from the present
/// ones. Settings are identified by their `origin`, the number of the deployment that first had
/// them. If none has succeeded, the result is the latest of these substitutes:
///
/// - The predecessor, if the user has just rolled it back. A second rollback thus undoes the first.
/// - One without a result, unless the present deployment has already returned to a time before it.
///   The predecessor always counts.
fn latest_that_worked<'a>(entries: &'a [Earlier], present: &Deployment) -> Option<&'a Earlier> {
    let others =
        || entries.iter().filter(|earlier| earlier.deployment.origin() != present.origin());
    let is_substitute = |earlier: &&Earlier| {
        let is_predecessor = earlier.deployment.number + 1 == present.number;
        let was_just_rolled_back = is_predecessor && present.rejects && present.restores.is_some();
        let precedes_present = is_predecessor || earlier.deployment.number < present.origin();
        was_just_rolled_back || (earlier.outcome == Outcome::Unfinished && precedes_present)
    };
    let worked = others().rfind(|earlier| earlier.outcome == Outcome::Succeeded);
    worked.or_else(|| others().rfind(is_substitute))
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
