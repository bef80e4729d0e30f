//! Credentials for registries that all nodes use.

use types::access::RegistryLogin;
use types::{SecretBytes, Timestamp};

use crate::{ControlApi, Error, Invalid};

/// Maximum number of registries. Every change of the cluster settings contains all of them.
const REGISTRIES_MAX: usize = 64;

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
    /// Checks credentials and stores them for all nodes. `sealed` is their JSON, which the user has
    /// encrypted with [`ControlApi::seal_key`].
    pub async fn login_registry(&self, registry: &str, sealed: &[u8]) -> Result<(), Error> {
        // Credentials are looked up by the domain of an image name, so `registry` must be one.
        let name: Result<types::image::Reference, _> = format!("{registry}/image").parse();
        if !name.is_ok_and(|name| name.domain() == registry) {
            let problem = format!("{registry:?} is not a registry: use HOST[:PORT]");
            return Err(Invalid::new("Registry", problem).into());
        }
        let mut credentials = self.open_credentials(sealed)?;
        if let Some(client) = &self.registry {
            let checked = client.login(registry, &credentials).await;
            credentials = checked.map_err(|error| Error::Registry(error.to_string()))?;
        }
        let username = credentials.username().to_owned();
        let json = serde_json::to_vec(&credentials).expect("credentials contain only strings");
        let key = self.store_key().await?;
        let for_store = key.seal(&RegistryLogin::context(registry), json.into());
        let login = RegistryLogin {
            username,
            credentials: SecretBytes::new(for_store.map_err(Error::Seal)?),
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
        self.change_cluster(|cluster| {
            let removed = cluster.access.registries.remove(registry);
            removed
                .map(drop)
                .ok_or_else(|| Error::Unknown { what: "registry", key: registry.to_owned() })
        })
        .await
    }

    /// Lists the registries with stored credentials.
    pub fn list_registries(&self) -> Result<Vec<RegistryView>, Error> {
        let cluster = self.stored_cluster()?;
        let registries = cluster.access.registries.iter();
        let view = |(registry, login): (&String, &RegistryLogin)| RegistryView {
            registry: registry.clone(),
            username: login.username.clone(),
            updated_at: login.updated_at,
        };
        Ok(registries.map(view).collect())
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
