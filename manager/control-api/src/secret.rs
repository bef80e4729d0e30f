//! Creates, lists, updates and removes secrets.

use std::sync::Arc;

use seal::Plain;
use types::filter::Filter;
use types::secret::SECRET_BYTES_MAX;
use types::{Secret, SecretId, SecretSpec};

use crate::content::{self, CheckedUpdate, ContentChanged, UpdateContent, Vault};
use crate::route::check::check_new_content;
use crate::{ControlApi, Error, Invalid, key, validate};

impl ControlApi {
    /// Creates a secret. The content is sealed with [`ControlApi::seal_key`] and bound to the name
    /// of the secret. A secret with a driver has no content.
    ///
    /// # Errors
    /// Fails if the spec or the content is invalid, or the name is in use.
    pub async fn create_secret(
        &self,
        spec: SecretSpec,
        sealed: Option<Vec<u8>>,
    ) -> Result<Arc<Secret>, Error> {
        let plain = sealed.map(|sealed| self.open_from_user(&spec.name, &sealed)).transpose()?;
        self.create_content::<SecretId>(spec, plain).await
    }

    /// Lists the secrets, sorted by ID and without their content.
    pub fn list_secrets(&self, filters: &[Filter]) -> Result<Vec<Arc<Secret>>, Error> {
        content::list_without_data(self.state().secrets(), filters)
    }

    /// Returns a secret by name, ID or unique ID prefix, without its content, which never
    /// leaves the managers except to the nodes of its tasks.
    pub fn get_secret(&self, key: &str) -> Result<Arc<Secret>, Error> {
        content::find_without_data(&self.state(), key)
    }

    /// Updates labels, or creates a new version and updates the services that use the secret.
    /// Unchanged content creates no version, but updates services that use an older one.
    ///
    /// # Errors
    /// Fails if more than labels and content would change, the secret changed since it was read, or
    /// a service that `update.services` names does not use it.
    pub async fn update_secret(
        &self,
        update: UpdateContent<SecretId>,
    ) -> Result<ContentChanged<SecretId>, Error> {
        let CheckedUpdate { stored, selected_services } = self.check_update(&update)?;
        let encrypted = match &update.data {
            Some(sealed) => self.encrypt_if_changed(&stored, sealed).await?,
            None => None,
        };
        self.write_update(update, &stored, selected_services, encrypted).await
    }

    /// Validates a user's content, and encrypts it for the store unless it is the newest version.
    async fn encrypt_if_changed(
        &self,
        stored: &Secret,
        sealed: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let plain = self.open_from_user(&stored.spec.name, sealed)?;
        // A secret with a driver cannot have content, so this check returns the error for that.
        if stored.spec.driver.is_some() {
            validate::secret(&stored.spec, Some(plain.len()))?;
        }
        validate::data_size(plain.len(), SECRET_BYTES_MAX)?;
        let id = stored.id.into();
        let vault = Vault::new(Some(self.store_key().await?));
        if let Some(newest) = stored.versions.last()
            && vault.has_content(id, newest, &plain)?
        {
            return Ok(None);
        }
        // All routes that use this secret must accept the new content.
        let exempt_stack = None;
        crate::route::files::check_new_content(&self.state(), id, &plain)?;
        check_new_content(&self.state(), id, &plain, exempt_stack, self.system.now())?;
        if self.has_dns_credentials(&stored.spec.name) {
            acme::Credentials::parse(&plain).map_err(|error| {
                Invalid::new("Data", format!("the DNS provider cannot use it: {error}"))
            })?;
        }
        let next_number = stored.newest() + 1;
        vault.encode(id, next_number, &plain).map(Some)
    }

    /// Whether the newest version of a secret has this content. Only callers that may update the
    /// secret may use this, because it lets them test guesses.
    pub async fn secret_has_content(&self, id: SecretId, plain: &Plain) -> Result<bool, Error> {
        let state = self.state();
        let Some(newest) = key::secret(&state, id.as_str())?.versions.last() else {
            return Ok(false);
        };
        Vault::new(Some(self.store_key().await?)).has_content(id.into(), newest, plain)
    }

    /// Removes a secret by name, ID or unique ID prefix, and returns its ID.
    pub async fn remove_secret(&self, key: &str) -> Result<String, Error> {
        let state = self.state();
        let name = &crate::key::secret(&state, key)?.spec.name;
        let spec = state.cluster().map(|cluster| &cluster.spec);
        for (user, flag, used) in [
            ("notifications", "notify", spec.and_then(|spec| spec.notifies_through())),
            ("the heartbeat", "heartbeat", spec.and_then(|spec| spec.beats_through())),
        ] {
            if used.is_some_and(|used| used.eq_ignore_ascii_case(name)) {
                return Err(Error::Precondition(format!(
                    "secret {name} is in use by {user}: run `swarmctl update --{flag}-secret ''`"
                )));
            }
        }
        if self.has_dns_credentials(name) {
            return Err(Error::Precondition(format!(
                "secret {name} is in use by the DNS provider: run `swarmctl update --acme-dns off`"
            )));
        }
        self.remove_content::<SecretId>(key).await
    }

    /// Whether the settings for certificates by DNS name this secret.
    fn has_dns_credentials(&self, name: &str) -> bool {
        let state = self.store.state();
        let dns = state.cluster().and_then(|cluster| cluster.spec.acme_dns());
        dns.is_some_and(|dns| dns.secret.eq_ignore_ascii_case(name))
    }
}
