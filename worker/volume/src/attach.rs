//! Volumes of tasks: from the request of a container to its removal. A *user* of a volume is a
//! container, not a person. An anonymous volume ends with the task that requested it.
//!
//! ```text
//! attach     registers the container as a user, creates missing volumes, returns the mounts
//!            (the runtime creates the container, and fills empty volumes from its image)
//! complete   makes the copied files durable; the program may now start
//! unmount    after the program has exited: plugins unmount their volumes
//! release    after the container was removed: moves its anonymous volumes to the trash
//! ```
//!
//! After a restart of the daemon, `restore` registers the existing containers again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use runtime::volume::{VolumeData, VolumeMount};
use tokio_util::sync::CancellationToken;
use types::deployer::CONFINED_LABEL;
use types::stack::STACK_LABEL;
use types::volume::VolumeOptions;
use types::{Labels, TaskId};

use crate::binds::Binds;
use crate::directory::removed::Intent;
use crate::reservation::Purpose;
use crate::store::{Activity, Shared, Unmounting, User, VolumeStore, name_for_task};
use crate::volume::{NewVolume, Volume};
use crate::{Error, local};

const UNMOUNT_ATTEMPTS: u32 = 3;
const UNMOUNT_PAUSE: Duration = Duration::from_secs(5);

/// A volume that a container needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeRequest {
    /// Absolute path in the container.
    pub target: String,
    /// Name of the volume; empty for a new one that is removed with its task.
    pub name: String,
    pub readonly: bool,
    pub options: VolumeOptions,
}

impl VolumeRequest {
    /// Name of the volume for the container of a task.
    pub fn volume_name(&self, task: TaskId) -> String {
        match self.name.as_str() {
            "" => name_for_task(task, &self.target),
            name => name.to_owned(),
        }
    }

    /// Whether empty volumes receive the files of the image.
    fn wants_copy(&self) -> bool {
        !self.options.no_copy
    }

    /// The mount of `data`. Driver `options` can make it read-only; `copy` fills it from the image.
    fn mount(&self, data: VolumeData, options: &Labels, copy: bool) -> VolumeMount {
        VolumeMount {
            target: self.target.clone(),
            data,
            subpath: self.options.subpath.clone(),
            readonly: self.readonly || local::is_read_only(options),
            copy,
        }
    }
}

/// Whether the program of an existing container can have written to its volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HasRun {
    Never,
    Possibly,
}

impl VolumeStore {
    /// Registers a container that existed before the daemon started. Blocks.
    pub fn restore(&self, task: TaskId, name: String, volumes: Vec<String>, has_run: HasRun) {
        let user = User {
            name,
            volumes: volumes.into_iter().collect(),
            binds: Binds::default(),
            // If the program has never run, the container is treated as not yet created.
            has_container: has_run == HasRun::Possibly,
            is_local: false,
            activity: Activity::Unchecked,
        };
        self.shared.lock().users.insert(task, user);
    }

    /// Records that the container `task` has no service, so that errors do not call it a task.
    pub fn mark_local(&self, task: TaskId) {
        if let Some(user) = self.shared.lock().users.get_mut(&task) {
            user.is_local = true;
        }
    }

    /// The restored containers with volumes or paths, of which this daemon does not know whether they run.
    pub fn unchecked_users(&self) -> Vec<TaskId> {
        let state = self.shared.lock();
        let is_unchecked = |user: &User| {
            user.activity == Activity::Unchecked
                && !(user.volumes.is_empty() && user.binds.is_empty())
        };
        let users = state.users.iter().filter(|(_, user)| is_unchecked(user));
        users.map(|(task, _)| *task).collect()
    }

    /// Notes that one of the [`Self::unchecked_users`] does not run, unless it was started in the
    /// meantime.
    pub fn note_idle(&self, task: TaskId) {
        if let Some(user) = self.shared.lock().users.get_mut(&task)
            && user.activity == Activity::Unchecked
        {
            user.activity = Activity::Idle;
        }
    }

    /// Creates missing volumes of a task and prepares them for its container. No one can remove
    /// them until [`Self::release`], which must also be called after an error.
    ///
    /// # Errors
    /// If a volume is not available. [`Error::is_temporary`] tells whether to try again.
    pub async fn attach(
        &self,
        task: TaskId,
        container_name: &str,
        requests: &[VolumeRequest],
    ) -> Result<Vec<VolumeMount>, Error> {
        // A volume that moves here from another node may be about to become usable.
        self.wait_for_arrival(requests).await;
        // A local container restarts with the same ID, so a late unmount would undo its new mount.
        self.shared.finish_unmounts(|_volume, unmounting_task| unmounting_task == task).await;
        self.add_user(task, container_name, requests)?;
        let mut mounts = Vec::with_capacity(requests.len());
        let mut plugin_mounts = BTreeMap::new();
        for request in requests {
            mounts.push(match request.name.as_str() {
                "" => self.prepare_anonymous(task, request).await?,
                _ => self.prepare_named(task, request, &mut plugin_mounts).await?,
            });
        }
        Ok(mounts)
    }

    fn add_user(&self, task: TaskId, name: &str, requests: &[VolumeRequest]) -> Result<(), Error> {
        let mut state = self.shared.lock();
        let volumes: BTreeSet<String> =
            requests.iter().map(|request| request.volume_name(task)).collect();
        volumes.iter().try_for_each(|volume| state.check_usable(volume))?;
        // An export must notice that this container may write after its pause has ended.
        for volume in &volumes {
            if state.reserved.get(volume) == Some(&Purpose::QuietExport) {
                state.reserved.insert(volume.clone(), Purpose::Export);
            }
        }
        let user = User {
            name: name.to_owned(),
            volumes,
            binds: state.users.get(&task).map(|user| user.binds.clone()).unwrap_or_default(),
            has_container: false,
            is_local: state.users.get(&task).is_some_and(|user| user.is_local),
            activity: Activity::Active,
        };
        state.users.insert(task, user);
        Ok(())
    }

    async fn prepare_anonymous(
        &self,
        task: TaskId,
        request: &VolumeRequest,
    ) -> Result<VolumeMount, Error> {
        let name = name_for_task(task, &request.target);
        let copy = request.wants_copy();
        let options = &request.options.driver_config.options;
        // Options of the driver `local` name another file system, so no directory is created.
        if !options.is_empty() {
            let data = local::volume_data(&name, options).await?;
            return Ok(request.mount(data, options, copy));
        }
        let new =
            NewVolume { name, labels: request.options.labels.clone(), ..NewVolume::default() };
        let volume = Volume { task: Some(task), ..Volume::new(new) };
        let shared = Arc::clone(&self.shared);
        let creating = blocking(move || -> Result<PathBuf, Error> {
            let _writing = shared.begin_write();
            shared.directory.create_for_task(&volume, task)?;
            let data = shared.directory.data(&volume);
            shared.lock().volumes.insert(volume.name.clone(), volume);
            Ok(data)
        });
        Ok(request.mount(VolumeData::Directory(creating.await?), options, copy))
    }

    /// `plugin_mounts` has the directories of the volumes that plugins have already mounted for
    /// this task. Plugins count mounts and get one unmount, so no volume may be mounted twice.
    async fn prepare_named(
        &self,
        task: TaskId,
        request: &VolumeRequest,
        plugin_mounts: &mut BTreeMap<String, PathBuf>,
    ) -> Result<VolumeMount, Error> {
        let options = &request.options;
        let new = NewVolume {
            name: request.name.clone(),
            driver: options.driver_config.clone(),
            labels: options.labels.clone(),
        };
        let volume = self.create(new).await?;
        check_stack(options, &volume)?;
        let copy = request.wants_copy();
        if volume.is_of_plugin() {
            let driver = &volume.driver;
            let name = &volume.name;
            if !plugin_mounts.contains_key(name) {
                if volume.mounted_for.contains(&task) {
                    // An earlier daemon has requested the mount, but may not have received the
                    // response. Unmounting keeps the plugin's count right, and fails harmlessly if
                    // the volume is not mounted.
                    drop(self.shared.plugins.unmount(driver, name, task.as_str()).await);
                }
                // The mount is recorded first, so that the next daemon unmounts the volume after a
                // crash.
                let shared = Arc::clone(&self.shared);
                let volume_name = name.clone();
                blocking(move || shared.note_mounted(&volume_name, task)).await?;
                let plugins = &self.shared.plugins;
                let mount = || plugins.mount(driver, name, task.as_str());
                plugin_mounts.insert(name.clone(), plugins.call_or_recreate(&volume, mount).await?);
            }
            let path = plugin_mounts[name].clone();
            return Ok(request.mount(VolumeData::Directory(path), &Labels::new(), copy));
        }
        if !volume.has_directory() {
            let data = local::volume_data(&volume.name, &volume.options).await?;
            return Ok(request.mount(data, &volume.options, copy));
        }
        let data = self.shared.directory.data(&volume);
        if let Some(dir) = crate::project_dir(&volume.name, data.clone()).await? {
            return Ok(request.mount(VolumeData::Directory(dir), &Labels::new(), copy));
        }
        if !options.subpath.is_empty() {
            // No `begin_copy`: after a crash, it would discard files outside the subpath too.
            return Ok(request.mount(VolumeData::Directory(data), &Labels::new(), copy));
        }
        let shared = Arc::clone(&self.shared);
        let begin_copy = move || if copy { shared.begin_copy(&volume, task) } else { Ok(false) };
        let must_copy = blocking(begin_copy).await?;
        Ok(request.mount(VolumeData::Directory(data), &Labels::new(), must_copy))
    }

    /// Notes that the container of a task exists, and with it the files that were copied from its
    /// image. Must be called before its program starts. Blocks.
    pub fn complete(&self, task: TaskId) -> Result<(), Error> {
        let mut state = self.shared.lock();
        let Some(user) = state.users.get_mut(&task) else { return Ok(()) };
        user.has_container = true;
        let names = user.volumes.clone();
        let with_directory = names
            .iter()
            .filter_map(|name| state.volumes.get(name))
            .filter(|volume| volume.has_directory() && volume.task.is_none());
        let with_copier =
            |volume: &Volume| (volume.clone(), state.copying.get(&volume.name).copied());
        let volumes: Vec<(Volume, Option<TaskId>)> = with_directory.map(with_copier).collect();
        drop(state);
        for (volume, copier) in &volumes {
            match copier {
                // Another container still copies to the volume. If that copy is interrupted, the
                // files that this container writes must not be discarded with it.
                Some(other) if *other != task => {
                    let _writing = self.shared.begin_write();
                    self.shared.directory.mark_used(volume)?;
                }
                Some(_) | None => self.shared.directory.finish_copy(volume)?,
            }
        }
        self.shared.lock().copying.retain(|_, copier| *copier != task);
        Ok(())
    }

    /// Unmounts the volumes of plugins after the container of a task has exited, so that other
    /// nodes can mount them. Continues in the background.
    pub fn unmount(&self, task: TaskId) {
        let mut state = self.shared.lock();
        if let Some(user) = state.users.get_mut(&task) {
            if user.activity != Activity::Idle && !user.is_local && !user.volumes.is_empty() {
                // If its service was removed, the ownership of its volumes can end now.
                self.shared.notify();
            }
            user.activity = Activity::Idle;
        }
        let state = &mut *state; // Unlike the guard, a reference lets two fields be borrowed.
        for volume in state.volumes.values_mut() {
            // `volume.json` keeps the task until the plugin has responded, in case of a crash.
            if volume.mounted_for.remove(&task) {
                let shared = Arc::clone(&self.shared);
                let volume = volume.clone();
                let key = (volume.name.clone(), task);
                let unmounting = Unmounting::default();
                state.unmounting.insert(key.clone(), unmounting.clone());
                self.shared.background.spawn(async move {
                    let _done = unmounting.done.drop_guard();
                    Arc::clone(&shared).try_unmount(volume, task, unmounting.hurry).await;
                    shared.lock().unmounting.remove(&key);
                });
            }
        }
    }

    /// Releases the volumes of a task whose container was removed, and removes its anonymous
    /// volumes. Blocks.
    pub fn release(&self, task: TaskId) -> Result<(), Error> {
        self.leave_files(task);
        self.unmount(task);
        let _writing = self.shared.begin_write();
        let is_own = |volume: &Volume| volume.task == Some(task);
        let state = self.shared.lock();
        let own: Vec<Volume> =
            state.volumes.values().filter(|volume| is_own(volume)).cloned().collect();
        let name =
            state.users.get(&task).map_or_else(|| task.to_string(), |user| user.name.clone());
        drop(state);
        for volume in &own {
            self.keep(volume, Some(name.clone()), Intent::Cleanup)?;
        }
        if !own.is_empty() {
            self.shared.directory.remove_of_task(task)?;
        }
        let mut state = self.shared.lock();
        state.volumes.retain(|_, volume| !is_own(volume));
        state.copying.retain(|_, copier| *copier != task);
        state.users.remove(&task);
        Ok(())
    }

    /// Releases the volumes of the tasks for which `is_known` returns false. Blocks.
    pub fn retain(&self, is_known: impl Fn(TaskId) -> bool) -> Result<(), Error> {
        let state = self.shared.lock();
        let volumes = state.volumes.values();
        let volume_tasks = volumes.flat_map(|volume| volume.mounted_for.iter().chain(&volume.task));
        let tasks: BTreeSet<TaskId> = volume_tasks.chain(state.users.keys()).copied().collect();
        drop(state);
        let mut unknown = tasks.into_iter().filter(|task| !is_known(*task));
        unknown.try_for_each(|task| self.release(task))
    }
}

/// Keeps deployers and other stacks away from each other's volumes, whose names can be equal:
/// `shop_x_data` fits both the stack `shop` and the stack `shop_x`.
fn check_stack(mount: &VolumeOptions, volume: &Volume) -> Result<(), Error> {
    let is_deployer = mount.labels.contains_key(CONFINED_LABEL);
    let is_checked = is_deployer || volume.labels.contains_key(CONFINED_LABEL);
    let Some(stack) = mount.labels.get(STACK_LABEL).filter(|_| is_checked) else { return Ok(()) };
    // Options can make a volume any directory of the node.
    if volume.labels.get(STACK_LABEL) == Some(stack) && (volume.has_directory() || !is_deployer) {
        return Ok(());
    }
    Err(Error::OfOtherStack { volume: volume.name.clone(), stack: stack.clone() })
}

impl Shared {
    /// Prepares a volume for the files of an image. Returns whether the container must copy them.
    fn begin_copy(&self, volume: &Volume, task: TaskId) -> Result<bool, Error> {
        let _writing = self.begin_write();
        let is_unused = {
            let mut state = self.lock();
            match state.copying.get(&volume.name) {
                Some(copier) if *copier == task => return Ok(true),
                Some(copier) => {
                    let user = state.users.get(copier);
                    let name = user.map_or_else(|| copier.to_string(), |user| user.name.clone());
                    let reason = format!("task {name} copies the files of its image to it");
                    return Err(Error::busy(&volume.name, reason));
                }
                None => {}
            }
            // From now on, other containers that want to copy to the volume must wait.
            state.copying.insert(volume.name.clone(), task);
            let mut users = state.users.values();
            !users.any(|user| user.has_container && user.volumes.contains(&volume.name))
        };
        let result = self.directory.begin_copy(volume, is_unused);
        if !matches!(result, Ok(true)) {
            self.lock().copying.remove(&volume.name);
        }
        Ok(result?)
    }

    fn note_mounted(&self, name: &str, task: TaskId) -> Result<(), Error> {
        let mut state = self.lock();
        if let Some(volume) = state.volumes.get_mut(name) {
            volume.mounted_for.insert(task);
        }
        drop(state);
        self.save(name)
    }

    fn save(&self, name: &str) -> Result<(), Error> {
        let _writing = self.begin_write();
        let volume = self.lock().find(name)?.clone();
        Ok(self.directory.save(&volume)?)
    }

    /// Requests an unmount from the plugin, with retries. Canceling `hurry` skips their pauses.
    async fn try_unmount(self: Arc<Self>, volume: Volume, task: TaskId, hurry: CancellationToken) {
        let driver = &volume.driver;
        let name = &volume.name;
        for attempt in 1..=UNMOUNT_ATTEMPTS {
            match self.plugins.unmount(driver, name, task.as_str()).await {
                Ok(()) => break,
                Err(error) if attempt == UNMOUNT_ATTEMPTS => {
                    tracing::error!(
                        volume = name,
                        %error,
                        "failed to unmount volume, trying again when the task is removed or swarmd starts"
                    );
                    if let Some(volume) = self.lock().volumes.get_mut(name) {
                        volume.mounted_for.insert(task);
                    }
                }
                Err(error) => {
                    tracing::warn!(volume = name, %error, "failed to unmount volume, retrying");
                    hurry.run_until_cancelled(tokio::time::sleep(UNMOUNT_PAUSE)).await;
                }
            }
        }
        blocking(move || match self.save(&volume.name) {
            // The volume may have been removed in the meantime.
            Ok(()) | Err(Error::Unknown(_)) => {}
            Err(error) => {
                tracing::warn!(volume = volume.name, %error, "failed to record an unmounted volume");
            }
        })
        .await;
    }
}
