//! The volumes of a node, and the tasks that use them.
//! While a volume moves between nodes, a *fence* forbids containers to use it, until the managers
//! decide which copy is valid. The *owner* of an anonymous volume is the task that it ends with.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use background::blocking;
use events::Journal;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::id::{OsRandom, RandomSource as _};
use types::node::{NODE_VOLUMES_MAX, NodeVolume};
use types::volume::{ANONYMOUS_LABEL, DriverConfig};
use types::volume_move::MoveReport;
use types::{Event, EventKind, Labels, TaskId, Timestamp};

use crate::directory::{self, Directory};
use crate::plugin::{PluginOptions, Plugins};
use crate::reservation::{Purpose, Reservation};
use crate::volume::{NewVolume, Volume, VolumeSummary};
use crate::{Error, local};

/// Number of recently removed volumes whose names a node reports to the managers.
const REMOVED_MAX: usize = 64;

/// The volumes of a node. Clones share all state.
#[derive(Clone, Debug)]
pub struct VolumeStore {
    pub(crate) shared: Arc<Shared>,
    events: Journal,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) directory: Directory,
    pub(crate) plugins: Plugins,
    state: Mutex<State>,
    /// Held while files are changed. Lock it before `state`, which is never held for long.
    writing: Mutex<()>,
    /// Requests to plugins that continue in the background.
    pub(crate) tasks: TaskTracker,
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) volumes: BTreeMap<String, Volume>,
    pub(crate) users: BTreeMap<TaskId, User>,
    /// Volumes to which a container that is being created copies the files of its image.
    pub(crate) copying: BTreeMap<String, TaskId>,
    /// Volumes that a plugin is unmounting for a task.
    pub(crate) unmounting: BTreeMap<(String, TaskId), Unmounting>,
    /// Volumes that an operation needs for itself.
    pub(crate) reserved: BTreeMap<String, Purpose>,
    /// The names of the volumes that this daemon has removed, the latest one last.
    removed: VecDeque<String>,
    /// The moves of this node by ID, with its progress. `None` until the managers have named them.
    pub(crate) moves: Option<BTreeMap<u64, MoveReport>>,
}

/// Requests to unmount a volume, which continue in the background.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unmounting {
    /// Canceled to skip the pauses between attempts, when another request waits for the unmount.
    pub(crate) hurry: CancellationToken,
    /// Canceled after the last attempt.
    pub(crate) done: CancellationToken,
}

/// A task or a local container that uses volumes.
#[derive(Debug, Default)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) volumes: BTreeSet<String>,
    /// Whether its container was created, so that its program may have used the volumes.
    pub(crate) has_container: bool,
    /// Whether it is a container without a service.
    pub(crate) is_local: bool,
    pub(crate) activity: Activity,
}

/// Whether the program of a container can write to its volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    /// This daemon has not started the container, which may or may not run.
    #[default]
    Unchecked,
    /// The container runs, or is about to.
    Active,
    /// The container has to attach its volumes before it runs again.
    Idle,
}

impl State {
    pub(crate) fn users_of(&self, volume: &str) -> impl Iterator<Item = &User> {
        let users = self.users.values();
        users.filter(move |user| user.volumes.contains(volume))
    }

    /// Removes a volume and, unless it is anonymous, notes its removal for the managers.
    fn forget(&mut self, volume: &Volume) {
        self.volumes.remove(&volume.name);
        if !volume.labels.contains_key(ANONYMOUS_LABEL) {
            self.removed.push_back(volume.name.clone());
            self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
        }
    }

    /// Fails if a task or a local container uses a volume.
    pub(crate) fn check_unused(&self, volume: &Volume) -> Result<(), Error> {
        let (user, is_local) = match (self.users_of(&volume.name).next(), volume.owner) {
            (Some(user), _) => (user.name.clone(), user.is_local),
            // The task of an anonymous volume may be unknown until it is removed.
            (None, Some(task)) => (task.to_string(), false),
            (None, None) => return Ok(()),
        };
        Err(Error::InUse { volume: volume.name.clone(), user, is_local })
    }

    pub(crate) fn find(&self, name: &str) -> Result<&Volume, Error> {
        let volume = self.volumes.get(name);
        volume.ok_or_else(|| Error::Unknown(name.to_owned()))
    }

    /// Fails if the program of a container can write to a volume.
    pub(crate) fn check_idle(&self, name: &str) -> Result<(), Error> {
        let mut users = self.users_of(name);
        match users.find(|user| user.activity != Activity::Idle) {
            Some(user) => Err(Error::InUse {
                volume: name.to_owned(),
                user: user.name.clone(),
                is_local: user.is_local,
            }),
            None => Ok(()),
        }
    }

    /// Fails while no container may start to use a volume.
    pub(crate) fn check_usable(&self, name: &str) -> Result<(), Error> {
        match self.reserved.get(name) {
            Some(purpose) if !purpose.permits_containers() => Err(purpose.busy(name)),
            Some(_) | None => match self.volumes.get(name) {
                Some(volume) if self.has_forgotten_move(volume) => Err(Error::Busy {
                    volume: name.to_owned(),
                    reason: "the managers no longer know its move: if this is the valid copy, export it and \
                             import it with --replace, otherwise remove it"
                        .to_owned(),
                }),
                Some(volume) => volume.check_unfenced(),
                None => Ok(()),
            },
        }
    }

    /// Whether a volume has the fence of a move that no one will decide, for example after the
    /// restore of a backup.
    fn has_forgotten_move(&self, volume: &Volume) -> bool {
        let fence_and_moves = volume.fence.zip(self.moves.as_ref());
        fence_and_moves.is_some_and(|(fence, moves)| !moves.contains_key(&fence.id))
    }

    /// Fails if a move can still make this copy the valid one. The copy of a move that the managers
    /// have forgotten passes, so that a user can export, replace or remove it.
    pub(crate) fn check_not_moving(&self, volume: &Volume) -> Result<(), Error> {
        if self.has_forgotten_move(volume) {
            return Ok(());
        }
        volume.check_unfenced()
    }
}

impl Shared {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits until no other thread changes files.
    pub(crate) fn begin_write(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    /// Waits for the selected unmounts, so that they do not reach their plugins after a later
    /// request.
    pub(crate) async fn finish_unmounts(&self, is_selected: impl Fn(&str, TaskId) -> bool) {
        let all = self.lock().unmounting.clone();
        for ((name, task), unmounting) in all {
            if is_selected(&name, task) {
                unmounting.hurry.cancel();
                unmounting.done.cancelled().await;
            }
        }
    }

    /// Wakes the receivers of [`VolumeStore::watch`].
    pub(crate) fn notify(&self) {
        self.changed.send_replace(());
    }

    fn summary(&self, state: &State, volume: &Volume) -> VolumeSummary {
        let mountpoint = if volume.has_directory() {
            Some(self.directory.data(volume))
        } else if volume.is_of_plugin() {
            None
        } else {
            local::bound_directory(&volume.options)
        };
        let users = state.users_of(&volume.name);
        VolumeSummary {
            volume: volume.clone(),
            mountpoint,
            tasks: users.map(|user| user.name.clone()).collect(),
        }
    }
}

impl VolumeStore {
    /// Opens the volumes in `dir`, which is created if missing. Blocks.
    pub fn open(dir: &Path, plugins: PluginOptions) -> Result<Self, Error> {
        let directory = Directory::open(dir)?;
        let volumes = directory.read()?.into_iter();
        let state = State {
            volumes: volumes.map(|volume| (volume.name.clone(), volume)).collect(),
            ..State::default()
        };
        let state_dir = dir.parent().unwrap_or(dir).to_owned();
        Ok(Self {
            shared: Arc::new(Shared {
                plugins: Plugins::new(plugins, state_dir),
                directory,
                state: Mutex::new(state),
                writing: Mutex::default(),
                tasks: TaskTracker::new(),
                changed: watch::Sender::default(),
            }),
            events: Journal::default(),
        })
    }

    /// Reports events to this journal.
    #[must_use]
    pub fn with_events(mut self, events: Journal) -> Self {
        self.events = events;
        self
    }

    pub(crate) fn report(&self, action: &str, volume: &Volume) {
        let event = Event::local(Timestamp::now(), EventKind::Volume, action, &volume.name);
        self.events.report(event.with("driver", &volume.driver));
    }

    /// The names of the anonymous volumes of a task.
    pub fn owned_by(&self, task: TaskId) -> BTreeSet<String> {
        let state = self.shared.lock();
        let owned = state.volumes.values().filter(|volume| volume.owner == Some(task));
        owned.map(|volume| volume.name.clone()).collect()
    }

    /// Notifies about changes of [`Self::describe`].
    pub fn watch(&self) -> watch::Receiver<()> {
        self.shared.changed.subscribe()
    }

    /// The volumes that determine where tasks can run, for the managers. Blocks.
    pub fn describe(&self) -> Vec<NodeVolume> {
        let state = self.shared.lock();
        let mut volumes: Vec<&Volume> = state.volumes.values().collect();
        // Anonymous volumes do not affect placement, and the managers know where a moving one is.
        volumes.retain(|volume| volume.owner.is_none() && volume.fence.is_none());
        if volumes.len() > NODE_VOLUMES_MAX {
            tracing::warn!(
                volumes = volumes.len(),
                "tasks may not return to the oldest volumes: a node reports {NODE_VOLUMES_MAX}"
            );
            volumes.sort_by_key(|volume| std::cmp::Reverse(volume.created_at));
            volumes.truncate(NODE_VOLUMES_MAX);
        }
        let describe = |volume: &Volume| NodeVolume {
            name: volume.name.clone(),
            is_shared: volume.is_shared,
            imported_at: Timestamp(volume.imported_at.unwrap_or_default()),
        };
        volumes.into_iter().map(describe).collect()
    }

    /// All volumes by name. Blocks.
    pub fn list(&self) -> Vec<VolumeSummary> {
        let state = self.shared.lock();
        let volumes = state.volumes.values();
        volumes.map(|volume| self.shared.summary(&state, volume)).collect()
    }

    /// Returns a volume. Blocks.
    pub fn get(&self, name: &str) -> Result<VolumeSummary, Error> {
        let state = self.shared.lock();
        Ok(self.shared.summary(&state, state.find(name)?))
    }

    /// The volumes that only their plugins know, because Docker or another node has created them.
    pub async fn of_plugins_only(&self) -> Vec<VolumeSummary> {
        let mut found = BTreeMap::new();
        for (driver, names) in self.shared.plugins.volumes().await {
            for name in names {
                let mut new = NewVolume { name: name.clone(), ..NewVolume::default() };
                new.driver.name.clone_from(&driver);
                found.entry(name).or_insert(Volume::new(new));
            }
        }
        let state = self.shared.lock();
        found.retain(|name, _| !state.volumes.contains_key(name));
        found.values().map(|volume| self.shared.summary(&state, volume)).collect()
    }

    /// Registers a volume on this node if it is unknown here, but a plugin has it.
    pub async fn adopt(&self, name: &str) -> Result<(), Error> {
        let is_known = self.shared.lock().volumes.contains_key(name);
        let mut new = NewVolume { name: name.to_owned(), ..NewVolume::default() };
        if !is_known
            && new.check().is_ok()
            && let Some(driver) = self.shared.plugins.owner_of(name).await
        {
            new.driver.name = driver;
            self.create(new).await?;
        }
        Ok(())
    }

    /// The latest volumes that were removed on request, which the managers must not consider lost.
    pub fn removed(&self) -> Vec<String> {
        self.shared.lock().removed.iter().cloned().collect()
    }

    /// Size of a volume's files in bytes; `None` if they are not in the directory of this store.
    /// Blocks while it reads all directories.
    pub fn size(&self, volume: &Volume) -> Option<u64> {
        let data = self.shared.directory.data(volume);
        volume.has_directory().then(|| directory::size(&data))
    }

    /// Creates a volume, or returns the existing one with the same driver and options. An empty
    /// name selects a random one.
    pub async fn create(&self, mut new: NewVolume) -> Result<Volume, Error> {
        let is_anonymous = new.name.is_empty();
        if is_anonymous {
            new.name = random_name();
            new.labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        new.check()?;
        {
            let state = self.shared.lock();
            state.check_usable(&new.name)?;
            if let Some(volume) = state.volumes.get(&new.name) {
                return if volume.has_driver(&new.driver) {
                    Ok(volume.clone())
                } else {
                    Err(Error::Exists { volume: new.name, driver: volume.driver.clone() })
                };
            }
        }
        // If a plugin already has a volume with this name, an empty local one would hide its data.
        if !is_anonymous
            && new.driver == DriverConfig::default()
            && let Some(driver) = self.shared.plugins.owner_of(&new.name).await
        {
            new.driver.name = driver;
        }
        let is_shared = match new.driver.binds_to_node() {
            Some(is_bound_to_node) => !is_bound_to_node,
            // The driver is a plugin, which reports whether other nodes reach the same data.
            None => {
                new.driver.name = self.shared.plugins.managed.driver(&new.driver.name);
                let driver = &new.driver.name;
                let options = &new.driver.options;
                self.shared.plugins.create(driver, &new.name, options).await?
            }
        };
        let this = self.clone();
        let volume = Volume { is_shared, ..Volume::new(new) };
        blocking(move || {
            let shared = &this.shared;
            let _writing = shared.begin_write();
            // Another request may have been faster.
            if let Ok(existing) = shared.lock().find(&volume.name) {
                return Ok(existing.clone());
            }
            shared.directory.create(&volume)?;
            shared.lock().volumes.insert(volume.name.clone(), volume.clone());
            shared.notify();
            this.report("create", &volume);
            Ok(volume)
        })
        .await
    }

    /// Changes the labels of a volume. Blocks.
    pub fn update_labels(
        &self,
        name: &str,
        removed: &[String],
        added: Labels,
    ) -> Result<VolumeSummary, Error> {
        let _writing = self.shared.begin_write();
        let mut volume = self.shared.lock().find(name)?.clone();
        // The anonymous volume of a task has no file for labels, and always fails this check.
        if volume.owner.is_some() {
            self.shared.lock().check_unused(&volume)?;
        }
        volume.labels.retain(|label, _| !removed.contains(label));
        volume.labels.extend(added);
        self.shared.directory.save(&volume)?;
        let mut state = self.shared.lock();
        state.volumes.insert(name.to_owned(), volume.clone());
        Ok(self.shared.summary(&state, &volume))
    }

    /// Removes those of the volumes that are unused and have their files in this store. Returns
    /// their names, and the number of bytes that became free.
    ///
    /// Volumes of plugins and those with options stay, as in Docker: other machines may use their
    /// data.
    pub async fn prune(&self, names: Vec<String>) -> Result<(Vec<String>, u64), Error> {
        let mut removed = vec![];
        let mut reclaimed_bytes = 0;
        for name in names {
            let store = self.clone();
            let volume = name.clone();
            let size = blocking(move || {
                let found = store.get(&volume).ok()?.volume;
                found.check_unfenced().ok()?;
                store.size(&found)
            });
            // Only volumes with their files in this store have a size.
            let Some(size) = size.await else { continue };
            match self.remove(&name).await {
                Ok(()) => {
                    removed.push(name);
                    reclaimed_bytes += size;
                }
                // A task uses it now, or another request has removed it.
                Err(Error::InUse { .. } | Error::Busy { .. } | Error::Unknown(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let event = Event::local(Timestamp::now(), EventKind::Volume, "prune", "");
        self.events.report(event.with("reclaimed", reclaimed_bytes));
        Ok((removed, reclaimed_bytes))
    }

    /// Removes a volume with its data.
    ///
    /// # Errors
    /// If there is none with this name, a task uses it, or it cannot be removed.
    pub async fn remove(&self, name: &str) -> Result<(), Error> {
        let (volume, removal) = {
            let mut state = self.shared.lock();
            let volume = state.find(name)?.clone();
            state.check_unused(&volume)?;
            state.check_not_moving(&volume)?;
            let removal = Reservation::new(&self.shared, &mut state, name, Purpose::Removal)?;
            (volume, removal)
        };
        if volume.is_of_plugin() {
            self.shared.finish_unmounts(|unmounted, _task| unmounted == name).await;
            let plugins = &self.shared.plugins;
            let remove = || plugins.remove(&volume.driver, name);
            plugins.call_or_recreate(&volume, remove).await?;
        }
        let this = self.clone();
        blocking(move || {
            let shared = &removal.shared;
            let _writing = shared.begin_write();
            shared.directory.remove(&volume)?;
            shared.lock().forget(&volume);
            shared.notify();
            this.report("destroy", &volume);
            Ok(())
        })
        .await
    }
}

/// 64 hexadecimal digits, as in Docker.
fn random_name() -> String {
    hexadecimal(&[OsRandom.bytes(), OsRandom.bytes()].concat())
}

/// The name of a task's anonymous volume at the path `target`. It is the same in every daemon.
pub(crate) fn name_for_task(task: TaskId, target: &str) -> String {
    hexadecimal(&Sha256::digest(format!("{task}{target}")))
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
