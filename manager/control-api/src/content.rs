//! Code that secrets and configs share: versions, usage by services, and updates of these services.
//!
//! The type [`Content`] is a secret or a config. Its data has numbered versions, from 1, which are
//! unrelated to [`Version`], the store index at which the object last changed.

mod kind;
mod reference;
mod vault;

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message as _;
use seal::{Plain, StoreKey};
use store::{Action, Kind, Object, State, TRANSACTION_ACTIONS_MAX, TRANSACTION_BYTES_MAX};
use types::feature_level::RELEASE_LEVEL;
use types::filter::{self, Filter, Filters};
use types::secret::{Content, ContentId, ContentSpec};
use types::{Cluster, ContainerSpec, Meta, SecretBytes, Service, ServiceId, ServiceSpec, Version};

use crate::api::STALE_RETRIES_MAX;
use crate::service::{redacted, settings};
use crate::{ControlApi, Error, Invalid, key, validate};

pub(crate) use kind::ContentKind;
pub(crate) use reference::resolve;
pub(crate) use vault::Vault;

/// An update of a secret or config.
#[derive(Clone, Debug)]
pub struct UpdateContent<Id> {
    pub id: Id,
    /// The store version of the object that the update is based on. Must be the current one.
    pub version: Version,
    /// The new spec. Only labels can change.
    pub spec: ContentSpec,
    /// New content, if any. For a secret, it is sealed with [`ControlApi::seal_key`].
    pub data: Option<Vec<u8>>,
    /// Services to update to the newest version, by name or ID. `None` selects all services that
    /// use the secret or config.
    pub services: Option<Vec<String>>,
}

/// Result of an update of a secret or config.
#[derive(Clone, Debug)]
pub struct ContentChanged<Id> {
    /// The stored secret or config, without its content.
    pub content: Arc<Content<Id>>,
    /// Services that were updated to its newest version.
    pub services: Vec<Arc<Service>>,
}

/// The current object, and the services that its update is limited to.
type CheckedUpdate<Id> = (Arc<Content<Id>>, Option<BTreeSet<ServiceId>>);

impl ControlApi {
    /// Public key for sealing the content of requests to this manager. Changes when the daemon
    /// restarts.
    pub fn seal_key(&self) -> seal::SealKey {
        self.open_key.seal_key()
    }

    /// Decrypts data that a user has sealed for `name`, such as the content of the secret `name`.
    pub(crate) fn open_from_user(&self, name: &str, sealed: &[u8]) -> Result<Plain, Error> {
        let opened = self.open_key.open(name.as_bytes(), sealed);
        opened.map_err(|error| Error::Invalid(Invalid::new("Data", error)))
    }

    /// The key that encrypts secrets in the store. Creates the key if necessary.
    pub(crate) async fn store_key(&self) -> Result<StoreKey, Error> {
        loop {
            let stored = self.stored_cluster()?;
            if !stored.content_key.is_empty() {
                return StoreKey::try_from(stored.content_key.bytes()).map_err(Error::Seal);
            }
            self.propose_with_retries(|| Ok((self.key_creation()?, ()))).await?;
        }
    }

    /// The action that gives the cluster its key for secrets, unless another request was faster.
    fn key_creation(&self) -> Result<Vec<Action>, Error> {
        let stored = self.stored_cluster()?;
        if !stored.content_key.is_empty() {
            return Ok(vec![]);
        }
        let mut key = StoreKey::generate().map_err(Error::Seal)?;
        let cluster = Cluster {
            content_key: SecretBytes::new(std::mem::take(&mut *key)),
            ..Cluster::clone(&*stored)
        };
        Ok(vec![Action::Update(Object::from(cluster))])
    }

    pub(crate) async fn create_content<Id: ContentKind>(
        &self,
        spec: ContentSpec,
        plain: Option<Plain>,
    ) -> Result<Arc<Content<Id>>, Error> {
        Id::check(&spec, plain.as_ref().map(|plain| plain.len()))?;
        let key = if Id::KIND == Kind::Secret { Some(self.store_key().await?) } else { None };
        let vault = Vault::new(key);
        let content = self.new_content::<Id>(&self.state(), spec, plain.as_ref(), &vault)?;
        let id = content.id;
        let action = Action::Create(Id::object(Arc::new(content)));
        self.propose(vec![action]).await?;
        view(&self.state(), &id.to_string())
    }

    /// A new secret or config with this content. Its name must be unused.
    pub(crate) fn new_content<Id: ContentKind>(
        &self,
        state: &State,
        spec: ContentSpec,
        plain: Option<&Plain>,
        vault: &Vault,
    ) -> Result<Content<Id>, Error> {
        Id::check(&spec, plain.map(|plain| plain.len()))?;
        if Id::by_name(state, &spec.name).is_some() {
            return Err(Error::NameTaken { kind: Id::KIND, name: spec.name });
        }
        let mut content = Content {
            id: Id::new_id(&mut self.system.random()),
            meta: Meta::default(),
            spec,
            versions: vec![],
        };
        if let Some(plain) = plain {
            let first_version = 1;
            let data = vault.encode(content.id.into(), first_version, plain)?;
            content.push_version(self.system.now(), data);
        }
        Ok(content)
    }

    pub(crate) async fn remove_content<Id: ContentKind>(&self, key: &str) -> Result<String, Error> {
        let content = Id::find(&self.state(), key)?;
        let action = Action::Remove { id: Id::object(content.clone()).id(), version: None };
        match self.propose(vec![action]).await {
            Ok(_) => Ok(content.id.to_string()),
            Err(error) => Err(self.in_use_error(&content).unwrap_or(error)),
        }
    }

    /// Error that lists the services which use the secret or config, if any.
    fn in_use_error<Id: ContentKind>(&self, content: &Content<Id>) -> Option<Error> {
        let state = self.state();
        let id = content.id.into();
        let mut names: Vec<&str> = state
            .services()
            .filter(|service| {
                [&service.spec, service.stable_spec()]
                    .iter()
                    .any(|spec| uses(&spec.task.container, id))
            })
            .chain(state.routes_with(id).map(|(_, service)| service))
            .map(|service| service.spec.name.as_str())
            .collect();
        names.sort_unstable();
        names.dedup();
        let kind = id.kind();
        let name = &content.spec.name;
        let noun = match names.len() {
            0 => return None,
            1 => "service",
            _ => "services",
        };
        let list = names.join(", ");
        Some(Error::Precondition(format!(
            "{kind} {name:?} is in use by the following {noun}: {list}"
        )))
    }

    /// Checks an update. Returns the current object, and the services that the update is limited
    /// to.
    pub(crate) fn check_update<Id: ContentKind>(
        &self,
        update: &UpdateContent<Id>,
    ) -> Result<CheckedUpdate<Id>, Error> {
        let state = self.state();
        let stored = find_unchanged(&state, update.id, update.version)?;
        let only_labels = ContentSpec { labels: update.spec.labels.clone(), ..stored.spec.clone() };
        if update.spec != only_labels {
            return Err(Error::Invalid(Invalid::new(
                "Spec",
                "only updates to Labels are allowed, and new content",
            )));
        }
        validate::labels("Labels", &update.spec.labels)?;
        let services = match &update.services {
            Some(keys) => Some(selected_services(&state, &stored, keys)?),
            None => None,
        };
        Ok((stored, services))
    }

    /// Writes the labels and the new version of a checked update, and updates the services that use
    /// the secret or config.
    pub(crate) async fn write_update<Id: ContentKind>(
        &self,
        update: UpdateContent<Id>,
        stored: &Content<Id>,
        services: Option<BTreeSet<ServiceId>>,
        new_version: Option<Vec<u8>>,
    ) -> Result<ContentChanged<Id>, Error> {
        let unchanged = stored.without_data();
        let mut changed = unchanged.clone();
        changed.spec = update.spec;
        if let Some(data) = new_version {
            changed.push_version(self.system.now(), data);
        }
        // Only labels change, so all services keep the version that they use.
        if update.data.is_none() && services.is_none() {
            let action = Action::Update(Id::object(Arc::new(changed)));
            self.propose(vec![action]).await?;
            return Ok(ContentChanged {
                content: view(&self.state(), &stored.id.to_string())?,
                services: vec![],
            });
        }
        let unwritten = (changed != unchanged).then_some(changed);
        self.write_content(stored, unwritten, services).await
    }

    /// Writes an updated secret or config, and updates the services that use it to its newest
    /// version, in as few transactions as possible. `changed` is `None` if only services change,
    /// and `services` is `None` for all of them. Repeating an interrupted update completes it.
    async fn write_content<Id: ContentKind>(
        &self,
        stored: &Content<Id>,
        changed: Option<Content<Id>>,
        services: Option<BTreeSet<ServiceId>>,
    ) -> Result<ContentChanged<Id>, Error> {
        let newest = changed.as_ref().unwrap_or(stored).newest();
        let mut unwritten = changed.map(Arc::new);
        let mut updated = BTreeSet::new();
        let mut retries = 0;
        loop {
            let state = self.state();
            let id = stored.id.into();
            let batch = Batch::plan(&state, id, newest, unwritten.as_ref(), services.as_ref());
            if batch.actions.is_empty() {
                break;
            }
            // Services with update steps start a canary deployment, which all nodes must support.
            let mut affected = batch.services.iter().filter_map(|id| state.service(*id));
            if affected.any(|service| !service.spec.update_steps().is_empty()) {
                settings::check_nodes(&state, RELEASE_LEVEL)?;
            }
            self.raise_level_for_actions(&batch.actions).await?;
            match self.propose(batch.actions).await {
                Ok(_) => {
                    unwritten = None;
                    updated.extend(batch.services);
                }
                // A service changed concurrently. If the content is not written yet, it must be
                // unchanged, too.
                Err(Error::Stale { .. }) if retries < STALE_RETRIES_MAX => {
                    retries += 1;
                    if unwritten.is_some() {
                        find_unchanged(&self.state(), stored.id, stored.meta.version)?;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        let state = self.state();
        let services = updated.into_iter().filter_map(|id| state.service(id).map(redacted));
        Ok(ContentChanged {
            services: services.collect(),
            content: view(&state, &stored.id.to_string())?,
        })
    }
}

/// A secret or config for users, without its content.
pub(crate) fn view<Id: ContentKind>(state: &State, key: &str) -> Result<Arc<Content<Id>>, Error> {
    Id::find(state, key).map(|content| Arc::new(content.without_data()))
}

/// Selects secrets or configs, without their content.
pub(crate) fn list<'s, Id: ContentKind + 's>(
    stored: impl Iterator<Item = &'s Arc<Content<Id>>>,
    filters: &[Filter],
) -> Result<Vec<Arc<Content<Id>>>, Error> {
    let filters = Filters::new(filters, filter::CONTENT)?;
    let selected = stored.filter(|content| {
        crate::filter::content(
            &filters,
            &content.id.to_string(),
            &content.spec.name,
            &content.spec.labels,
        )
    });
    Ok(selected.map(|content| Arc::new(content.without_data())).collect())
}

fn uses(container: &ContainerSpec, id: ContentId) -> bool {
    container.contents().any(|content| content.id == id)
}

/// Finds the services that an update is limited to. Each must use the secret or config.
fn selected_services<Id: ContentKind>(
    state: &State,
    content: &Content<Id>,
    keys: &[String],
) -> Result<BTreeSet<ServiceId>, Error> {
    let id = content.id.into();
    let mut services = BTreeSet::new();
    for key in keys {
        let service = key::service(state, key)?;
        if !uses(&service.spec.task.container, id) && fallback_using_secret(service, id).is_none() {
            return Err(Error::Precondition(format!(
                "service {:?} does not use {} {:?}",
                service.spec.name,
                id.kind(),
                content.spec.name
            )));
        }
        services.insert(service.id);
    }
    Ok(services)
}

/// Returns a secret or config if it still has this store version.
fn find_unchanged<Id: ContentKind>(
    state: &State,
    id: Id,
    version: Version,
) -> Result<Arc<Content<Id>>, Error> {
    let stored = Id::find(state, &id.to_string())?;
    if stored.meta.version == version {
        return Ok(stored);
    }
    Err(Error::Stale { object: format!("{} {}", id.into().kind(), stored.spec.name) })
}

/// The actions of one transaction.
struct Batch {
    actions: Vec<Action>,
    /// The services that the actions update.
    services: Vec<ServiceId>,
}

impl Batch {
    /// Plans the unwritten change of the content, and as many updates of the selected services as
    /// fit in the transaction.
    fn plan<Id: ContentKind>(
        state: &State,
        id: ContentId,
        newest: u64,
        unwritten: Option<&Arc<Content<Id>>>,
        selected: Option<&BTreeSet<ServiceId>>,
    ) -> Self {
        let mut actions = vec![];
        // An eighth is left for the field names and lengths that the encoded sizes omit.
        let mut free_bytes = TRANSACTION_BYTES_MAX / 8 * 7;
        if let Some(changed) = unwritten {
            free_bytes = free_bytes.saturating_sub(Id::encoded_bytes(changed));
            actions.push(Action::Update(Id::object(changed.clone())));
        }
        let mut services = vec![];
        let candidates = state
            .services()
            .filter(|service| selected.is_none_or(|selected| selected.contains(&service.id)));
        for service in candidates {
            let Some(changed) = with_version(service, id, newest) else { continue };
            let size = proto::objects::Service::from(&changed).encoded_len();
            let is_full = actions.len() >= TRANSACTION_ACTIONS_MAX || size > free_bytes;
            if is_full && !actions.is_empty() {
                break;
            }
            free_bytes = free_bytes.saturating_sub(size);
            services.push(service.id);
            actions.push(Action::Update(Object::from(changed)));
        }
        Self { actions, services }
    }
}

/// The service with this version of a secret or config, unless it needs no change.
fn with_version(service: &Service, id: ContentId, version: u64) -> Option<Service> {
    let updated = |spec: &ServiceSpec| {
        if !spec.task.container.contents().any(|used| used.id == id && used.version != version) {
            return None;
        }
        let mut spec = spec.clone();
        set_version(&mut Arc::make_mut(&mut spec.task).container, id, version);
        Some(spec)
    };
    if uses(&service.spec.task.container, id) {
        return Some(service.with_spec(updated(&service.spec)?));
    }
    // The spec being deployed no longer uses the secret, but a rollback would use it again.
    let previous = updated(fallback_using_secret(service, id)?)?;
    Some(Service { previous_spec: Some(previous), ..service.clone() })
}

/// The spec to which a running deployment would roll back, if it uses this secret and must get its
/// new version. `None` for a config: a rollback also restores the version of a config.
fn fallback_using_secret(service: &Service, id: ContentId) -> Option<&ServiceSpec> {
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

#[cfg(test)]
mod tests;
