//! *Managed* volume plugins, which run in containers of this node: their sockets and states.
//!
//! Their names always have a tag (`nas:latest`), so unlike the names of plugins that are installed
//! on the machine, they are never valid volume names. This tells the two kinds of driver apart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use background::on_thread;
use tokio::sync::watch;
use tokio::time::timeout;
use types::volume::{is_valid_volume_name, plugin_name};

/// How long a request waits for a plugin that is starting.
const START_WAIT_MAX: Duration = Duration::from_secs(40);

/// A plugin that runs in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedPlugin {
    pub socket: PathBuf,
    /// The directory in which the plugin mounts volumes, in its container.
    pub inner_dir: PathBuf,
    /// The same directory on the node, without links.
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

/// The managed plugins by name.
#[derive(Debug, Default)]
pub(crate) struct Managed {
    pub(crate) by_name: watch::Sender<BTreeMap<String, ManagedPlugin>>,
}

impl Managed {
    /// The driver of a new volume. As in Docker, `nas` means the managed `nas:latest` if it exists.
    pub(crate) fn driver(&self, requested: &str) -> String {
        let name = plugin_name(requested).filter(|name| self.by_name.borrow().contains_key(name));
        name.unwrap_or_else(|| requested.to_owned())
    }

    /// Whether `driver` names a managed plugin that is not installed.
    pub(crate) fn is_missing(&self, driver: &str) -> bool {
        !is_valid_volume_name(driver) && !self.by_name.borrow().contains_key(driver)
    }

    pub(super) fn enabled(&self) -> Vec<String> {
        let all = self.by_name.borrow();
        let enabled = all.iter().filter(|(_, plugin)| plugin.state != PluginState::Disabled);
        enabled.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn is_ready(&self, driver: &str) -> bool {
        let all = self.by_name.borrow();
        all.get(driver).is_some_and(|plugin| plugin.state == PluginState::Ready)
    }

    /// Waits until a plugin accepts requests. Returns `None` for a plugin of the machine.
    pub(super) async fn ready(&self, driver: &str) -> Result<Option<ManagedPlugin>, String> {
        if is_valid_volume_name(driver) {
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
    /// Translates a mount point in the plugin's container to its path on the node.
    pub(super) async fn on_node(&self, path: &Path, limit: Duration) -> Result<PathBuf, String> {
        let outside_error = || format!("is not in its PropagatedMount {:?}", self.inner_dir);
        let rest = path.strip_prefix(&self.inner_dir).map_err(|_| outside_error())?;
        let path = self.outer_dir.join(rest);
        // A symbolic link could lead to other files of the node, so the path is resolved. That has
        // its own thread and a time limit, because the plugin's file system can hang.
        match timeout(limit, on_thread(move || path.canonicalize())).await {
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

    fn plugin(dir: &Path, state: PluginState) -> ManagedPlugin {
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
        let plugin = plugin(dir.path(), PluginState::Ready);
        std::fs::create_dir(dir.path().join("db")).unwrap();
        std::os::unix::fs::symlink("..", dir.path().join("link")).unwrap();
        let find = |path| plugin.on_node(Path::new(path), START_WAIT_MAX);
        assert_eq!(find("/mnt/db").await, Ok(plugin.outer_dir.join("db")));
        for path in ["/mntdb", "/db", "/mnt/link"] {
            assert!(find(path).await.unwrap_err().contains("is not in"), "{path}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_a_plugin_that_is_starting() {
        let managed = Managed::default();
        let set = |state| {
            let all = [("nas:latest".to_owned(), plugin(Path::new("/"), state))];
            managed.by_name.send_replace(all.into());
        };
        assert_eq!(managed.driver("nas"), "nas");
        assert_eq!(managed.ready("nas").await, Ok(None));
        let error = async || managed.ready("nas:latest").await.unwrap_err();
        assert!(error().await.contains("not installed"));
        set(PluginState::Disabled);
        assert_eq!(managed.driver("nas"), "nas:latest");
        assert!(error().await.contains("disabled"));
        set(PluginState::Starting);
        assert!(error().await.contains("does not start"));
        let start = async { set(PluginState::Ready) };
        let (ready, ()) = tokio::join!(biased; managed.ready("nas:latest"), start);
        assert!(ready.unwrap().is_some());
    }
}
