//! Consistency between contents (secrets and configs) and the services that reference them. A
//! content has numbered versions of its data, unless it is a secret whose driver provides the data.

use std::sync::Arc;

use types::ContainerSpec;
use types::secret::{ContentId, ContentUse, ContentVersion};

use super::{Checked, Step};
use crate::{Object, ObjectId, RefusalReason};

/// Adds the stored data to all versions of a changed secret or config that have none.
pub(super) fn with_stored_data(object: Object, old: &Object) -> Checked<Object> {
    let id = object.id();
    let completed = match (object, old) {
        (Object::Secret(mut new), Object::Secret(old)) => {
            let has_all_data = fill_in_data(&mut Arc::make_mut(&mut new).versions, &old.versions);
            has_all_data.then_some(Object::Secret(new))
        }
        (Object::Config(mut new), Object::Config(old)) => {
            let has_all_data = fill_in_data(&mut Arc::make_mut(&mut new).versions, &old.versions);
            has_all_data.then_some(Object::Config(new))
        }
        (object, _) => Some(object),
    };
    completed.ok_or_else(|| (RefusalReason::Malformed, id.to_string()))
}

/// Returns false if a version has no data and none is stored.
fn fill_in_data(versions: &mut [ContentVersion], stored: &[ContentVersion]) -> bool {
    for version in versions.iter_mut().filter(|version| version.data.is_empty()) {
        match stored.iter().find(|known| known.number == version.number) {
            Some(stored) => version.clone_from(stored),
            None => return false,
        }
    }
    true
}

impl Step {
    /// Services may only reference existing versions, and referenced versions cannot be removed.
    pub(super) fn check_references(&self, object: &Object) -> Checked {
        match object {
            Object::Service(service) => {
                let mut uses = service.spec.task.container.contents();
                match uses.find(|reference| !self.version_exists(reference)) {
                    Some(missing) => Err((
                        RefusalReason::NotFound,
                        format!("{} {}", missing.id.kind(), missing.name),
                    )),
                    None => Ok(()),
                }
            }
            Object::Secret(secret) => {
                let id = ContentId::Secret(secret.id);
                self.check_versions(id, secret.spec.driver.is_some(), &secret.versions)
            }
            Object::Config(config) => {
                let has_driver = false;
                self.check_versions(ContentId::Config(config.id), has_driver, &config.versions)
            }
            Object::Node(_)
            | Object::Task(_)
            | Object::Cluster(_)
            | Object::Network(_)
            | Object::Stack(_)
            | Object::Certificate(_) => Ok(()),
        }
    }

    /// Secrets and configs that a service references cannot be removed, as in Swarm.
    pub(super) fn check_unused(&self, id: ObjectId) -> Checked {
        let content = match id {
            ObjectId::Secret(id) => ContentId::Secret(id),
            ObjectId::Config(id) => ContentId::Config(id),
            ObjectId::Node(_)
            | ObjectId::Service(_)
            | ObjectId::Task(_)
            | ObjectId::Cluster(_)
            | ObjectId::Network(_)
            | ObjectId::Stack(_)
            | ObjectId::Certificate(_) => return Ok(()),
        };
        let refers = |spec: &ContainerSpec| spec.contents().any(|used| used.id == content);
        // During a canary or blue-green deployment, the stable spec is the previous one.
        let mut specs =
            self.state.services().flat_map(|service| [&service.spec, service.stable_spec()]);
        if specs.any(|spec| refers(&spec.task.container))
            || self.state.routes_with(content).next().is_some()
        {
            return Err((RefusalReason::InUse, id.to_string()));
        }
        Ok(())
    }

    fn version_exists(&self, reference: &ContentUse<'_>) -> bool {
        match reference.id {
            ContentId::Secret(id) => self.state.secret(id).is_some_and(|secret| {
                secret.spec.driver.is_some() || secret.version(reference.version).is_some()
            }),
            ContentId::Config(id) => {
                let config = self.state.config(id);
                config.is_some_and(|config| config.version(reference.version).is_some())
            }
        }
    }

    /// Versions must remain available if a service needs them, now or for a rollback, or if an
    /// active task uses them.
    fn check_versions(
        &self,
        id: ContentId,
        has_driver: bool,
        versions: &[ContentVersion],
    ) -> Checked {
        let is_ordered = versions.windows(2).all(|pair| pair[0].number < pair[1].number);
        // A secret with a driver stores no versions, and all other contents have at least one.
        if !is_ordered || versions.is_empty() != has_driver {
            return Err((RefusalReason::Malformed, id.to_string()));
        }
        let uses_dropped_version = |spec: &ContainerSpec| {
            spec.contents().any(|used| {
                used.id == id
                    && !has_driver
                    && !versions.iter().any(|kept| kept.number == used.version)
            })
        };
        let is_needed = self.state.services().any(|service| {
            let previous = service.previous_spec.as_ref();
            uses_dropped_version(&service.spec.task.container)
                || previous.is_some_and(|spec| uses_dropped_version(&spec.task.container))
        });
        let mut live_tasks = self.state.tasks().filter(|task| !task.status.state.is_terminal());
        if is_needed || live_tasks.any(|task| uses_dropped_version(&task.spec.container)) {
            return Err((RefusalReason::InUse, id.to_string()));
        }
        Ok(())
    }
}
