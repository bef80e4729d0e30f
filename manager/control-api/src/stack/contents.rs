//! Secrets and configs of a stack: changed content becomes a new version, which services use from
//! then on.

use std::sync::Arc;

use seal::Plain;
use types::ContainerSpec;
use types::secret::{ContentId, ContentSpec};

use super::draft::Draft;
use crate::Invalid;
use crate::content::{ContentKind, Vault};

impl Draft<'_> {
    /// Creates or updates a secret or config.
    pub(super) fn content<Id: ContentKind>(
        &mut self,
        spec: &ContentSpec,
        plain: Option<&Plain>,
        vault: &Vault,
    ) {
        self.attempt(Id::KIND, &spec.name, |draft| {
            let Some(stored) = Id::by_name(&draft.state, &spec.name).cloned() else {
                let api = draft.api;
                let state = &draft.state;
                let new = api.new_content::<Id>(state, spec.clone(), plain, vault)?;
                return draft.create(Id::object(Arc::new(new)));
            };
            draft.check_member(&stored.spec.labels)?;
            Id::check(spec, plain.map(|plain| plain.len()))?;
            if spec.driver != stored.spec.driver || spec.templated != stored.spec.templated {
                let problem = "driver and template settings cannot change: use another name";
                return Err(Invalid::new("Driver", problem).into());
            }
            let id: ContentId = stored.id.into();
            let mut changed = stored.without_data();
            changed.spec.labels.clone_from(&spec.labels);
            let mut version = stored.newest();
            if let Some(plain) = plain {
                crate::route::check::new_content(
                    &draft.state,
                    id,
                    plain,
                    Some(&draft.stack),
                    draft.now,
                )?;
                // An earlier version with the same content is reused. For the certificate of a
                // route only the newest version qualifies, because routes always use that version.
                let is_certificate = draft.state.routes_with(id).next().is_some();
                let reusable_count = if is_certificate { 1 } else { stored.versions.len() };
                let mut same_version = None;
                for candidate in stored.versions.iter().rev().take(reusable_count) {
                    if vault.contains(id, candidate, plain)? {
                        same_version = Some(candidate.number);
                        break;
                    }
                }
                version = match same_version {
                    Some(same_version) => same_version,
                    None => {
                        changed.push_version(draft.now, vault.encode(id, version + 1, plain)?);
                        changed.newest()
                    }
                };
            }
            draft.versions.insert(id, version);
            let old = Id::object(stored.clone());
            if changed == stored.without_data() {
                draft.keep(&old);
                return Ok(());
            }
            draft.update(Id::object(Arc::new(changed)))
        });
    }

    /// Points references with version 0, which means the newest, to the versions with the content
    /// in the compose files. After a rollback, these are not the newest versions.
    pub(super) fn select_versions(&self, container: &mut ContainerSpec) {
        let state = &self.state;
        for reference in container.secrets.iter_mut().filter(|secret| secret.version == 0) {
            let secret = state.secret_by_name(&reference.secret_name);
            let version = secret.and_then(|secret| self.versions.get(&secret.id.into()));
            reference.version = version.copied().unwrap_or_default();
        }
        for reference in container.configs.iter_mut().filter(|config| config.version == 0) {
            let config = state.config_by_name(&reference.config_name);
            let version = config.and_then(|config| self.versions.get(&config.id.into()));
            reference.version = version.copied().unwrap_or_default();
        }
    }
}
