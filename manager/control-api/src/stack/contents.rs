//! Secrets and configs of a stack: changed content becomes a new version, which services use from
//! then on.

use std::sync::Arc;

use seal::Plain;
use types::risk::{Risk, RiskKind};
use types::secret::{Content, ContentId, ContentSpec};
use types::{ContainerSpec, ServiceSpec};

use super::draft::Draft;
use super::inputs::ServiceInput;
use crate::content::{ContentKind, NEWEST_VERSION, Vault};
use crate::route::check::check_new_content;
use crate::{Error, Invalid};

impl Draft<'_> {
    /// Creates or updates a secret or config. `plain` is its data, unless a driver provides that.
    /// `services` are those that the stack will have.
    pub(super) fn deploy_content<Id: ContentKind>(
        &mut self,
        spec: &ContentSpec,
        plain: Option<&Plain>,
        vault: &Vault,
        services: &[ServiceInput],
    ) -> Result<(), Error> {
        let Some(stored) = Id::by_name(&self.state, &spec.name).cloned() else {
            let new = self.api.new_content::<Id>(&self.state, spec.clone(), plain, vault)?;
            return self.create(Id::object(Arc::new(new)));
        };
        self.check_ownership(&stored.spec.labels)?;
        Id::check(spec, plain.map(|plain| plain.len()))?;
        if spec.driver != stored.spec.driver || spec.templated != stored.spec.templated {
            let problem = "driver and template settings cannot change: use another name";
            return Err(Invalid::new("Driver", problem).into());
        }
        let id: ContentId = stored.id.into();
        // The store keeps the data of existing versions, so an update can omit it.
        let unchanged = stored.without_data();
        let mut changed = unchanged.clone();
        changed.spec.labels.clone_from(&spec.labels);
        let mut reused = None;
        if let Some(plain) = plain {
            // Routes that use this secret or config must accept the new content.
            crate::route::files::check_new_content(&self.state, id, plain)?;
            check_new_content(&self.state, id, plain, Some(&self.stack), self.now)?;
            reused = version_with(&stored, plain, vault)?;
            // Routes always use the newest version, so earlier content becomes a new one for them.
            if reused.is_some_and(|number| number != stored.newest())
                && let Some(service) = self.service_with_route_for(id, services)
            {
                reused = None;
                if self.before.deployment_before_update_by_hand(&stored).is_some() {
                    self.changes.risks.push(undone(id, &spec.name, service));
                }
            }
            if reused.is_none() {
                changed.push_version(self.now, vault.encode(id, stored.newest() + 1, plain)?);
            }
        }
        self.content_versions.insert(id, reused.unwrap_or(changed.newest()));
        if changed == unchanged {
            self.keep(&Id::object(stored));
            return Ok(());
        }
        self.update(Id::object(Arc::new(changed)))
    }

    /// The name of a service with a present or a new route that uses this secret or config.
    fn service_with_route_for(&self, id: ContentId, planned: &[ServiceInput]) -> Option<String> {
        let present = self.state.routes_with(id).map(|(_, service)| &service.spec);
        let uses = |spec: &&ServiceSpec| {
            spec.routes().iter().any(|route| self.state.is_file_of(id, route))
        };
        let mut users = present.chain(planned.iter().map(|input| &input.spec).filter(uses));
        users.next().map(|spec| spec.name.clone())
    }

    /// Gives each reference without a fixed version the version that has the content from the
    /// compose files, which can be an older one. References to outside the stack stay as they are.
    pub(super) fn select_versions(&self, container: &mut ContainerSpec) {
        let select = |version: &mut u64, id: Option<ContentId>| {
            let selected = id.and_then(|id| self.content_versions.get(&id));
            if let (NEWEST_VERSION, Some(selected)) = (*version, selected) {
                *version = *selected;
            }
        };
        for reference in &mut container.secrets {
            let secret = self.state.secret_by_name(&reference.secret_name);
            select(&mut reference.version, secret.map(|secret| secret.id.into()));
        }
        for reference in &mut container.configs {
            let config = self.state.config_by_name(&reference.config_name);
            select(&mut reference.version, config.map(|config| config.id.into()));
        }
    }
}

/// The number of the latest version that already has this content.
fn version_with<Id: ContentKind>(
    stored: &Content<Id>,
    plain: &Plain,
    vault: &Vault,
) -> Result<Option<u64>, Error> {
    for candidate in stored.versions.iter().rev() {
        if vault.has_content(stored.id.into(), candidate, plain)? {
            return Ok(Some(candidate.number));
        }
    }
    Ok(None)
}

/// The risk that the files bring back what a user has replaced, such as a password that has leaked.
/// No spec shows this, because routes do not name a version.
fn undone(id: ContentId, name: &str, service: String) -> Risk {
    let subject = format!("{} {name}", id.kind());
    Risk {
        kind: RiskKind::Undone,
        nodes: vec![],
        is_accepted: false,
        problem: format!("the files undo a change by hand of service {service} ({subject})"),
        remedy: "to keep it, put it into the files".to_owned(),
        service,
        subject,
    }
}
