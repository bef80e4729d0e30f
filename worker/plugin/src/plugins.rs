//! The plugins of a node: their names and their installation.

use std::path::PathBuf;
use std::sync::Arc;

use background::{TaskGroup, blocking};
use docker_wire::plugin::{Config, Plugin, Privilege, Settings};
use files::RemoveOnDrop;
use image_transfer::{ImagePuller, RemotePlugin};
use parking_lot::Mutex;
use registry::Credentials;
use runtime::{ProgramSource, RuntimeOptions};
use types::id::{OsRandom, RandomSource as _};
use types::image::Reference;
use types::volume::{LOCAL_DRIVER, plugin_name};
use volume::VolumeStore;

use crate::Error;
use crate::container::Containers;
use crate::record::{Directories, Record};
use crate::supervisor::{Command, Handle, Supervisor};

const ENABLE_TIMEOUT_SECONDS_MAX: u32 = 600;

pub struct Options {
    /// Directory for all files of plugins. Its parent must exist.
    pub dir: PathBuf,
    /// Directory for the sockets of plugins, on a tmpfs.
    pub run_dir: PathBuf,
    /// The program that runs as the parent process of each container.
    pub shim: ProgramSource,
    /// Parent cgroup of the containers, which no other runtime uses.
    pub cgroup_parent: String,
    pub puller: ImagePuller,
    pub volumes: VolumeStore,
}

/// A plugin to install.
pub struct NewPlugin {
    /// Its name in the registry.
    pub remote: String,
    /// Its name on this node; if empty, the name in the registry is used.
    pub alias: String,
    pub credentials: Option<Credentials>,
    /// The privileges that the user has accepted. They must include all that the plugin needs now.
    pub granted: Vec<Privilege>,
    /// Changes of its default settings, each as `KEY=VALUE`.
    pub settings: Vec<String>,
}

pub struct Installed {
    pub name: String,
    /// The digest under which the registry knows it.
    pub digest: String,
}

/// The plugins of a node. A `key` is a name, an ID, or a unique ID prefix. Clones share all state.
#[derive(Clone)]
pub struct Plugins {
    shared: Arc<Shared>,
}

struct Shared {
    containers: Arc<Containers>,
    puller: ImagePuller,
    volumes: VolumeStore,
    tasks: Arc<TaskGroup>,
    handles: Mutex<Vec<Handle>>,
    /// Held while a name is checked and taken, so that two installations cannot get the same name.
    installing: Mutex<()>,
}

impl Plugins {
    /// Opens the installed plugins. Enabled ones start in `tasks` unless they already run. Blocks.
    pub fn open(options: Options, tasks: &Arc<TaskGroup>) -> Result<Self, Error> {
        let dirs = Directories::open(&options.dir, options.run_dir)?;
        let records = dirs.read()?;
        // Plugins mount volumes for the node, which user namespaces and SELinux would both prevent.
        let runtime = RuntimeOptions {
            shim: options.shim,
            state_dir: dirs.containers(),
            cgroup_parent: options.cgroup_parent,
            userns_remap: None,
            selinux_enabled: false,
        };
        let shared = Arc::new(Shared {
            containers: Arc::new(Containers::new(dirs, runtime)),
            puller: options.puller,
            volumes: options.volumes,
            tasks: Arc::clone(tasks),
            handles: Mutex::default(),
            installing: Mutex::default(),
        });
        let plugins = Self { shared };
        records.into_iter().for_each(|record| plugins.supervise(record));
        Ok(plugins)
    }

    fn supervise(&self, record: Record) {
        let shared = &self.shared;
        let containers = Arc::clone(&shared.containers);
        let volumes = shared.volumes.clone();
        let (supervisor, handle) = Supervisor::new(record, containers, volumes);
        shared.handles.lock().push(handle);
        let stop = shared.tasks.stopping();
        shared.tasks.spawn("plugin", async move {
            stop.run_until_cancelled(Box::pin(supervisor.run())).await;
            Ok(())
        });
    }

    /// All plugins with their handles. Forgets the handles of removed plugins.
    fn all(&self) -> Vec<(Plugin, Handle)> {
        let mut all = vec![];
        self.shared.handles.lock().retain(|handle| {
            let Some(plugin) = handle.plugin() else { return false };
            all.push((plugin, handle.clone()));
            true
        });
        all
    }

    fn find(&self, key: &str) -> Result<(Plugin, Handle), Error> {
        let mut matching = self.all();
        let name = plugin_name(key);
        let has_name = |plugin: &Plugin| Some(&plugin.name) == name.as_ref();
        if matching.iter().any(|(plugin, _)| has_name(plugin)) {
            matching.retain(|(plugin, _)| has_name(plugin));
        } else {
            matching.retain(|(plugin, _)| !key.is_empty() && plugin.id.starts_with(key));
        }
        if matching.len() > 1 {
            let problem = format!("{key:?} matches several plugins: use a complete ID");
            return Err(Error::Invalid(problem));
        }
        matching.pop().ok_or_else(|| Error::Unknown(key.to_owned()))
    }

    /// All plugins, sorted by name.
    pub fn list(&self) -> Vec<Plugin> {
        let mut all: Vec<Plugin> = self.all().into_iter().map(|(plugin, _)| plugin).collect();
        all.sort_by(|left, right| left.name.cmp(&right.name));
        all
    }

    pub fn get(&self, key: &str) -> Result<Plugin, Error> {
        self.find(key).map(|(plugin, _)| plugin)
    }

    /// The privileges that a plugin in a registry needs.
    pub async fn privileges(
        &self,
        remote: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<Privilege>, Error> {
        let (_, config) = self.fetch_config(&parse_reference(remote)?, credentials).await?;
        Ok(config.privileges())
    }

    async fn fetch_config(
        &self,
        remote: &Reference,
        credentials: Option<&Credentials>,
    ) -> Result<(RemotePlugin, Config), Error> {
        let remote_plugin = Box::pin(self.shared.puller.find_plugin(remote, credentials)).await?;
        let config = Config::parse(&remote_plugin.config);
        let refused = |reason| Error::Invalid(format!("cannot install plugin {remote}: {reason}"));
        Ok((remote_plugin, config.map_err(refused)?))
    }

    /// Downloads a plugin, which is disabled afterwards. Nothing remains after an error.
    pub async fn install(&self, new: NewPlugin) -> Result<Installed, Error> {
        let remote = parse_reference(&new.remote)?;
        let credentials = new.credentials.as_ref();
        let name = local_name(&remote, &new.alias)?;
        // This only fails early, before the download. `add` checks again under a lock.
        self.check_unused(&name)?;
        let (remote_plugin, config) = self.fetch_config(&remote, credentials).await?;
        let mut required = config.privileges().into_iter();
        if let Some(Privilege { name: kind, value, .. }) =
            required.find(|privilege| !privilege.is_among(&new.granted))
        {
            return Err(Error::Invalid(format!(
                "plugin {remote} needs the privilege {kind}: {value:?}, which was not granted"
            )));
        }
        let settings = Settings::of(&config).with(&config, &new.settings);
        let plugin = Plugin {
            settings: settings.map_err(Error::Invalid)?,
            config,
            id: random_id(),
            name: name.clone(),
            plugin_reference: remote.canonical(),
            ..Plugin::default()
        };
        let dirs = self.shared.containers.dirs.clone();
        let id = plugin.id.clone();
        let dir = blocking(move || dirs.create_temporary(&id).map(RemoveOnDrop::new)).await?;
        let puller = &self.shared.puller;
        let layers = Box::pin(puller.unpack_plugin(&remote_plugin, credentials, dir.path())).await;
        let plugins = self.clone();
        // The installation is completed even if the client disconnects. An error of the download is
        // also passed in, so that the directory is removed on a thread that may block.
        let added = blocking(move || {
            // Dropping this removes the temporary directory, unless `add` has renamed it.
            let _temporary_dir = dir;
            plugins.add(Record { plugin, layers: layers?, ..Record::default() })
        });
        added.await?;
        Ok(Installed { name, digest: remote_plugin.digest.to_string() })
    }

    /// Adds a plugin that is in its temporary directory. Blocks.
    fn add(&self, record: Record) -> Result<(), Error> {
        let dirs = &self.shared.containers.dirs;
        dirs.write_temporary(&record)?;
        let _installing = self.shared.installing.lock();
        self.check_unused(&record.plugin.name)?;
        dirs.commit(&record.plugin.id)?;
        self.supervise(record);
        Ok(())
    }

    fn check_unused(&self, name: &str) -> Result<(), Error> {
        if self.list().iter().any(|plugin| plugin.name == name) {
            Err(Error::Exists(name.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Starts a plugin, and waits until it accepts requests. A timeout of 0 selects the default.
    pub async fn enable(&self, key: &str, timeout_seconds: u32) -> Result<(), Error> {
        if timeout_seconds > ENABLE_TIMEOUT_SECONDS_MAX {
            return Err(Error::Invalid(format!(
                "the timeout is {timeout_seconds} seconds: it must be at most \
                 {ENABLE_TIMEOUT_SECONDS_MAX}"
            )));
        }
        self.execute(key, Command::Enable { timeout_seconds }).await
    }

    /// Stops a plugin. With `force`, containers may lose their volumes.
    pub async fn disable(&self, key: &str, force: bool) -> Result<(), Error> {
        self.execute(key, Command::Disable { force }).await
    }

    /// Applies all of the changes to a disabled plugin, or none.
    pub async fn set(&self, key: &str, settings: Vec<String>) -> Result<(), Error> {
        self.execute(key, Command::Set(settings)).await
    }

    /// Removes a plugin. With `force`, it may be enabled and have volumes, which remain.
    pub async fn remove(&self, key: &str, force: bool) -> Result<(), Error> {
        self.execute(key, Command::Remove { force }).await
    }

    async fn execute(&self, key: &str, command: Command) -> Result<(), Error> {
        let (_, handle) = self.find(key)?;
        handle.execute(key, command).await
    }
}

fn parse_reference(text: &str) -> Result<Reference, Error> {
    let invalid = |error| Error::Invalid(format!("{text:?} is not a plugin name: {error}"));
    text.parse().map(Reference::with_default_tag).map_err(invalid)
}

/// The name of a new plugin, which has a tag and no digest.
fn local_name(remote: &Reference, alias: &str) -> Result<String, Error> {
    let name = match alias {
        "" => remote.clone().without_digest().with_default_tag(),
        alias => parse_reference(alias)?,
    };
    let problem = if name.digest().is_some() {
        "it must not have a digest"
    } else if name.familiar_name() == LOCAL_DRIVER {
        "the built-in driver has this name"
    } else {
        return Ok(name.to_string());
    };
    Err(Error::Invalid(format!("a plugin cannot be named {name}: {problem}")))
}

/// 64 hexadecimal digits, as in Docker.
fn random_id() -> String {
    let half = || u128::from_be_bytes(OsRandom.bytes());
    format!("{:032x}{:032x}", half(), half())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_a_tag_and_no_digest() {
        let pinned = format!("team/nas@sha256:{}", "a".repeat(64));
        // An empty alias means none, and `None` that the name is rejected.
        for (remote, alias, expected) in [
            ("docker.io/team/nas", "", Some("team/nas:latest")),
            (&pinned, "", Some("team/nas:latest")),
            ("team/nas:2", "nas", Some("nas:latest")),
            ("team/nas", &pinned, None),
            ("team/nas", "local", None),
            ("team/nas", "../nas", None),
        ] {
            let name = local_name(&parse_reference(remote).unwrap(), alias).ok();
            assert_eq!(name.as_deref(), expected, "{remote} {alias}");
        }
    }
}
