//! The earlier deployments of services and stacks.
//!
//! A transaction only contains the present deployment. Each manager moves the one before it into
//! the history when it applies the transaction, so that the size of a write does not depend on the
//! history.

use types::deployment::{DEPLOYMENTS_MAX, Deployment, Outcome, Working};
use types::image::{ImageName, Reference};
use types::secret::{Content, ContentId};
use types::service::labels::ROUTE;
use types::stack::STACK_LABEL;
use types::{Service, ServiceSpec, Stack, Text, Timestamp};

use crate::earlier::Earlier;
use crate::{Exposure, Object, ObjectId, State};

/// Maximum encoded size of the history of a service.
const SERVICE_BYTES_MAX: usize = 128 << 10;

/// Maximum encoded size of the history of a stack. An entry may take half of it, which is more than
/// a transaction can contain, so no entry is too large to keep the objects of its stack.
const STACK_BYTES_MAX: usize = 4 << 20;

impl State {
    /// The earlier deployments of a service or stack, oldest first.
    pub fn history(&self, id: ObjectId) -> &[Earlier] {
        match self.histories.get(&id) {
            Some(history) => history,
            None => &[],
        }
    }

    /// The last deployment of the files of its stack, if a user has given a secret or config its
    /// newest version since.
    pub fn deployment_before_update_by_hand<Id>(
        &self,
        content: &Content<Id>,
    ) -> Option<&Deployment> {
        let stack = self.stack_by_name(content.spec.labels.get(STACK_LABEL)?)?;
        let earlier = self.history(ObjectId::Stack(stack.id)).iter().map(|entry| &entry.deployment);
        let last = earlier.chain(&stack.deployment).rfind(|found| found.restores.is_none())?;
        // The versions that a deployment creates have its time.
        let is_by_hand = content.meta.version.index > last.created_index
            && content.versions.last()?.created_at != last.created_at;
        is_by_hand.then_some(last)
    }

    /// The spec that a rollback to `target` restores, before it gets its [`Exposure`].
    ///
    /// If `target` is the working version that the deployment in progress replaces, the service
    /// returns to it, with the changes that the old and the new tasks have both received since.
    pub fn restored_spec<'s>(
        &self,
        service: &'s Service,
        target: &'s ServiceSpec,
    ) -> &'s ServiceSpec {
        self.working_version(service, target).unwrap_or(target)
    }

    fn working_version<'s>(
        &self,
        service: &'s Service,
        target: &ServiceSpec,
    ) -> Option<&'s ServiceSpec> {
        service.fallback().filter(|working| {
            *working == target
                || self.origin_of(service, target) == Some(service.rollout().previous_number)
        })
    }

    /// The number of the deployment that first had this spec, if the history has it.
    fn origin_of(&self, service: &Service, spec: &ServiceSpec) -> Option<u64> {
        let has_spec =
            |entry: &&Earlier| entry.spec().is_some_and(|old| old.is_same_deployment(spec));
        let entry = self.history(ObjectId::Service(service.id)).iter().rfind(has_spec)?;
        Some(entry.deployment.origin())
    }

    /// The service after a user has requested a rollback to the spec `target`, with the result
    /// of [`Self::exposure_after_rollback`]. Unless it returns to its working version, a version
    /// that has never passed its trial (canary or blue-green) gets a new one.
    pub fn rolled_back(
        &self,
        service: &Service,
        target: &ServiceSpec,
        exposure: &Exposure,
        now: Timestamp,
    ) -> Service {
        let restored_number;
        let mut changed = if let Some(working) = self.working_version(service, target) {
            // 0 means that the number is unknown.
            restored_number = Some(service.rollout().previous_number).filter(|number| *number > 0);
            let spec = with_exposure(working, exposure, service);
            // The adjusted spec must still count as the working version.
            Service { previous_spec: Some(spec.clone()), ..service.clone() }.rolled_back(spec, now)
        } else {
            restored_number = self.origin_of(service, target);
            let entries = self.history(ObjectId::Service(service.id)).iter();
            let history = Vec::from_iter(entries.filter_map(|entry| Some((entry, entry.spec()?))));
            rolled_back_by_history(service, target, exposure, &history, now)
        };
        // Only a rollback that starts a new deployment records which one it restores.
        let present_number = service.present_deployment().number;
        if let Some(next) = changed.deployment.as_mut()
            && next.number > present_number
        {
            next.restores = restored_number;
        }
        changed
    }

    /// The images of [`Self::kept_images`] that no registry has, so that nodes keep copies of them
    /// (see [`types::TaskSpec::image_without_registry`]). The images of current specs come first.
    pub fn images_without_registry(&self) -> impl Iterator<Item = &Reference> {
        let current = self.services().map(|service| &service.spec);
        let previous = self.services().flat_map(|service| &service.previous_spec);
        let of_stacks = self.stacks().flat_map(|stack| &stack.previous);
        let specs = current.chain(previous).chain(of_stacks.flat_map(|objects| &objects.services));
        let entries = self.histories.values().flat_map(|history| history.iter());
        specs
            .filter_map(|spec| spec.task.image_without_registry())
            .chain(entries.flat_map(Earlier::images_without_registry))
    }

    /// The images of all specs that a service or stack has or can return to, with repetitions.
    pub fn kept_images(&self) -> impl Iterator<Item = &Text<ImageName>> {
        let of_services = self.services().flat_map(|service| self.images_of_service(service));
        of_services.chain(self.stacks().flat_map(|stack| self.images_of_stack(stack)))
    }

    /// The image of a service, and those of all specs to which it can return.
    pub fn images_of_service<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Text<ImageName>> {
        let specs = std::iter::once(&service.spec).chain(&service.previous_spec);
        let images = specs.map(|spec| &spec.task.container.image);
        images.chain(self.earlier_images(ObjectId::Service(service.id)))
    }

    /// The images of all deployments to which a stack can return. Their services may no longer
    /// exist.
    pub fn images_of_stack<'a>(
        &'a self,
        stack: &'a Stack,
    ) -> impl Iterator<Item = &'a Text<ImageName>> {
        let specs = stack.previous.iter().flat_map(|objects| &objects.services);
        let images = specs.map(|spec| &spec.task.container.image);
        images.chain(self.earlier_images(ObjectId::Stack(stack.id)))
    }

    fn earlier_images(&self, id: ObjectId) -> impl Iterator<Item = &Text<ImageName>> {
        self.history(id).iter().flat_map(Earlier::images)
    }

    /// The secrets and configs that earlier deployments use, with version numbers and repetitions.
    pub fn earlier_contents(&self) -> impl Iterator<Item = (ContentId, u64)> {
        let all = self.histories.values().flat_map(|history| history.iter());
        all.flat_map(|earlier| earlier.contents.iter().copied())
    }

    /// Adds the deployment that this write replaces, if any, to the history.
    pub(crate) fn extend_history(&mut self, old: Option<&Object>, new: &Object) {
        let (present, bytes_max) = match new {
            Object::Service(service) => (&service.deployment, SERVICE_BYTES_MAX),
            Object::Stack(stack) => (&stack.deployment, STACK_BYTES_MAX),
            _ => return,
        };
        let Some(present) = present else {
            // The object has no deployment if it is a stack that is being removed, or if it was
            // stored without one. Deployments are then numbered from the start.
            self.forget_history(new.id());
            return;
        };
        let Some(mut earlier) = replaced_entry(old, new, present) else { return };
        // An entry that is too large is kept without its settings: its spec or its objects.
        if earlier.size_bytes() > bytes_max / 2 {
            earlier = Earlier::new(earlier.deployment, earlier.outcome);
        }
        let mut history = self.history(new.id()).to_vec();
        history.push(earlier);
        shorten(&mut history, bytes_max);
        self.histories.insert(new.id(), history.into());
    }

    pub(crate) fn forget_history(&mut self, id: ObjectId) {
        // The map is persistent, and a removal can copy parts of it even if the key is missing.
        if self.histories.contains_key(&id) {
            self.histories.remove(&id);
        }
    }
}

/// `spec` with this exposure. If its routes become the present ones, they keep their spelling.
fn with_exposure(spec: &ServiceSpec, exposure: &Exposure, present: &Service) -> ServiceSpec {
    let mut changed = spec.clone();
    if spec.routes() != exposure.routes
        && present.spec.routes() == exposure.routes
        && let Some(label) = present.spec.labels.get(ROUTE)
    {
        changed.labels.insert(ROUTE.to_owned(), label.clone());
    }
    exposure.apply_to(&mut changed);
    changed
}

/// Rolls back to `target`, with a new trial unless the history shows that this version has worked.
fn rolled_back_by_history(
    service: &Service,
    target: &ServiceSpec,
    exposure: &Exposure,
    history: &[(&Earlier, ServiceSpec)],
    now: Timestamp,
) -> Service {
    let is_previous = service.previous_spec.as_ref() == Some(target);
    let target = with_exposure(target, exposure, service);
    // The previous spec also matches entries that differ only in older secrets.
    let is_same_version = |spec: &ServiceSpec| {
        spec.is_same_release(&target) || (is_previous && spec.task.is_only_behind(&target.task))
    };
    let mut entries =
        history.iter().filter(|(_, spec)| is_same_version(spec)).map(|(entry, _)| *entry);
    let latest_outcome = entries.clone().next_back().map(|entry| entry.outcome);
    // An unsuccessful rollback to a version is no evidence against it.
    let decisive_outcome = entries
        .rfind(|entry| entry.outcome == Outcome::Succeeded || entry.deployment.restores.is_none())
        .map(|entry| entry.outcome);
    let needs_trial = match decisive_outcome {
        None | Some(Outcome::Succeeded) => false,
        Some(Outcome::Unfinished) => !is_previous || latest_outcome == Some(Outcome::Failed),
        Some(Outcome::Failed) => true,
    };
    let as_update = needs_trial.then(|| {
        let mut spec = target.clone();
        spec.keep_backup_of(&service.spec);
        service.with_spec(spec)
    });
    let with_trial = as_update.filter(|updated| updated.open_trial().is_some());
    let mut changed = with_trial.unwrap_or_else(|| service.rolled_back(target, now));
    if let Some(rollout) = &mut changed.rollout {
        // The next deployment treats a version that has worked before as the working one.
        let has_worked = decisive_outcome == Some(Outcome::Succeeded);
        rollout.has_taken_over = has_worked && rollout.working == Working::Previous;
    }
    changed
}

/// The deployment of `old`, if `new` has a later one. `present` records the outcome of the former.
fn replaced_entry(old: Option<&Object>, new: &Object, present: &Deployment) -> Option<Earlier> {
    let entry = |before: Deployment| {
        (before.number < present.number).then(|| Earlier::new(before, present.replaced))
    };
    if let Some(old) = old.and_then(Object::as_service) {
        return Some(entry(old.present_deployment())?.with_spec(&old.spec));
    }
    let stack = new.as_stack()?;
    let before = old.and_then(|old| old.as_stack()?.deployment.clone());
    // A stack that was stored before histories existed has no deployment.
    let earlier = entry(before.unwrap_or_else(|| Deployment::unrecorded(Timestamp::default())))?;
    Some(match &stack.previous {
        Some(objects) => earlier.with_objects(objects),
        None => earlier,
    })
}

/// Removes the oldest entries, except the newest and the latest that worked. `DEPLOYMENTS_MAX`
/// includes the present deployment.
fn shorten(history: &mut Vec<Earlier>, bytes_max: usize) {
    let bytes = |history: &[Earlier]| history.iter().map(Earlier::size_bytes).sum::<usize>();
    while history.len() > 2 && (history.len() >= DEPLOYMENTS_MAX || bytes(history) > bytes_max) {
        let mut outcomes = history.iter().map(|earlier| earlier.outcome);
        let last_success = outcomes.rposition(|outcome| outcome == Outcome::Succeeded);
        let has_only_first_worked = last_success == Some(0);
        history.remove(if has_only_first_worked { 1 } else { 0 });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::{ServiceId, ServiceSpec, Version};

    use super::*;
    use crate::codec::{decode_snapshot, encode_snapshot};
    use crate::{Action, Transaction};

    const SERVICE: ServiceId = ServiceId::MAX;
    const ID: ObjectId = ObjectId::Service(SERVICE);

    fn apply(state: &mut State, action: Action) {
        let index = state.version().index + 1;
        let transaction = Transaction { now: Timestamp(index), actions: vec![action] };
        state.apply(Version { index }, &transaction).unwrap();
    }

    /// A service after `count` deployments, each with its own image and an environment variable of
    /// `bytes` bytes. `outcome` gives the result of the deployment with each number.
    fn deployed(count: u64, bytes: usize, outcome: impl Fn(u64) -> Outcome) -> State {
        let mut state = State::default();
        for number in 1..=count {
            let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
            let container = &mut Arc::make_mut(&mut spec.task).container;
            container.image = format!("web:{number}").into();
            container.env = vec![format!("A={}", "x".repeat(bytes))];
            let mut service = Service::new(SERVICE, spec);
            service.deployment =
                Some(Deployment { number, replaced: outcome(number - 1), ..Deployment::default() });
            let action = match state.service(SERVICE) {
                Some(stored) => {
                    service.meta = stored.meta;
                    Action::Update(service.into())
                }
                None => Action::Create(service.into()),
            };
            apply(&mut state, action);
        }
        state
    }

    fn numbers(state: &State) -> Vec<u64> {
        state.history(ID).iter().map(|earlier| earlier.deployment.number).collect()
    }

    #[test]
    fn history_is_bounded_and_keeps_the_latest_deployment_that_worked() {
        // The history of a service has at most 9 entries and 128 KiB.
        for (bytes, last_success, expected) in [
            (1, 14, vec![6, 7, 8, 9, 10, 11, 12, 13, 14]),
            (1, 2, vec![2, 7, 8, 9, 10, 11, 12, 13, 14]),
            (40_000, 14, vec![12, 13, 14]),
            (60_000, 2, vec![2, 14]),
        ] {
            let state = deployed(15, bytes, |number| {
                if number <= last_success { Outcome::Succeeded } else { Outcome::Failed }
            });
            assert_eq!(numbers(&state), expected, "{bytes} bytes, {last_success}");
        }
    }

    #[test]
    fn large_specs_are_listed_without_their_settings() {
        let state = deployed(2, SERVICE_BYTES_MAX, |_| Outcome::Succeeded);
        assert_eq!(numbers(&state), [1]);
        assert_eq!(state.history(ID)[0].spec(), None);
    }

    #[test]
    fn snapshot_restores_histories_with_their_images() {
        let state = deployed(3, 1, |_| Outcome::Failed);
        let restored = decode_snapshot(&encode_snapshot(&state)).unwrap();
        assert_eq!(restored.history(ID), state.history(ID));
        let images: Vec<_> = restored.kept_images().map(ToString::to_string).collect();
        assert_eq!(images, ["web:3", "web:1", "web:2"]);
    }

    #[test]
    fn images_without_registry_include_those_of_earlier_deployments() {
        let mut state = deployed(1, 1, |_| Outcome::Succeeded);
        let pinned = format!("web:2@sha256:{}", "a".repeat(64));
        for (number, image) in [(2, pinned.as_str()), (3, "web:3")] {
            let mut service = Service::clone(state.service(SERVICE).unwrap());
            Arc::make_mut(&mut service.spec.task).container.image = image.into();
            service.deployment = Some(Deployment { number, ..Deployment::default() });
            apply(&mut state, Action::Update(service.into()));
        }
        assert_eq!(state.images_without_registry().count(), 1);
    }

    #[test]
    fn history_ends_with_its_service_or_a_write_without_a_deployment() {
        let state = deployed(3, 1, |_| Outcome::Succeeded);
        let stored = Service::clone(state.service(SERVICE).unwrap());
        let unrecorded = Service { deployment: None, ..stored.clone() };
        let remove = Action::Remove { id: ID, version: None };
        for (action, expected) in [
            (Action::Update(stored.into()), 2),
            (Action::Update(unrecorded.into()), 0),
            (remove, 0),
        ] {
            let mut state = state.clone();
            apply(&mut state, action);
            assert_eq!(state.history(ID).len(), expected);
        }
    }
}
