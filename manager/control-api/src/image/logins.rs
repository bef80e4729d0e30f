//! The logins with which a manager looks up images, and those that it stores with services. They
//! are sealed (encrypted) in requests and in the store, and a context binds each to its purpose.

use registry::Credentials;
use seal::{CREDENTIALS_CONTEXT, Plain, StoreKey};
use store::State;
use types::image::Reference;
use types::login::{Login, LoginOwner};
use types::{SecretBytes, Service, ServiceSpec};

use super::ImageOptions;
use crate::{ControlApi, Error, Invalid};

impl ControlApi {
    /// The logins for the lookup of an image: that of the request, of the service, and of the swarm.
    pub(super) fn logins(
        &self,
        name: &Reference,
        service: Option<&Service>,
        options: &ImageOptions,
    ) -> Result<Vec<Login>, Error> {
        let of_user = self.login_of_user(name, options)?;
        // A login that the request replaces proves nothing, because the nodes will not get it.
        let is_replaced = options.store_credentials && of_user.is_some();
        let stored = self.store.state().logins(service.filter(|_| !is_replaced), name);
        Ok(of_user.into_iter().chain(stored.map_err(Error::Seal)?).collect())
    }

    /// The login that a user has sent for an image.
    pub(super) fn login_of_user(
        &self,
        name: &Reference,
        options: &ImageOptions,
    ) -> Result<Option<Login>, Error> {
        let Some(sealed) = &options.credentials else { return Ok(None) };
        let json = self.open_from_user(CREDENTIALS_CONTEXT, sealed)?;
        parse(&json)?;
        Ok(Some(Login::new(LoginOwner::User, name, &json)))
    }

    /// Opens credentials that a user has sent.
    pub(crate) fn open_credentials(&self, sealed: &[u8]) -> Result<Credentials, Error> {
        parse(&self.open_from_user(CREDENTIALS_CONTEXT, sealed)?)
    }

    /// Stores the login of a request with a service, if the user wants that. The client has selected
    /// the login for the image of `requested`.
    pub(crate) async fn store_requested_login(
        &self,
        service: &mut Service,
        requested: &ServiceSpec,
        options: &ImageOptions,
    ) -> Result<(), Error> {
        let Some(sealed) = options.credentials.as_ref().filter(|_| options.store_credentials)
        else {
            return Ok(());
        };
        let json = self.open_from_user(CREDENTIALS_CONTEXT, sealed)?;
        store_login(&self.store_key().await?, service, requested, json)
    }
}

fn parse(json: &[u8]) -> Result<Credentials, Error> {
    serde_json::from_slice(json)
        .map_err(|_| Invalid::new("RegistryAuth", "the credentials are malformed").into())
}

/// Gives a service a login for the registry of the image in `spec`. If it has the same login
/// already, it stays unchanged.
pub(crate) fn store_login(
    key: &StoreKey,
    service: &mut Service,
    spec: &ServiceSpec,
    json: Plain,
) -> Result<(), Error> {
    let Some(image) = spec.task.container.image.reference() else { return Ok(()) };
    let context = Service::registry_context(service.id);
    let stored = service.logins.get(image).and_then(|old| key.open(&context, old.bytes()).ok());
    if stored.as_ref() != Some(&json) {
        let sealed = key.seal(&context, json).map_err(Error::Seal)?;
        service.logins.set(image, SecretBytes::new(sealed));
    }
    Ok(())
}

/// Removes the logins for the registries to which no rollback of a service can return.
pub(crate) fn forget_unused_logins(state: &State, changed: &mut Service) {
    let mut logins = std::mem::take(&mut changed.logins);
    // The stored spec only enters the history when the change is applied.
    let replaced = state.service(changed.id).map(|stored| &stored.spec.task.container.image);
    let images = state.images_of_service(changed).chain(replaced);
    logins.retain_for(images.filter_map(|image| image.reference()));
    changed.logins = logins;
}
