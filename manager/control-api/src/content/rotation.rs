//! Gives services another version of a secret or config.
//!
//! A login may only become valid through a migration. So an awaited migration that gets the version
//! runs again, and its dependents wait for it, as in a deployment of their stack.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::State;
use types::deployment::{Outcome, Rollout, Stage};
use types::secret::ContentId;
use types::{ContainerSpec, Service, ServiceId, ServiceSpec, Timestamp};

use super::uses;
use crate::migration;

#[derive(Clone, Copy)]
pub(super) struct Rotation<'a> {
    pub(super) id: ContentId,
    pub(super) version: u64,
    /// `None` selects all services.
    pub(super) selected: Option<&'a BTreeSet<ServiceId>>,
}

/// The part of a service in a rotation. Several transactions write the services in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Independent,
    Migration,
    Follower,
}

impl Rotation<'_> {
    /// The services that still need a change, with that change.
    pub(super) fn changed_services(
        self,
        state: &State,
        now: Timestamp,
    ) -> impl Iterator<Item = Service> {
        let migrations = self.migrations(state);
        let followers: BTreeSet<&str> = migrations
            .iter()
            .flat_map(|first| migration::followers(state, first).into_keys())
            .collect();
        let mut parts = vec![];
        for service in state.services().filter(|service| self.selects(service)) {
            let part = if migrations.iter().any(|other| other.id == service.id) {
                Part::Migration
            } else if followers.contains(service.spec.name.as_str()) && !service.spec.mode.is_job()
            {
                Part::Follower
            } else {
                Part::Independent
            };
            parts.push((part, service));
        }
        parts.sort_by_key(|(part, _)| *part);
        parts.into_iter().filter_map(move |(part, service)| self.changed(state, service, part, now))
    }

    /// The warnings for the migrations whose next run may not start, or is likely to fail.
    pub(super) fn warnings(self, state: &State) -> Vec<String> {
        let warning = |service: &Service| {
            self.with_version(&service.spec)?;
            if !state.migrating_tasks(service).is_empty() {
                return Some(migration::waiting_warning(service));
            }
            (service.stage() == Stage::Skipped).then(|| {
                format!(
                    "{} runs in the version that a rollback has restored: if it refuses the present \
                     data, deploy the new content with the latest migrations",
                    service.spec.name
                )
            })
        };
        self.migrations(state).into_iter().filter_map(warning).collect()
    }

    fn selects(self, service: &Service) -> bool {
        self.selected.is_none_or(|selected| selected.contains(&service.id))
    }

    fn migrations(self, state: &State) -> Vec<&Service> {
        let takes_part = |service: &&Service| {
            self.selects(service)
                && uses(&service.spec.task.container, self.id)
                && migration::is_awaited(state, service)
        };
        state.services().map(Arc::as_ref).filter(takes_part).collect()
    }

    fn changed(
        self,
        state: &State,
        service: &Service,
        part: Part,
        now: Timestamp,
    ) -> Option<Service> {
        if !uses(&service.spec.task.container, self.id) {
            // The spec being deployed no longer uses the secret, but a rollback would use it again.
            let previous = self.with_version(fallback_using_secret(service, self.id)?)?;
            return Some(Service { previous_spec: Some(previous), ..service.clone() });
        }
        let changed = match (part, self.with_version(&service.spec)) {
            (Part::Independent, Some(spec)) => return Some(service.with_spec(spec)),
            (Part::Migration, Some(spec)) if spec.mode.is_job() => {
                service.with_deployed_spec(spec).repeated(now)
            }
            (Part::Migration | Part::Follower, Some(spec)) => service.with_deployed_spec(spec),
            // The repetition of a failed update continues with the migration.
            (Part::Migration, None) if state.has_failed_run(service) => {
                let repeated = service.repeated(now);
                let rollout = Rollout { outcome: Outcome::Unfinished, ..repeated.rollout() };
                Service { rollout: Some(rollout), ..repeated }
            }
            (Part::Independent, None) if self.selected.is_some() && service.stage().is_held() => {
                return self.without_migration(service);
            }
            (_, None) => return None,
        };
        Some(changed.queued(Stage::Waiting, state.moment(now)))
    }

    /// A waiting service that the user has selected without its migration. If it also waits with
    /// another change, only the version that works gets a secret.
    fn without_migration(self, service: &Service) -> Option<Service> {
        let working = self.with_version(service.fallback()?)?;
        if working.task == service.spec.task {
            return Some(service.clone().with_stage(Stage::Free));
        }
        fallback_using_secret(service, self.id)?;
        Some(Service { previous_spec: Some(working), ..service.clone() })
    }

    /// The spec with the version, unless it needs no change.
    fn with_version(self, spec: &ServiceSpec) -> Option<ServiceSpec> {
        let mut contents = spec.task.container.contents();
        contents.any(|used| used.id == self.id && used.version != self.version).then(|| {
            let mut changed = spec.clone();
            set_version(&mut Arc::make_mut(&mut changed.task).container, self.id, self.version);
            changed
        })
    }
}

/// The spec to which a running deployment would roll back, if it uses this secret and must get its
/// new version. `None` for a config: a rollback also restores the version of a config.
pub(super) fn fallback_using_secret(service: &Service, id: ContentId) -> Option<&ServiceSpec> {
    match id {
        ContentId::Secret(_) => service.fallback().filter(|spec| uses(&spec.task.container, id)),
        ContentId::Config(_) => None,
    }
}

/// Updates the version in all references to a secret or config.
fn set_version(container: &mut ContainerSpec, id: ContentId, version: u64) {
    for reference in &mut container.secrets {
        if id == ContentId::Secret(reference.secret_id) {
            reference.version = version;
        }
    }
    for reference in &mut container.configs {
        if id == ContentId::Config(reference.config_id) {
            reference.version = version;
        }
    }
}
