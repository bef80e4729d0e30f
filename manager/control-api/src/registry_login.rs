//! Credentials for registries that all nodes use.

use std::time::Duration;

use types::access::RegistryLogin;
use types::{SecretBytes, Timestamp};

use crate::{ControlApi, Error, Invalid};

/// Maximum number of registries. They are in the cluster object, which each change rewrites.
const REGISTRIES_MAX: usize = 64;
/// Time limit for trying a stored login, for which `swarmctl doctor` waits.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Stored credentials, for listings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryView {
    /// Host and port of the registry.
    pub registry: String,
    pub username: String,
    /// Time of the last change.
    pub updated_at: Timestamp,
}

impl ControlApi {
    /// Tries the swarm's login for a registry, and returns the error if the registry refuses it.
    /// A registry that cannot be reached refuses nothing.
    pub async fn registry_refusal(&self, registry: &str) -> Option<String> {
        let client = self.registry.clone()?.with_single_attempt();
        let sample_image = format!("{registry}/image").parse().ok()?;
        let login = self.state().logins(None, &sample_image).ok()?.pop()?;
        let credentials = serde_json::from_slice(login.json_for(&sample_image)?).ok()?;
        let attempt = Box::pin(client.login(registry, &credentials));
        let error = tokio::time::timeout(CHECK_TIMEOUT, attempt).await.ok()?.err()?;
        error.is_denied().then(|| error.to_string())
    }

    /// Stores credentials for all nodes. `sealed` is their JSON, which the user has encrypted with
    /// [`ControlApi::seal_key`]. A manager that runs containers first tries them at the registry.
    pub async fn login_registry(&self, registry: &str, sealed: &[u8]) -> Result<(), Error> {
        // Credentials are looked up by the domain of an image name, so `registry` must be one.
        let sample_image = format!("{registry}/image").parse::<types::image::Reference>();
        if !sample_image.is_ok_and(|image| image.domain() == registry) {
            let problem = format!("{registry:?} is not a registry: use HOST[:PORT]");
            return Err(Invalid::new("Registry", problem).into());
        }
        let mut credentials = self.open_credentials(sealed)?;
        if let Some(client) = &self.registry {
            // The registry may return a token, which then replaces the password.
            let checked = client.login(registry, &credentials).await;
            credentials = checked.map_err(|error| Error::Registry(error.to_string()))?;
        }
        let json = serde_json::to_vec(&credentials).expect("credentials contain only strings");
        // The credentials are encrypted again for the store, and bound to this registry.
        let context = RegistryLogin::context(registry);
        let encrypted = self.store_key().await?.seal(&context, json.into()).map_err(Error::Seal)?;
        let login = RegistryLogin {
            username: credentials.username().to_owned(),
            credentials: SecretBytes::new(encrypted),
            updated_at: self.system.now(),
        };
        self.change_cluster(|cluster| {
            let registries = &mut cluster.access.registries;
            if registries.len() >= REGISTRIES_MAX && !registries.contains_key(registry) {
                return Err(Error::Precondition(format!(
                    "the limit of {REGISTRIES_MAX} registries is reached: log out from one first"
                )));
            }
            registries.insert(registry.to_owned(), login.clone());
            Ok(())
        })
        .await
    }

    /// Removes the credentials for a registry.
    pub async fn logout_registry(&self, registry: &str) -> Result<(), Error> {
        self.change_cluster(|cluster| match cluster.access.registries.remove(registry) {
            Some(_) => Ok(()),
            None => Err(Error::Unknown { what: "registry", key: registry.to_owned() }),
        })
        .await
    }

    /// Lists the registries with stored credentials.
    pub fn list_registries(&self) -> Result<Vec<RegistryView>, Error> {
        let cluster = self.stored_cluster()?;
        let view = |(registry, login): (&String, &RegistryLogin)| RegistryView {
            registry: registry.clone(),
            username: login.username.clone(),
            updated_at: login.updated_at,
        };
        Ok(cluster.access.registries.iter().map(view).collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Fixture;

    #[tokio::test]
    async fn logout_keeps_the_credentials_of_other_registries() {
        let api = Fixture::single_manager().await.api;
        for registry in ["reg.example", "reg.example:5000"] {
            let json = br#"{"RegistryToken":"secret"}"#.to_vec();
            let sealed = api.seal_key().seal(seal::CREDENTIALS_CONTEXT.as_bytes(), json.into());
            api.login_registry(registry, &sealed.unwrap()).await.unwrap();
        }
        api.logout_registry("reg.example").await.unwrap();
        api.logout_registry("reg.example").await.expect_err("the login is already removed");
        let left: Vec<String> =
            api.list_registries().unwrap().into_iter().map(|login| login.registry).collect();
        assert_eq!(left, ["reg.example:5000"]);
    }
}
