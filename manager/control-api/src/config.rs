//! Creates, lists, updates and removes configs.

use std::sync::Arc;

use seal::Plain;
use types::filter::Filter;
use types::secret::CONFIG_BYTES_MAX;
use types::{Config, ConfigId, ConfigSpec};

use crate::content::{CheckedUpdate, ContentChanged, UpdateContent, list_without_data};
use crate::{ControlApi, Error, key, validate};

impl ControlApi {
    /// Creates a config.
    ///
    /// # Errors
    /// Fails if the spec or the content is invalid, or the name is in use.
    pub async fn create_config(
        &self,
        spec: ConfigSpec,
        data: Vec<u8>,
    ) -> Result<Arc<Config>, Error> {
        // The code that configs share with secrets takes a buffer that is wiped on drop.
        self.create_content::<ConfigId>(spec, Some(Plain::new(data))).await
    }

    /// Lists the configs, sorted by ID and without their content.
    pub fn list_configs(&self, filters: &[Filter]) -> Result<Vec<Arc<Config>>, Error> {
        list_without_data(self.state().configs(), filters)
    }

    /// Returns a config by name, ID or unique ID prefix, with its content.
    pub fn get_config(&self, key: &str) -> Result<Arc<Config>, Error> {
        key::config(&self.state(), key).cloned()
    }

    /// Updates labels, or creates a new version and updates the services that use the config.
    /// Unchanged content creates no version, but updates services that use an older one.
    ///
    /// # Errors
    /// Fails if more than labels and content would change, the config changed since it was read, or
    /// a service that `update.services` names does not use it.
    pub async fn update_config(
        &self,
        update: UpdateContent<ConfigId>,
    ) -> Result<ContentChanged<ConfigId>, Error> {
        let CheckedUpdate { stored, selected_services } = self.check_update(&update)?;
        if let Some(data) = &update.data {
            validate::data_size(data.len(), CONFIG_BYTES_MAX)?;
            crate::route::files::check_new_content(&self.state(), stored.id.into(), data)?;
        }
        let newest_data = stored.versions.last().map(|newest| newest.data.bytes());
        let new_data = update.data.clone().filter(|data| newest_data != Some(data.as_slice()));
        self.write_update(update, &stored, selected_services, new_data).await
    }

    /// Removes a config by name, ID or unique ID prefix, and returns its ID.
    pub async fn remove_config(&self, key: &str) -> Result<String, Error> {
        self.remove_content::<ConfigId>(key).await
    }
}
