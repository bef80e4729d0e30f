//! Code that secrets and configs share: versions, usage by services, and updates of these services.
//!
//! The type [`Content`] is a secret or a config. Its data has numbered versions, from 1, which are
//! unrelated to [`Version`], the store index at which the object last changed.

mod kind;
mod reference;
mod rotation;
mod vault;

use std::collections::BTreeSet;
use std::sync::Arc;

use itertools::Itertools as _;
use prost::Message as _;
use seal::{Plain, StoreKey};
use store::{Action, Kind, Object, State, TRANSACTION_ACTIONS_MAX, TRANSACTION_BYTES_MAX};
use types::filter::{self, Filter, Filters};
use types::risk::Risk;
use types::secret::{Content, ContentId, ContentSpec};
use types::{Cluster, ContainerSpec, Meta, SecretBytes, Service, ServiceId, Timestamp, Version};

use self::rotation::{Rotation, fallback_using_secret};
use crate::api::STALE_RETRIES_MAX;
use crate::service::redacted;
use crate::{ControlApi, Error, Invalid, key, validate};

pub(crate) use kind::ContentKind;
pub(crate) use reference::{NEWEST_VERSION, resolve};
pub(crate) use vault::Vault;

/// Limit for the encoded objects of a batch. An eighth is left for the actions around them.
const BATCH_BYTES_MAX: usize = TRANSACTION_BYTES_MAX / 8 * 7;

/// An update of a secret or config.
#[derive(Clone, Debug)]
pub struct UpdateContent<Id> {
    pub id: Id,
    /// The store version of the object that the update is based on. Must be the current one.
    pub version: Version,
    /// The new spec. Only labels can change.
    pub spec: ContentSpec,
    /// New data, if any. For a secret, it is sealed with [`ControlApi::seal_key`].
    pub data: Option<Vec<u8>>,
    /// Services to update to the newest version, by name or ID. `None` selects all services that
    /// use the secret or config.
    pub services: Option<Vec<String>>,
}

/// Result of an update of a secret or config.
#[derive(Clone, Debug)]
pub struct ContentChanged<Id> {
    /// The stored secret or config, without its data.
    pub content: Arc<Content<Id>>,
    /// Services that were updated to its newest version.
    pub services: Vec<Arc<Service>>,
    /// The risks of replacing their tasks.
    pub risks: Vec<Risk>,
    pub warnings: Vec<String>,
}

/// The objects that a valid [`UpdateContent`] refers to.
pub(crate) struct CheckedUpdate<Id> {
    pub(crate) stored: Arc<Content<Id>>,
    /// The services that the update is limited to; `None` for all that use the secret or config.
    pub(crate) selected_services: Option<BTreeSet<ServiceId>>,
}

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

    /// The key that encrypts secrets in the store. If the cluster has none yet, this creates one
    /// and reads the cluster again, because the key of a concurrent request may have won.
    pub(crate) async fn store_key(&self) -> Result<StoreKey, Error> {
        loop {
            let stored = self.stored_cluster()?;
            if !stored.content_key.is_empty() {
                return StoreKey::try_from(stored.content_key.bytes()).map_err(Error::Seal);
            }
            self.propose_with_retries(|| Ok((self.actions_to_create_key()?, ()))).await?;
        }
    }

    /// The action that gives the cluster its key for secrets, unless another request was faster.
    fn actions_to_create_key(&self) -> Result<Vec<Action>, Error> {
        let stored = self.stored_cluster()?;
        if !stored.content_key.is_empty() {
            return Ok(vec![]);
        }
        let mut key = StoreKey::generate().map_err(Error::Seal)?;
        // The bytes are moved out of their buffer, so that no second copy of the key exists.
        let content_key = SecretBytes::new(std::mem::take(&mut *key));
        let cluster = Cluster { content_key, ..Cluster::clone(&stored) };
        Ok(vec![Action::Update(Object::from(cluster))])
    }

    pub(crate) async fn create_content<Id: ContentKind>(
        &self,
        spec: ContentSpec,
        plain: Option<Plain>,
    ) -> Result<Arc<Content<Id>>, Error> {
        // `new_content` repeats this check, but an invalid request must not create the store key.
        Id::check(&spec, plain.as_ref().map(|plain| plain.len()))?;
        let store_key = if Id::KIND == Kind::Secret { Some(self.store_key().await?) } else { None };
        let vault = Vault::new(store_key);
        let content = self.new_content::<Id>(&self.state(), spec, plain.as_ref(), &vault)?;
        let id = content.id;
        let action = Action::Create(Id::object(Arc::new(content)));
        self.propose(vec![action]).await?;
        find_without_data(&self.state(), &id.to_string())
    }

    /// A new secret or config with this data. Its name must be unused.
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

    /// Removes a secret or config, and returns its ID.
    pub(crate) async fn remove_content<Id: ContentKind>(&self, key: &str) -> Result<String, Error> {
        let content = Id::find(&self.state(), key)?;
        let action = Action::Remove { id: Id::object(content.clone()).id(), version: None };
        match self.propose(vec![action]).await {
            Ok(_) => Ok(content.id.to_string()),
            // The store's refusal does not name the services that prevent the removal.
            Err(error) => Err(self.in_use_error(&content).unwrap_or(error)),
        }
    }

    /// Error that lists the services which use the secret or config, if any.
    fn in_use_error<Id: ContentKind>(&self, content: &Content<Id>) -> Option<Error> {
        let state = self.state();
        let id = content.id.into();
        // During a trial, the stable tasks still run the previous spec.
        let users_by_spec = state.services().filter(|service| {
            uses(&service.spec.task.container, id)
                || uses(&service.stable_spec().task.container, id)
        });
        let users_by_route = state.routes_with(id).map(|(_route, service)| service);
        let users = users_by_spec.chain(users_by_route);
        let names: BTreeSet<&str> = users.map(|service| service.spec.name.as_str()).collect();
        let kind = id.kind();
        let name = &content.spec.name;
        let noun = match names.len() {
            0 => return None,
            1 => "service",
            _ => "services",
        };
        let list = names.iter().join(", ");
        Some(Error::Precondition(format!(
            "{kind} {name:?} is in use by the following {noun}: {list}"
        )))
    }

    /// Validates an update, and looks up the objects that it refers to.
    pub(crate) fn check_update<Id: ContentKind>(
        &self,
        update: &UpdateContent<Id>,
    ) -> Result<CheckedUpdate<Id>, Error> {
        let state = self.state();
        let stored = find_unchanged(&state, update.id, update.version)?;
        let only_labels = ContentSpec { labels: update.spec.labels.clone(), ..stored.spec.clone() };
        if update.spec != only_labels {
            let problem = "only updates to Labels are allowed, and new content";
            return Err(Invalid::new("Spec", problem).into());
        }
        validate::labels("Labels", &update.spec.labels)?;
        let keys = update.services.as_ref();
        let selected_services = keys.map(|keys| find_users(&state, &stored, keys)).transpose()?;
        Ok(CheckedUpdate { stored, selected_services })
    }

    /// Writes the labels of a checked update, and updates the services that use the secret or
    /// config. `encoded_data` is `update.data` in its stored form, if it needs a new version.
    pub(crate) async fn write_update<Id: ContentKind>(
        &self,
        update: UpdateContent<Id>,
        stored: &Content<Id>,
        services: Option<BTreeSet<ServiceId>>,
        encoded_data: Option<Vec<u8>>,
    ) -> Result<ContentChanged<Id>, Error> {
        // The store keeps the data of existing versions, so the transaction can omit it.
        let unchanged = stored.without_data();
        let mut changed = unchanged.clone();
        changed.spec = update.spec;
        if let Some(data) = encoded_data {
            changed.push_version(self.system.now(), data);
        }
        // If only labels change, all services keep the version that they use.
        if update.data.is_none() && services.is_none() {
            let action = Action::Update(Id::object(Arc::new(changed)));
            self.propose(vec![action]).await?;
            return Ok(ContentChanged {
                content: find_without_data(&self.state(), &stored.id.to_string())?,
                services: vec![],
                risks: vec![],
                warnings: vec![],
            });
        }
        let unwritten = (changed != unchanged).then_some(changed);
        self.write_content(stored, unwritten, services).await
    }

    /// Writes an updated secret or config, and updates the services that use it to its newest
    /// version, in as few transactions as possible. `unwritten` is `None` if only services change,
    /// and `services` is `None` for all of them. Repeating an interrupted update completes it.
    async fn write_content<Id: ContentKind>(
        &self,
        stored: &Content<Id>,
        unwritten: Option<Content<Id>>,
        services: Option<BTreeSet<ServiceId>>,
    ) -> Result<ContentChanged<Id>, Error> {
        let rotation = Rotation {
            id: stored.id.into(),
            version: unwritten.as_ref().unwrap_or(stored).newest(),
            selected: services.as_ref(),
        };
        let warnings = rotation.warnings(&self.state());
        let mut unwritten = unwritten.map(Arc::new);
        let mut updated = BTreeSet::new();
        let mut risks = vec![];
        let mut retries = 0;
        loop {
            let state = self.state();
            let batch = Batch::plan(&state, rotation, unwritten.as_ref(), self.system.now());
            if batch.actions.is_empty() {
                break;
            }
            let written = match self.accepted_risks(&batch.actions) {
                Ok(found) => self.propose(batch.actions).await.map(|_| found),
                Err(error) => Err(error),
            };
            match written {
                Ok(found) => {
                    risks.extend(found);
                    unwritten = None;
                    updated.extend(batch.services);
                }
                // A service changed concurrently. If the content is not written yet, it must be
                // unchanged, too. All batches share one limit of retries.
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
            risks,
            warnings,
            content: find_without_data(&state, &stored.id.to_string())?,
        })
    }
}

/// Finds a secret or config for the response to a user.
pub(crate) fn find_without_data<Id: ContentKind>(
    state: &State,
    key: &str,
) -> Result<Arc<Content<Id>>, Error> {
    Id::find(state, key).map(|content| Arc::new(content.without_data()))
}

/// Lists the secrets or configs that match the filters.
pub(crate) fn list_without_data<'s, Id: ContentKind + 's>(
    stored: impl Iterator<Item = &'s Arc<Content<Id>>>,
    filters: &[Filter],
) -> Result<Vec<Arc<Content<Id>>>, Error> {
    let filters = Filters::new(filters, filter::CONTENT)?;
    let selected = stored.filter(|content| {
        let ContentSpec { name, labels, .. } = &content.spec;
        crate::filter::content_matches(&filters, &content.id.to_string(), name, labels)
    });
    Ok(selected.map(|content| Arc::new(content.without_data())).collect())
}

fn uses(container: &ContainerSpec, id: ContentId) -> bool {
    container.contents().any(|content| content.id == id)
}

/// Finds the services that an update is limited to. Each must use the secret or config.
fn find_users<Id: ContentKind>(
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

/// Returns a secret or config if it has not changed since `store_version`.
fn find_unchanged<Id: ContentKind>(
    state: &State,
    id: Id,
    store_version: Version,
) -> Result<Arc<Content<Id>>, Error> {
    let stored = Id::find(state, &id.to_string())?;
    if stored.meta.version == store_version {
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
        rotation: Rotation<'_>,
        unwritten: Option<&Arc<Content<Id>>>,
        now: Timestamp,
    ) -> Self {
        let mut actions = vec![];
        let mut free_bytes = BATCH_BYTES_MAX;
        if let Some(content) = unwritten {
            free_bytes = free_bytes.saturating_sub(Id::encoded_bytes(content));
            actions.push(Action::Update(Id::object(content.clone())));
        }
        let mut services = vec![];
        for changed in rotation.changed_services(state, now) {
            let size = proto::objects::Service::from(&changed).encoded_len();
            let is_full = actions.len() >= TRANSACTION_ACTIONS_MAX || size > free_bytes;
            // An oversized service is proposed alone, because an empty batch would end the update.
            if is_full && !actions.is_empty() {
                break;
            }
            free_bytes = free_bytes.saturating_sub(size);
            services.push(changed.id);
            actions.push(Action::Update(Object::from(changed)));
        }
        Self { actions, services }
    }
}

#[cfg(test)]
mod tests;
