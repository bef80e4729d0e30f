//! *Managed* volume plugins, which run in containers of this node: their sockets and states.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use background::on_thread;
use tokio::sync::watch;
use tokio::time::timeout;
use types::volume::{is_valid_volume_name, plugin_name};

/// How long a request waits for a plugin that is starting.
const START_WAIT_MAX: Duration = Duration::from_secs(40);

/// Managed plugins always have a tag (`nas:latest`), so unlike the plugins that are installed on
/// the machine, their names are never valid volume names.
fn is_managed(driver: &str) -> bool {
    !is_valid_volume_name(driver)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedPlugin {
    pub socket: PathBuf,
    /// The directory in which the plugin mounts volumes in its container: its `PropagatedMount`.
    pub inner_dir: PathBuf,
    /// The same directory on the node, without symbolic links.
    pub outer_dir: PathBuf,
    pub state: PluginState,
}

/// Whether a [`ManagedPlugin`] accepts requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginState {
    Disabled,
    /// It is enabled, but does not accept requests yet.
    Starting,
    Ready,
}

#[derive(Debug, Default)]
pub(crate) struct ManagedPlugins {
    pub(crate) by_name: watch::Sender<BTreeMap<String, ManagedPlugin>>,
}

impl ManagedPlugins {
    /// The driver of a new volume. As in Docker, `nas` means the managed `nas:latest` if it exists.
    pub(crate) fn resolve_driver(&self, requested: &str) -> String {
        let name = plugin_name(requested).filter(|name| self.by_name.borrow().contains_key(name));
        name.unwrap_or_else(|| requested.to_owned())
    }

    /// Whether `driver` names a managed plugin that is not installed.
    pub(crate) fn is_missing(&self, driver: &str) -> bool {
        is_managed(driver) && !self.by_name.borrow().contains_key(driver)
    }

    pub(super) fn enabled_names(&self) -> Vec<String> {
        let plugins = self.by_name.borrow();
        let enabled = plugins.iter().filter(|(_, plugin)| plugin.state != PluginState::Disabled);
        enabled.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn is_ready(&self, driver: &str) -> bool {
        let plugins = self.by_name.borrow();
        plugins.get(driver).is_some_and(|plugin| plugin.state == PluginState::Ready)
    }

    /// Waits until a plugin accepts requests. Returns `None` for a plugin of the machine. An error
    /// is the `reason` of an [`crate::Error::Plugin`].
    pub(super) async fn wait_ready(&self, driver: &str) -> Result<Option<ManagedPlugin>, String> {
        if !is_managed(driver) {
            return Ok(None);
        }
        let mut plugins = self.by_name.subscribe();
        let started = plugins.wait_for(|all| {
            let plugin = all.get(driver);
            plugin.is_none_or(|plugin| plugin.state != PluginState::Starting)
        });
        // After a timeout, the state is still `Starting`, which is reported below.
        drop(timeout(START_WAIT_MAX, started).await);
        let plugin = self.by_name.borrow().get(driver).cloned();
        let problem = match plugin.as_ref().map(|plugin| &plugin.state) {
            Some(PluginState::Ready) => return Ok(plugin),
            Some(PluginState::Starting) => "it does not start: see `swarmctl plugin ls`",
            Some(PluginState::Disabled) => "it is disabled: use `swarmctl plugin enable`",
            None => "it is not installed on this node: use `swarmctl plugin install`",
        };
        Err(problem.to_owned())
    }
}

impl ManagedPlugin {
    /// Translates a mount point in the plugin's container to the node. An error follows that path.
    pub(super) async fn node_path(&self, path: &Path, limit: Duration) -> Result<PathBuf, String> {
        let outside_error = || format!("is not in its PropagatedMount {:?}", self.inner_dir);
        let rest = path.strip_prefix(&self.inner_dir).map_err(|_| outside_error())?;
        let unresolved = self.outer_dir.join(rest);
        // A symbolic link could lead to other files of the node, so the path is resolved. That has
        // its own thread and a time limit, because the plugin's file system can hang.
        match timeout(limit, on_thread(move || unresolved.canonicalize())).await {
            Ok(Ok(found)) if found.starts_with(&self.outer_dir) => Ok(found),
            Ok(Ok(_)) => Err(outside_error()),
            Ok(Err(error)) => Err(format!("cannot be opened: {error}")),
            Err(_) => Err("does not respond".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_plugin(dir: &Path, state: PluginState) -> ManagedPlugin {
        ManagedPlugin {
            socket: PathBuf::new(),
            inner_dir: "/mnt".into(),
            outer_dir: dir.canonicalize().unwrap(),
            state,
        }
    }

    #[tokio::test]
    async fn mountpoints_stay_in_the_directory_of_the_plugin() {
        let dir = tempfile::tempdir().unwrap();
        let plugin = new_plugin(dir.path(), PluginState::Ready);
        std::fs::create_dir(dir.path().join("db")).unwrap();
        std::os::unix::fs::symlink("..", dir.path().join("link")).unwrap();
        let find = |path| plugin.node_path(Path::new(path), Duration::from_secs(40));
        assert_eq!(find("/mnt/db").await, Ok(plugin.outer_dir.join("db")));
        for path in ["/mntdb", "/db", "/mnt/link"] {
            assert!(find(path).await.unwrap_err().contains("is not in"), "{path}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_depend_on_the_state_of_a_plugin_and_wait_for_its_start() {
        let managed = ManagedPlugins::default();
        let set = |state| {
            let all = [("nas:latest".to_owned(), new_plugin(Path::new("/"), state))];
            managed.by_name.send_replace(all.into());
        };
        assert_eq!(managed.resolve_driver("nas"), "nas");
        assert_eq!(managed.wait_ready("nas").await, Ok(None));
        let error = async || managed.wait_ready("nas:latest").await.unwrap_err();
        assert!(error().await.contains("not installed"));
        set(PluginState::Disabled);
        assert_eq!(managed.resolve_driver("nas"), "nas:latest");
        assert!(error().await.contains("disabled"));
        set(PluginState::Starting);
        assert!(error().await.contains("does not start"));
        let start = async { set(PluginState::Ready) };
        let (ready, ()) = tokio::join!(biased; managed.wait_ready("nas:latest"), start);
        assert!(ready.unwrap().is_some());
    }
}
