//! Removes volumes into the trash. Only a request that names a volume removes the data of a service.

use std::time::Duration;

use background::blocking;
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::volume_trash::Disposal;
use types::{Event, EventKind, Timestamp};

use super::{Activity, State, VolumeStore};
use crate::directory::removed::Intent;
use crate::reservation::{Purpose, Reservation};
use crate::{Error, Removed, Volume, VolumeRequest};

/// How long a removal waits for the node to delete the containers of tasks that have ended.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long the removal of a stack's volumes waits for the leader to report that they have no owner.
const OWNERS_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long the removal of a volume waits until the managers know of it.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_millis(5);

impl State {
    /// Fails if a container needs a volume. The ended tasks of a slot that has moved to another
    /// node do not, although their containers stay as its history.
    fn check_removable(&self, volume: &Volume) -> Result<(), Error> {
        let is_left = volume.task.is_none()
            && !volume.may_have_slots()
            && self
                .users_of(&volume.name)
                .all(|user| !user.is_local && user.activity == Activity::Idle);
        if is_left { Ok(()) } else { self.check_unused(volume) }
    }

    /// Whether only tasks that are not known to run prevent the removal of a volume.
    fn has_only_ended_tasks(&self, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|volume| self.check_removable(volume).is_err())
            && self.users_of(name).all(|user| !user.is_local && user.activity != Activity::Active)
    }
}

impl VolumeStore {
    /// Removes those of the volumes that have no user, no owner, and their files in this store.
    /// Returns them, and the number of bytes that are free once they are needed.
    ///
    /// Volumes of plugins and those with options stay, as in Docker: other machines may use their
    /// data.
    pub async fn prune(&self, names: Vec<String>) -> Result<(Vec<Removed>, u64), Error> {
        let mut removed = vec![];
        let mut reclaimed_bytes = 0;
        for name in names {
            let store = self.clone();
            let volume_name = name.clone();
            // Only existing volumes without a fence, whose files are in this store, have a size.
            let measuring = blocking(move || {
                let found = store.get(&volume_name).ok()?.volume;
                found.check_unfenced().ok()?;
                store.size(&found)
            });
            let Some(size) = measuring.await else { continue };
            match self.remove_unowned(&name).await {
                Ok(volume) => {
                    removed.push(volume);
                    reclaimed_bytes += size;
                }
                // A task or a service needs it, or another request has removed it.
                Err(
                    Error::InUse { .. } | Error::Kept(_) | Error::Busy { .. } | Error::Unknown(_),
                ) => {}
                Err(error) => return Err(error),
            }
        }
        let event = Event::local(Timestamp::now(), EventKind::Volume, "prune", "");
        self.events.report(event.with("reclaimed", reclaimed_bytes));
        Ok((removed, reclaimed_bytes))
    }

    /// Waits briefly while only ended tasks use a volume. A command that scales their service to 0
    /// returns when they have ended, which is just before the node releases their volumes.
    pub async fn wait_for_release(&self, name: &str) {
        let is_awaited = || self.shared.lock().has_only_ended_tasks(name);
        let deadline = tokio::time::Instant::now() + RELEASE_WAIT_MAX;
        while is_awaited() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(RELEASE_POLL).await;
        }
    }

    /// Removes the volumes with the label of a removed stack, unless it has declared them as
    /// external. Returns each, or the reason why it stays. A deployer only removes plain
    /// directories, as it can create no other volumes.
    pub async fn remove_of_stack(
        &self,
        stack: &str,
        deployer: Option<&Confinement>,
    ) -> Vec<Result<Removed, Error>> {
        let is_selected = |volume: &Volume| {
            volume.task.is_none()
                && !volume.is_external
                && volume.labels.get(STACK_LABEL).is_some_and(|own| own == stack)
                && deployer
                    .is_none_or(|deployer| deployer.has_stack(stack) && volume.has_directory())
        };
        let mut volumes: Vec<Volume> = self.shared.lock().volumes.values().cloned().collect();
        volumes.retain(is_selected);
        let deadline = tokio::time::Instant::now() + OWNERS_WAIT_MAX;
        let mut results = vec![];
        for Volume { name, .. } in volumes {
            let mut removed = self.remove_unless(&name, Volume::is_kept, Intent::GiveUp).await;
            while matches!(removed, Err(Error::InUse { is_local: false, .. } | Error::Kept(_)))
                && tokio::time::Instant::now() < deadline
            {
                tokio::time::sleep(RELEASE_POLL).await;
                removed = self.remove_unless(&name, Volume::is_kept, Intent::GiveUp).await;
            }
            results.push(match removed {
                Err(Error::Unknown(_)) => {
                    Ok(Removed { name, holder: None, disposal: Disposal::NothingKept })
                }
                // A deployer must not learn the names of other stacks' tasks.
                Err(Error::InUse { .. }) if deployer.is_some() => Err(Error::Kept(name)),
                result => result,
            });
        }
        if deployer.is_none() {
            let store = self.clone();
            let stack = stack.to_owned();
            blocking(move || store.shared.written_paths.lock().forget_stack(&stack)).await;
        }
        results
    }

    /// Notes whether a task of `stack` mounts a volume as an external one, which then outlives the
    /// stack. Other users of the volume do not decide that. Blocks.
    pub fn note_declaration(&self, stack: &str, request: &VolumeRequest) {
        let is_external = !request.options.labels.contains_key(STACK_LABEL);
        let _writing = self.shared.begin_write();
        let mut state = self.shared.lock();
        let Some(volume) = state.volumes.get_mut(&request.name) else { return };
        let is_own = volume.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
        if !is_own || volume.is_external == is_external {
            return;
        }
        volume.is_external = is_external;
        let volume = volume.clone();
        drop(state);
        if let Err(error) = self.shared.directory.save(&volume) {
            tracing::warn!(volume = volume.name, %error, "failed to record an external volume");
        }
    }

    /// Removes a volume that the user has not named, unless it may have the data of a service.
    pub async fn remove_unowned(&self, name: &str) -> Result<Removed, Error> {
        self.remove_unless(name, Volume::is_kept, Intent::Prune).await
    }

    /// Like [`Self::remove_unowned`], for a container that removes itself. The trash keeps no young
    /// volume of that kind.
    pub async fn clean_up(&self, name: &str) -> Result<Removed, Error> {
        self.remove_unless(name, Volume::is_kept, Intent::Cleanup).await
    }

    /// Removes a volume, also if a service owns it.
    ///
    /// # Errors
    /// If there is none with this name, a task uses it, or it cannot be removed.
    pub async fn remove(&self, name: &str) -> Result<Removed, Error> {
        self.remove_named(name, Intent::GiveUp).await
    }

    /// Like [`Self::remove`], but deletes the data if a plugin has it, or the trash has no room.
    pub async fn force_removal(&self, name: &str) -> Result<Removed, Error> {
        self.remove_named(name, Intent::Force).await
    }

    async fn remove_named(&self, name: &str, intent: Intent) -> Result<Removed, Error> {
        let removed = self.remove_unless(name, |_volume| false, intent).await?;
        // Until the managers know, they would send the next task here instead of to another copy,
        // and refuse a new service that leaves the volume behind.
        let deadline = tokio::time::Instant::now() + REPORT_WAIT_MAX;
        let is_listed = || self.shared.lock().listed.contains(name);
        while is_listed() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(RELEASE_POLL).await;
        }
        Ok(removed)
    }

    async fn remove_unless(
        &self,
        name: &str,
        is_kept: fn(&Volume) -> bool,
        intent: Intent,
    ) -> Result<Removed, Error> {
        let (volume, removal) = {
            let mut state = self.shared.lock();
            let volume = state.find(name)?.clone();
            state.check_removable(&volume)?;
            state.check_not_moving(&volume)?;
            if is_kept(&volume) {
                return Err(Error::Kept(volume.name));
            }
            let removal = Reservation::new(&self.shared, &mut state, name, Purpose::Removal)?;
            (volume, removal)
        };
        if volume.is_of_plugin() {
            let plugins = &self.shared.plugins;
            if intent == Intent::GiveUp && !plugins.managed.is_missing(&volume.driver) {
                return Err(Error::OfPlugin(volume.name));
            }
            self.shared.finish_unmounts(|unmounted, _task| unmounted == name).await;
            let remove = || plugins.remove(&volume.driver, name);
            plugins.call_or_recreate(&volume, remove).await?;
        }
        let store = self.clone();
        blocking(move || {
            let shared = &removal.shared; // The closure owns the reservation until the end.
            let _writing = shared.begin_write();
            let disposal = store.keep(&volume, None, intent)?;
            if !matches!(disposal, Disposal::InTrash(_)) {
                shared.directory.remove(&volume)?;
            }
            shared.lock().forget(&volume, intent);
            shared.save_removed();
            shared.notify();
            store.report("destroy", &volume);
            Ok(Removed { holder: volume.holder(), name: volume.name, disposal })
        })
        .await
    }
}
