//! The managed volume plugins of this machine.

pub use plugin::{Installed, NewPlugin, Plugin, Privilege};
use registry::Credentials;

use crate::{ContainerParts, Error, require_container_parts};

/// The plugins of this machine. A `key` is a name, an ID, or a unique ID prefix.
#[derive(Clone)]
pub struct Plugins {
    /// `None` if the node runs no containers. It then has no plugins, and changes fail.
    pub(crate) parts: Option<ContainerParts>,
}

impl Plugins {
    fn plugins(&self) -> Result<&plugin::Plugins, Error> {
        Ok(&require_container_parts(self.parts.as_ref())?.plugins)
    }

    /// The privileges that a plugin needs. `remote` is its name in a registry.
    #[boxed::future]
    pub async fn privileges(
        &self,
        remote: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<Privilege>, Error> {
        Ok(self.plugins()?.privileges(remote, credentials).await?)
    }

    /// Downloads and installs a plugin. It stays disabled until [`Self::enable`].
    #[boxed::future]
    pub async fn install(&self, new: NewPlugin) -> Result<Installed, Error> {
        Ok(self.plugins()?.install(new).await?)
    }

    /// All plugins, sorted by name.
    pub fn list(&self) -> Vec<Plugin> {
        self.plugins().map(plugin::Plugins::list).unwrap_or_default()
    }

    pub fn get(&self, key: &str) -> Result<Plugin, Error> {
        let plugins = self.plugins().map_err(|_| plugin::Error::Unknown(key.to_owned()))?;
        Ok(plugins.get(key)?)
    }

    /// Starts a plugin, and waits until it accepts requests. A timeout of 0 selects the default.
    pub async fn enable(&self, key: &str, timeout_seconds: u32) -> Result<(), Error> {
        Ok(self.plugins()?.enable(key, timeout_seconds).await?)
    }

    /// Stops a plugin. With `force`, containers may lose their volumes.
    pub async fn disable(&self, key: &str, force: bool) -> Result<(), Error> {
        Ok(self.plugins()?.disable(key, force).await?)
    }

    /// Changes settings of a disabled plugin atomically. Each has the form `KEY=VALUE`.
    pub async fn set(&self, key: &str, settings: Vec<String>) -> Result<(), Error> {
        Ok(self.plugins()?.set(key, settings).await?)
    }

    /// Removes a plugin. With `force`, it may be enabled and have volumes, which remain.
    pub async fn remove(&self, key: &str, force: bool) -> Result<(), Error> {
        Ok(self.plugins()?.remove(key, force).await?)
    }
}
