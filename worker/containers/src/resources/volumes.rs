//! The volumes of a container.

use std::path::Path;
use std::sync::Arc;

use background::blocking;
use executor::Error;
use runtime::volume::VolumeMount;
use runtime::{Container, LayerMount, RuntimeSpec, Step};
use types::stack::STACK_LABEL;
use types::volume::allows_many_writers;
use types::volume_owner::VolumeOwner;
use types::{Task, TaskId};
use volume::{Owner, VolumeRequest, VolumeStore};

use super::{Preparation, Resource};
use crate::shared::Shared;

/// The directory of the worker in which images are mounted to look up their users.
const LOOKUP_DIR: &str = "user-lookup";

pub(super) struct Volumes;

#[boxed::future]
impl Resource for Volumes {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let attached = preparation.shared.volumes.attach_paths(&preparation.task);
        attached.map_err(|error| volume_error(&error))?;
        let requests = &preparation.plan.volumes;
        if requests.is_empty() {
            return Ok(());
        }
        // The stored record lists the named volumes for a restarted daemon. Anonymous ones have an
        // empty name, and the volume store knows their task.
        let names = requests.iter().map(|request| request.name.clone());
        preparation.record.volumes = names.filter(|name| !name.is_empty()).collect();
        // The task gives up its turn (one of the few permits to create a container) while it waits:
        // a plugin or a file server may respond late, and other tasks should be created meanwhile.
        drop(std::mem::take(&mut preparation.turn));
        let shared = &preparation.shared;
        let task = preparation.task.id;
        let task_name = preparation.task.name();
        let attaching = shared.volumes.attach(task, &task_name, requests);
        let attached =
            preparation.unless_stopped(attaching).await?.map_err(|error| volume_error(&error))?;
        if !preparation.task.is_local() {
            add_owner(&shared.volumes, &preparation.task, requests).await;
        }
        let mounts = with_project_files(preparation, attached).await?;
        preparation.plan.spec.volumes.extend(mounts);
        for request in &preparation.plan.volumes {
            let event = shared
                .volume_event(task, &request.volume_name(task), "mount")
                .with("destination", &request.target)
                .with("read/write", !request.readonly);
            shared.events.report(event);
        }
        preparation.begin_turn().await
    }

    /// Marks the files that were copied from the image into the volumes as complete. From now on
    /// they are never copied again, because the program may have changed them.
    async fn connect(
        &self,
        preparation: &mut Preparation,
        _container: &Container,
    ) -> Result<(), Error> {
        let store = preparation.shared.volumes.clone();
        let task = preparation.task.id;
        let completed = blocking(move || store.complete(task)).await;
        completed.map_err(|error| volume_error(&error))
    }

    /// Unmounts the volumes of plugins, so that other nodes can mount them.
    async fn disconnect(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let store = shared.volumes.clone();
        blocking(move || store.leave_files(task)).await;
        shared.volumes.unmount(task);
        Ok(())
    }

    /// Every error is temporary, so that the removal is repeated and no volume stays in use.
    async fn release(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let store = shared.volumes.clone();
        let released = blocking(move || store.release(task)).await;
        released.map_err(|error| Error::temporary(&error))
    }
}

/// Writes the files of the project that the task mounts, and creates its missing directories.
/// Returns the mounts, which then lead to these files.
async fn with_project_files(
    preparation: &Preparation,
    mut mounts: Vec<VolumeMount>,
) -> Result<Vec<VolumeMount>, Error> {
    let task = Arc::clone(&preparation.task);
    if !task.spec.container.mounts.iter().any(|mount| task.spec.is_project_path(mount)) {
        return Ok(mounts);
    }
    let shared = Arc::clone(&preparation.shared);
    let plan = preparation.plan.clone();
    blocking(move || {
        let owner = owner_of_files(&task, &plan.spec, &shared.state_dir.join(LOOKUP_DIR))?;
        shared
            .volumes
            .apply_files(&task, &plan.volumes, &mut mounts, owner)
            .map_err(|error| volume_error(&error))?;
        Ok(mounts)
    })
    .await
}

/// The user of a container. Volumes store the IDs that containers see, even if the node remaps
/// them. Blocks.
fn owner_of_files(task: &Task, spec: &RuntimeSpec, lookup_dir: &Path) -> Result<Owner, Error> {
    let root = Owner { uid: 0, gid: 0 };
    if spec.user.is_empty() {
        return Ok(root);
    }
    let mut mounts = task.spec.container.mounts.iter();
    let mounts_users = mounts.any(|mount| matches!(&*mount.target, "/etc/passwd" | "/etc/group"));
    match LayerMount::user_of_image(&spec.layers, lookup_dir, &spec.user) {
        Ok((uid, gid)) => Ok(Owner { uid, gid }),
        // The name may be in a mounted file, which only the container can read.
        Err(error) if error.step == Step::User && mounts_users => Ok(root),
        Err(error) => Err(Error::fatal(&error)),
    }
}

/// Records the service of a task as an owner of the named volumes, before the task writes to them.
async fn add_owner(store: &VolumeStore, task: &Task, requests: &[VolumeRequest]) {
    for request in requests.iter().filter(|request| !request.name.is_empty()) {
        let owner = VolumeOwner {
            service: task.service_name.to_string(),
            slots: [task.slot].into(),
            allows_many_writers: allows_many_writers(&request.options.labels),
        };
        let store = store.clone();
        let request = request.clone();
        let stack = task.spec.container.labels.get(STACK_LABEL).cloned();
        blocking(move || {
            store.add_owner(&request.name, &owner);
            if let Some(stack) = stack {
                store.note_declaration(&stack, &request);
            }
        })
        .await;
    }
}

/// Converts an error of a volume. A fatal one lets the managers try another node.
pub(crate) fn volume_error(error: &volume::Error) -> Error {
    if error.is_temporary() { Error::temporary(error) } else { Error::fatal(error) }
}
