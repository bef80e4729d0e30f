//! The volumes of a node, and the tasks that use them.
//!
//! While a volume moves between nodes, a *fence* forbids containers to use it, until the managers
//! decide which copy is valid. An anonymous volume is removed with its task.

mod paths;
mod removal;

use std::collections::{BTreeMap, BTreeSet};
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

use crate::binds::Binds;
use crate::collector::Collector;
use crate::directory::removed::{Intent, RemovedVolumes};
use crate::directory::{self, Directory};
use crate::plugin::{PluginOptions, Plugins};
use crate::reservation::Purpose;
use crate::room::Room;
use crate::shadow::cache::Cache;
use crate::trash::Trash;
use crate::volume::{NewVolume, Volume, VolumeSummary};
use crate::written_paths::WrittenPaths;
use crate::{Error, local};

/// The volumes of a node. Clones share all state.
#[derive(Clone, Debug)]
pub struct VolumeStore {
    pub(crate) shared: Arc<Shared>,
    pub(crate) events: Journal,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) directory: Directory,
    pub(crate) plugins: Plugins,
    pub(crate) shadows: Cache,
    pub(crate) trash: Trash,
    pub(crate) room: Room,
    pub(crate) collector: Collector,
    state: Mutex<State>,
    /// Held while files are changed. Lock it before `state`, which is never held for long.
    writing: Mutex<()>,
    /// Held while the files of a project are compared or written, but not while they arrive. Lock
    /// it before `state`.
    pub(crate) receiving: Mutex<()>,
    /// Held while the names of removed volumes are saved. Lock it after `writing`, and before `state`.
    saving_removed: Mutex<()>,
    /// No other lock is taken while this one is held.
    pub(crate) written_paths: Mutex<WrittenPaths>,
    /// Requests to plugins that continue in the background.
    pub(crate) background: TaskTracker,
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) volumes: BTreeMap<String, Volume>,
    pub(crate) users: BTreeMap<TaskId, User>,
    /// The named volumes that each running local container mounts for writing.
    pub(crate) local_writes: BTreeMap<TaskId, BTreeSet<String>>,
    /// Volumes to which the files of an image are being copied, with the task that copies them.
    pub(crate) copying: BTreeMap<String, TaskId>,
    /// Volumes that a plugin is unmounting for a task.
    pub(crate) unmounting: BTreeMap<(String, TaskId), Unmounting>,
    /// Volumes that an operation, such as an import, uses exclusively.
    pub(crate) reserved: BTreeMap<String, Purpose>,
    removed: RemovedVolumes,
    /// The volumes in the leader's latest list of owners.
    pub(crate) listed: BTreeSet<String>,
    /// This node's progress in each of its moves, by ID. `None` until the managers send the IDs.
    pub(crate) moves: Option<BTreeMap<u64, MoveReport>>,
    /// Whether the machine is known to be in no swarm, so that no service can own a new volume.
    pub(crate) is_without_swarm: bool,
}

/// Requests to unmount a volume, which continue in the background.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unmounting {
    /// Canceled to skip the pauses between attempts, when another request waits for the unmount.
    pub(crate) hurry: CancellationToken,
    /// Canceled after the last attempt.
    pub(crate) done: CancellationToken,
}

/// A task or a local container (not a person) that uses volumes.
#[derive(Debug, Default)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) volumes: BTreeSet<String>,
    pub(crate) binds: Binds,
    /// Whether its container was created, so that its program may have used the volumes.
    pub(crate) has_container: bool,
    /// Whether it is a container without a service.
    pub(crate) is_local: bool,
    pub(crate) activity: Activity,
}

impl User {
    /// The error for an operation that this user of `volume` prevents.
    pub(crate) fn in_use(&self, volume: &str) -> Error {
        Error::InUse { volume: volume.to_owned(), user: self.name.clone(), is_local: self.is_local }
    }
}

/// Whether the program of a container can write to its volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    /// This daemon has not started the container, which may or may not run.
    #[default]
    Unchecked,
    /// The container runs, or is about to.
    Active,
    /// The container does not run, and has to attach its volumes before it runs again.
    Idle,
}

impl State {
    pub(crate) fn users_of(&self, volume: &str) -> impl Iterator<Item = &User> {
        self.users.values().filter(move |user| user.volumes.contains(volume))
    }

    pub(crate) fn has_given_up(&self, name: &String) -> bool {
        self.removed.given_up.contains(name)
    }

    /// Removes a volume and, unless it is anonymous, notes its removal for the managers.
    fn forget(&mut self, volume: &Volume, intent: Intent) {
        self.volumes.remove(&volume.name);
        if !volume.labels.contains_key(ANONYMOUS_LABEL) {
            self.removed.add(&volume.name, intent);
        }
    }

    /// Fails if a task or a local container uses a volume.
    pub(crate) fn check_unused(&self, volume: &Volume) -> Result<(), Error> {
        if let Some(user) = self.users_of(&volume.name).next() {
            return Err(user.in_use(&volume.name));
        }
        // An anonymous volume is in use by its task, even if that task is not registered.
        let Some(task) = volume.task else { return Ok(()) };
        Err(Error::InUse { volume: volume.name.clone(), user: task.to_string(), is_local: false })
    }

    pub(crate) fn find(&self, name: &str) -> Result<&Volume, Error> {
        self.volumes.get(name).ok_or_else(|| Error::Unknown(name.to_owned()))
    }

    /// Fails if the program of a container can write to a volume.
    pub(crate) fn check_idle(&self, name: &str) -> Result<(), Error> {
        let writer = self.users_of(name).find(|user| user.activity != Activity::Idle);
        writer.map_or(Ok(()), |user| Err(user.in_use(name)))
    }

    pub(crate) fn is_in_use(&self, name: &str) -> bool {
        self.check_idle(name).is_err()
    }

    /// Fails while no container may start to use a volume.
    pub(crate) fn check_usable(&self, name: &str) -> Result<(), Error> {
        let reserved_for = self.reserved.get(name);
        if let Some(purpose) = reserved_for.filter(|purpose| !purpose.permits_containers()) {
            return Err(purpose.busy_error(name));
        }
        let Some(volume) = self.volumes.get(name) else { return Ok(()) };
        if self.has_forgotten_move(volume) {
            let reason = "the managers no longer know its move: if this is the valid copy, export \
                          it and import it with --replace, otherwise remove it";
            return Err(Error::busy(name, reason));
        }
        volume.check_unfenced()
    }

    /// Whether a volume has the fence of a move that no one will decide, for example after the
    /// restore of a backup.
    fn has_forgotten_move(&self, volume: &Volume) -> bool {
        let (Some(fence), Some(moves)) = (volume.fence, &self.moves) else { return false };
        !moves.contains_key(&fence.id)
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

    /// Waits until no other thread changes files, and excludes them until the guard is dropped.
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

    /// Saves the names of removed volumes, so that the next daemon still reports them. Blocks.
    fn save_removed(&self) {
        let _saving = self.saving_removed.lock();
        let names = self.lock().removed.clone();
        self.directory.save_removed(&names);
    }

    /// Wakes the receivers of [`VolumeStore::watch`].
    pub(crate) fn notify(&self) {
        self.changed.send_replace(());
    }

    fn summary(&self, state: &State, volume: &Volume) -> VolumeSummary {
        let mountpoint = if volume.has_directory() {
            Some(self.directory.data(volume))
        } else if volume.is_of_plugin() {
            None // It only has a path while it is mounted for a task.
        } else {
            local::bound_directory(&volume.options)
        };
        let tasks = state.users_of(&volume.name).map(|user| user.name.clone()).collect();
        VolumeSummary { volume: volume.clone(), mountpoint, tasks }
    }
}

impl VolumeStore {
    /// Opens the volumes in `dir`, which is created if missing. Blocks.
    pub fn open(dir: &Path, plugins: PluginOptions) -> Result<Self, Error> {
        let directory = Directory::open(dir)?;
        let by_name = |volume: Volume| (volume.name.clone(), volume);
        let volumes = directory.read_all()?.into_iter().map(by_name).collect();
        let state = State { volumes, removed: directory.read_removed(), ..State::default() };
        // The daemon keeps the volumes directly in its state directory.
        let state_dir = dir.parent().unwrap_or(dir).to_owned();
        Ok(Self {
            shared: Arc::new(Shared {
                plugins: Plugins::new(plugins, state_dir),
                trash: Trash::open(&directory)?,
                room: Room::default(),
                directory,
                shadows: Cache::default(),
                collector: Collector::default(),
                state: Mutex::new(state),
                writing: Mutex::default(),
                receiving: Mutex::default(),
                saving_removed: Mutex::default(),
                written_paths: Mutex::new(WrittenPaths::read(dir)),
                background: TaskTracker::new(),
                changed: watch::Sender::default(),
            }),
            events: Journal::default(),
        })
    }

    #[must_use]
    pub fn with_events(mut self, events: Journal) -> Self {
        self.events = events;
        self
    }

    /// Sets the function that frees this many bytes for a move, a restore or the files of a project.
    /// Only the first call has an effect.
    pub fn set_collector(&self, make_room: impl Fn(u64) + Send + Sync + 'static) {
        self.shared.collector.set(Box::new(make_room));
    }

    /// The directory of all volumes.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.shared.directory.root
    }

    pub(crate) fn report(&self, action: &str, volume: &Volume) {
        let event = Event::local(Timestamp::now(), EventKind::Volume, action, &volume.name);
        self.events.report(event.with("driver", &volume.driver));
    }

    /// The names of the anonymous volumes of a task.
    pub fn anonymous_of(&self, task: TaskId) -> BTreeSet<String> {
        let state = self.shared.lock();
        let owned = state.volumes.values().filter(|volume| volume.task == Some(task));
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
        volumes.retain(|volume| volume.task.is_none() && volume.fence.is_none());
        if volumes.len() > NODE_VOLUMES_MAX {
            tracing::warn!(
                volumes = volumes.len(),
                "tasks may not return to the oldest volumes: a node reports {NODE_VOLUMES_MAX}"
            );
            volumes.sort_by_key(|volume| std::cmp::Reverse(volume.created_at));
            volumes.truncate(NODE_VOLUMES_MAX);
        }
        let written: BTreeSet<_> = state.local_writes.values().flatten().collect();
        let to_node_volume = |volume: &Volume| NodeVolume {
            name: volume.name.clone(),
            slots: vec![],
            layouts: vec![],
            is_shared: volume.is_shared,
            is_tmpfs: volume.driver_config().is_tmpfs(),
            imported_at: Timestamp(volume.imported_at.unwrap_or_default()),
            has_local_writer: written.contains(&volume.name),
        };
        volumes.into_iter().map(to_node_volume).collect()
    }

    /// All volumes by name. Blocks.
    pub fn list(&self) -> Vec<VolumeSummary> {
        let state = self.shared.lock();
        state.volumes.values().map(|volume| self.shared.summary(&state, volume)).collect()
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
                let mut settings = NewVolume { name: name.clone(), ..NewVolume::default() };
                settings.driver.name.clone_from(&driver);
                found.entry(name).or_insert(Volume::new(settings));
            }
        }
        let state = self.shared.lock();
        found.retain(|name, _| !state.volumes.contains_key(name));
        found.values().map(|volume| self.shared.summary(&state, volume)).collect()
    }

    /// Registers a volume on this node if it is unknown here, but a plugin has it. As in lists, a
    /// plugin that does not answer is left out.
    pub async fn adopt(&self, name: &str) -> Result<(), Error> {
        let is_known = self.shared.lock().volumes.contains_key(name);
        let mut settings = NewVolume { name: name.to_owned(), ..NewVolume::default() };
        if !is_known
            && settings.check().is_ok()
            && let Ok(Some(driver)) = self.shared.plugins.driver_of(name).await
        {
            settings.driver.name = driver;
            self.create(settings).await?;
        }
        Ok(())
    }

    /// The latest volumes that were removed on request, which the managers must not consider lost.
    /// Blocks.
    pub fn removed(&self) -> RemovedVolumes {
        let mut guard = self.shared.lock();
        let state = &mut *guard;
        let earlier = state.removed.clone();
        // An earlier removal does not explain the absence of a new volume with the same name.
        state.removed.retain(|name| !state.volumes.contains_key(name));
        let names = state.removed.clone();
        drop(guard);
        if names != earlier {
            self.shared.save_removed();
        }
        names
    }

    /// Size of a volume's files in bytes; `None` if they are not in the directory of this store.
    /// Blocks while it reads all directories.
    pub fn size(&self, volume: &Volume) -> Option<u64> {
        let data = self.shared.directory.data(volume);
        volume.has_directory().then(|| directory::size(&data))
    }

    /// Like [`Self::create`], for a command. A task can wait for a plugin that does not answer, but
    /// the socket that a removed plugin has left must not make commands fail. So this creates a local
    /// volume, and logs and returns a warning.
    pub async fn create_for_user(
        &self,
        mut settings: NewVolume,
    ) -> Result<(Volume, Option<String>), Error> {
        let warning = match self.create(settings.clone()).await {
            Err(Error::Undetermined { volume, driver, .. }) => format!(
                "volume {volume} starts empty, but plugin {driver} does not answer and may have its \
                 data: in that case, remove the new volume and start the plugin"
            ),
            result => return Ok((result?, None)),
        };
        tracing::warn!("{warning}");
        settings.driver.name = types::volume::LOCAL_DRIVER.to_owned();
        Ok((self.create(settings).await?, Some(warning)))
    }

    /// Creates a volume, or returns the existing one with the same driver and options. An empty
    /// name selects a random one.
    pub async fn create(&self, mut settings: NewVolume) -> Result<Volume, Error> {
        if settings.name.is_empty() {
            settings.name = random_name();
            settings.labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        settings.check()?;
        {
            let state = self.shared.lock();
            state.check_usable(&settings.name)?;
            if let Some(volume) = state.volumes.get(&settings.name) {
                return if volume.has_driver(&settings.driver) {
                    Ok(volume.clone())
                } else {
                    Err(Error::Exists { volume: settings.name, driver: volume.driver.clone() })
                };
            }
        }
        // If a plugin already has a volume with this name, an empty local one would hide its data.
        if !settings.labels.contains_key(ANONYMOUS_LABEL)
            && settings.driver == DriverConfig::default()
            && let Some(driver) = self.shared.plugins.driver_of(&settings.name).await?
        {
            settings.driver.name = driver;
        }
        let is_shared = match settings.driver.binds_to_node() {
            Some(is_bound_to_node) => !is_bound_to_node,
            // The driver is a plugin. It creates the volume, and reports whether it is shared.
            None => {
                let driver = &mut settings.driver;
                driver.name = self.shared.plugins.managed.resolve_driver(&driver.name);
                self.shared.plugins.create(&driver.name, &settings.name, &driver.options).await?
            }
        };
        let store = self.clone();
        let volume = Volume { is_shared, ..Volume::new(settings) };
        blocking(move || {
            let shared = &store.shared;
            let _writing = shared.begin_write();
            // Another request may have been faster.
            if let Ok(existing) = shared.lock().find(&volume.name) {
                return Ok(existing.clone());
            }
            shared.directory.create(&volume)?;
            shared.lock().volumes.insert(volume.name.clone(), volume.clone());
            shared.notify();
            store.report("create", &volume);
            Ok(volume)
        })
        .await
    }

    /// Creates a temporary directory on the disk of the volumes, which no restart outlasts. Blocks.
    pub fn scratch_dir(&self) -> Result<files::RemoveOnDrop, Error> {
        Ok(self.shared.directory.scratch_dir(&random_name())?)
    }

    /// Changes the labels of a volume. Blocks.
    pub fn update_labels(
        &self,
        name: &str,
        removed: &[String],
        added: Labels,
    ) -> Result<VolumeSummary, Error> {
        self.update(name, |volume| {
            volume.labels.retain(|label, _| !removed.contains(label));
            volume.labels.extend(added);
        })
    }

    /// Sets [`Volume::project_directory`]. Blocks.
    pub fn set_project_directory(&self, name: &str, directory: u32) -> Result<(), Error> {
        self.update(name, |volume| volume.project_directory = Some(directory)).map(drop)
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut Volume)) -> Result<VolumeSummary, Error> {
        let _writing = self.shared.begin_write();
        let mut volume = self.shared.lock().find(name)?.clone();
        // A task's anonymous volume has no file for labels. For it, the check always fails.
        if volume.task.is_some() {
            self.shared.lock().check_unused(&volume)?;
        }
        change(&mut volume);
        self.shared.directory.save(&volume)?;
        let mut state = self.shared.lock();
        state.volumes.insert(name.to_owned(), volume.clone());
        Ok(self.shared.summary(&state, &volume))
    }
}

/// 64 hexadecimal digits, as in Docker.
fn random_name() -> String {
    hex::encode([OsRandom.bytes(), OsRandom.bytes()].concat())
}

/// The name of a task's anonymous volume at the path `target`. It is the same after a restart.
pub(crate) fn name_for_task(task: TaskId, target: &str) -> String {
    hex::encode(Sha256::digest(format!("{task}{target}")))
}
