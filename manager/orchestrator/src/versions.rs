//! The version reaper: a control loop that removes unused numbered versions of secrets and configs.
//!
//! The newest version is always kept. Others are kept while a service references them, now or in
//! the history of the service or its stack, or while a task that has not ended uses them. Routes
//! only use the newest version. If that was set by hand, the versions that the files of the stack
//! may still have are kept too, so that a deployment notices when it would bring one back.

use std::collections::BTreeSet;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::ContainerSpec;
use types::secret::{Content, ContentId};

use crate::slot::has_ended;

#[derive(Debug, Default)]
pub struct VersionReaper {
    is_dirty: bool,
}

impl Planner for VersionReaper {
    fn observe(&mut self, change: &Change) {
        // A version can lose its last user: a spec, the previous specs of a stack, or a task.
        self.is_dirty |= match (&change.old, &change.new) {
            (_, Some(Object::Secret(_) | Object::Config(_))) => true,
            (Some(Object::Stack(_)), _) => true,
            (Some(Object::Service(old)), Some(Object::Service(new))) => {
                old.spec != new.spec || old.previous_spec != new.previous_spec
            }
            (Some(Object::Service(_)), None) => true,
            (Some(Object::Task(old)), Some(Object::Task(new))) => !has_ended(old) && has_ended(new),
            (Some(Object::Task(old)), None) => !has_ended(old),
            (_, _) => false,
        };
    }

    fn resync(&mut self, _: &State) {
        self.is_dirty = true;
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        if std::mem::take(&mut self.is_dirty) {
            plan.add_independent(removals(context.state));
        }
        plan
    }
}

fn removals(state: &State) -> Vec<Action> {
    let has_old_versions = state.secrets().any(|secret| secret.versions.len() > 1)
        || state.configs().any(|config| config.versions.len() > 1);
    if !has_old_versions {
        return vec![];
    }
    // A scan of many tasks leaves the async thread, which Raft also needs.
    let needed = store::without_delaying_raft(state.tasks_count(), || needed_versions(state));
    let secrets = state.secrets().filter_map(|secret| without_unneeded(secret, &needed));
    let configs = state.configs().filter_map(|config| without_unneeded(config, &needed));
    secrets.map(Object::from).chain(configs.map(Object::from)).map(Action::Update).collect()
}

/// Secrets and configs, each with the number of a version that must be kept.
type Needed = BTreeSet<(ContentId, u64)>;

fn needed_versions(state: &State) -> Needed {
    let mut needed = Needed::new();
    let mut add_versions_of = |spec: &ContainerSpec| {
        needed.extend(spec.contents().map(|used| (used.id, used.version)));
    };
    for service in state.services() {
        add_versions_of(&service.spec.task.container);
        if let Some(previous) = &service.previous_spec {
            add_versions_of(&previous.task.container);
        }
    }
    for previous in state.stacks().filter_map(|stack| stack.previous.as_ref()) {
        for spec in &previous.services {
            add_versions_of(&spec.task.container);
        }
    }
    for task in state.tasks().filter(|task| !has_ended(task)) {
        add_versions_of(&task.spec.container);
    }
    // Users can also roll back to earlier deployments, whose specs the store keeps.
    needed.extend(state.earlier_contents());
    needed.extend(state.secrets().flat_map(|secret| versions_in_files(state, secret)));
    needed.extend(state.configs().flat_map(|config| versions_in_files(state, config)));
    needed
}

/// For the file of a route that was updated by hand, the last deployed version. The one before the
/// newest is included, because a deployment of files that already have it leaves no record.
fn versions_in_files<Id: Copy + Into<ContentId>>(state: &State, content: &Content<Id>) -> Needed {
    let id = content.id.into();
    let [older @ .., _newest] = &content.versions[..] else { return Needed::new() };
    let last = state.deployment_before_update_by_hand(content);
    let Some(last) = last.filter(|_| !older.is_empty() && state.routes_with(id).next().is_some())
    else {
        return Needed::new();
    };
    let deployed = older.iter().rfind(|version| version.created_at <= last.created_at);
    deployed.into_iter().chain(older.last()).map(|version| (id, version.number)).collect()
}

/// The secret or config with the versions to keep, and without data, which the store preserves.
/// `None` if all are kept.
fn without_unneeded<Id: Copy + Into<ContentId>>(
    content: &Content<Id>,
    needed: &Needed,
) -> Option<Content<Id>> {
    let id = content.id.into();
    let newest = content.newest();
    let mut kept = content.without_data();
    kept.versions
        .retain(|version| version.number == newest || needed.contains(&(id, version.number)));
    (kept.versions.len() < content.versions.len()).then_some(kept)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::secret::{ContentVersion, ReferenceTarget, SecretReference};
    use types::{Meta, Secret, SecretBytes, SecretId, SecretSpec, Timestamp, Version};

    use super::*;

    /// A secret with the versions 1 to 4, and a service that has `used` one, and a `previous` one.
    fn state_with(used: Option<u64>, previous: Option<u64>) -> State {
        let new_version = |number| ContentVersion {
            number,
            created_at: Timestamp::default(),
            data: SecretBytes::new(vec![1]),
        };
        let secret = Secret {
            id: SecretId::from_number(1),
            meta: Meta::default(),
            spec: SecretSpec { name: "db".into(), ..SecretSpec::default() },
            versions: (1..=4).map(new_version).collect(),
        };
        let spec_using = |number: Option<u64>| {
            let mut spec =
                types::ServiceSpec { name: "web".into(), ..types::ServiceSpec::default() };
            let container = &mut Arc::make_mut(&mut spec.task).container;
            container.secrets.extend(number.map(|version| SecretReference {
                secret_id: SecretId::from_number(1),
                secret_name: "db".into(),
                version,
                target: ReferenceTarget::Env("DB".into()),
            }));
            spec
        };
        let service = types::Service {
            previous_spec: previous.map(|number| spec_using(Some(number))),
            ..types::Service::new(types::ServiceId::from_number(1), spec_using(used))
        };
        let mut state = State::default();
        let actions = vec![Action::Create(secret.into()), Action::Create(service.into())];
        let transaction = store::Transaction { now: Timestamp(1), actions };
        state.apply(Version { index: 1 }, &transaction).unwrap();
        state
    }

    #[test]
    fn only_used_versions_and_the_newest_are_kept() {
        for (used, previous, kept) in [
            (None, None, vec![4]),
            (Some(2), None, vec![2, 4]),
            (Some(4), Some(3), vec![3, 4]),
            (Some(1), Some(2), vec![1, 2, 4]),
        ] {
            let mut state = state_with(used, previous);
            let actions = removals(&state);
            assert_eq!(actions.len(), 1);
            let transaction = store::Transaction { now: Timestamp(2), actions };
            state.apply(Version { index: 2 }, &transaction).unwrap();
            let secret = state.secret(SecretId::from_number(1)).unwrap();
            let numbers: Vec<_> = secret.versions.iter().map(|version| version.number).collect();
            assert_eq!(numbers, kept);
            assert!(secret.versions.iter().all(|version| !version.data.is_empty()), "data is kept");
            assert_eq!(removals(&state), [], "nothing remains to be removed");
        }
    }
}
