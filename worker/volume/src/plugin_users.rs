//! The volume drivers of this node. Registers *managed* plugins, which run in containers, and finds
//! the volumes and containers that need them.

use crate::store::{Activity, VolumeStore};
use crate::{Error, ManagedPlugin, PluginState};

impl VolumeStore {
    /// Adds, changes or (with `None`) removes a managed plugin, and notifies [`Self::watch`].
    pub fn set_plugin(&self, name: &str, plugin: Option<ManagedPlugin>) {
        self.shared.plugins.managed.by_name.send_modify(|plugins| {
            match plugin {
                Some(plugin) => plugins.insert(name.to_owned(), plugin),
                None => plugins.remove(name),
            };
        });
        self.shared.notify();
    }

    /// The names of the drivers that this node has. Blocks while it reads the plugin directories.
    pub fn drivers(&self) -> Vec<String> {
        let mut drivers = vec![types::volume::LOCAL_DRIVER.to_owned()];
        drivers.extend(self.shared.plugins.names());
        drivers
    }

    /// Disables a managed plugin, so that further requests to it fail.
    ///
    /// # Errors
    /// If it has mounted a volume for a container that runs or is starting.
    pub fn disable_unused_plugin(&self, name: &str) -> Result<(), Error> {
        // A mount is recorded under this lock before it is requested, so the check misses none.
        let state = self.shared.lock();
        for volume in state.volumes.values().filter(|volume| volume.driver == name) {
            let mut users = volume.mounted_for.iter().filter_map(|task| state.users.get(task));
            if let Some(user) = users.find(|user| user.activity != Activity::Idle) {
                return Err(user.in_use(&volume.name));
            }
        }
        self.shared.plugins.managed.by_name.send_modify(|plugins| {
            if let Some(plugin) = plugins.get_mut(name) {
                plugin.state = PluginState::Disabled;
            }
        });
        Ok(())
    }

    /// The name of one volume of the plugin `name`, or `None` if this node has no such volume.
    pub fn volume_of_plugin(&self, name: &str) -> Option<String> {
        let state = self.shared.lock();
        let volume = state.volumes.values().find(|volume| volume.driver == name);
        volume.map(|volume| volume.name.clone())
    }
}
