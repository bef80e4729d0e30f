//! Consistency between contents (secrets and configs) and the services that reference them. A
//! content has numbered versions of its data, unless it is a secret whose driver provides the data.

use std::sync::Arc;

use types::ContainerSpec;
use types::secret::{ContentId, ContentUse, ContentVersion};

use super::{Checked, Draft};
use crate::{Object, ObjectId, RefusalReason};

/// Completes an update of a secret or config. To keep proposals small, it omits the data of the
/// versions that are already stored.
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
    completed.ok_or_else(|| malformed(id))
}

fn malformed(id: impl std::fmt::Display) -> (RefusalReason, String) {
    (RefusalReason::Malformed, id.to_string())
}

/// Returns false if a version has no data and none is stored.
fn fill_in_data(versions: &mut [ContentVersion], stored: &[ContentVersion]) -> bool {
    for version in versions.iter_mut().filter(|version| version.data.is_empty()) {
        match stored.iter().find(|old| old.number == version.number) {
            Some(old) => version.clone_from(old),
            None => return false,
        }
    }
    true
}

impl Draft {
    /// Services may only reference existing versions, and referenced versions cannot be removed.
    pub(super) fn check_references(&self, object: &Object) -> Checked {
        match object {
            Object::Service(service) => {
                let mut references = service.spec.task.container.contents();
                let missing = references.find(|reference| !self.version_exists(reference));
                let Some(missing) = missing else { return Ok(()) };
                Err((RefusalReason::NotFound, format!("{} {}", missing.id.kind(), missing.name)))
            }
            // A secret with a driver stores no versions, so none can be lost.
            Object::Secret(secret) if secret.spec.driver.is_some() => {
                if secret.versions.is_empty() {
                    Ok(())
                } else {
                    Err(malformed(ContentId::Secret(secret.id)))
                }
            }
            Object::Secret(secret) => {
                self.check_versions(ContentId::Secret(secret.id), &secret.versions)
            }
            Object::Config(config) => {
                self.check_versions(ContentId::Config(config.id), &config.versions)
            }
            Object::Node(_)
            | Object::Task(_)
            | Object::Cluster(_)
            | Object::Network(_)
            | Object::Stack(_)
            | Object::Certificate(_) => Ok(()),
        }
    }

    /// A content cannot be removed while a service, or a route for its certificate, uses it.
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
        let refers =
            |spec: &ContainerSpec| spec.contents().any(|reference| reference.id == content);
        // During a canary or blue-green deployment, the tasks of the previous spec still run too.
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
    fn check_versions(&self, id: ContentId, versions: &[ContentVersion]) -> Checked {
        let is_ordered = versions.windows(2).all(|pair| pair[0].number < pair[1].number);
        if !is_ordered || versions.is_empty() {
            return Err(malformed(id));
        }
        let uses_dropped_version = |spec: &ContainerSpec| {
            spec.contents().any(|reference| {
                reference.id == id && !versions.iter().any(|kept| kept.number == reference.version)
            })
        };
        let is_needed_by_service = self.state.services().any(|service| {
            let previous = service.previous_spec.as_ref();
            uses_dropped_version(&service.spec.task.container)
                || previous.is_some_and(|spec| uses_dropped_version(&spec.task.container))
        });
        let mut live_tasks = self.state.tasks().filter(|task| !task.status.state.is_terminal());
        if is_needed_by_service || live_tasks.any(|task| uses_dropped_version(&task.spec.container))
        {
            return Err((RefusalReason::InUse, id.to_string()));
        }
        Ok(())
    }
}
