//! Decrypts the stored logins for registries.

use seal::StoreKey;
use types::Service;
use types::access::RegistryLogin;
use types::image::Reference;
use types::login::{Login, LoginOwner};

use crate::State;

impl State {
    /// The logins for the registry of an image: that of the service, and then that of the swarm.
    pub fn logins(
        &self,
        service: Option<&Service>,
        image: &Reference,
    ) -> Result<Vec<Login>, seal::Error> {
        let Some(cluster) = self.cluster() else { return Ok(vec![]) };
        let of_service = service.and_then(|service| {
            let sealed = service.logins.get(image)?;
            Some((LoginOwner::Service, sealed, Service::registry_context(service.id)))
        });
        let of_swarm = cluster.access.registries.get(image.domain()).map(|login| {
            (LoginOwner::Swarm, &login.credentials, RegistryLogin::context(image.domain()))
        });
        let mut logins = vec![];
        for (owner, sealed, context) in of_service.into_iter().chain(of_swarm) {
            let key = StoreKey::try_from(cluster.content_key.bytes())?;
            logins.push(Login::new(owner, image, &key.open(&context, sealed.bytes())?));
        }
        Ok(logins)
    }

    /// Whether the service or the swarm has a login for the registry of an image.
    #[must_use]
    pub fn has_login(&self, service: &Service, image: &Reference) -> bool {
        let of_swarm =
            self.cluster().and_then(|cluster| cluster.access.registries.get(image.domain()));
        of_swarm.is_some() || service.logins.get(image).is_some()
    }
}
