//! The volumes and bind mounts of a container without a service while it does not run.
//!
//! A copy (`docker cp`) attaches the volumes under its own task ID, so that plugins count it apart
//! from a run of the container. The mounts exist only in the process that copies.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use image::ImageId;
use runtime::Container;
use runtime::files::{FileMounts, FileRequest};
use runtime::spec::MountSource;
use types::id::OsRandom;
use types::{Task, TaskId};
use volume::VolumeRequest;

use crate::ContainerExecutor;
use crate::plan::{self, ImageMount, Plan};
use crate::resources::{image_volumes, unavailable};
use crate::shared::Shared;

/// A container whose files can be read and written. Its volumes stay attached until the drop.
pub struct ContainerFiles {
    container: Container,
    _volumes: Option<VolumeUser>,
}

impl ContainerFiles {
    pub fn container(&self) -> &Container {
        &self.container
    }
}

/// For a container that needs no volumes attached: it is running, or it will never run again.
impl From<Container> for ContainerFiles {
    fn from(container: Container) -> Self {
        Self { container, _volumes: None }
    }
}

/// The task ID under which volumes are attached for a copy. Dropping it releases them.
struct VolumeUser {
    shared: Arc<Shared>,
    id: TaskId,
}

impl VolumeUser {
    async fn new(shared: &Arc<Shared>) -> Self {
        let id = TaskId::generate(&mut OsRandom);
        // The cleanup of unknown tasks spares the IDs in `locals`. One that is already running does
        // not know this ID and would release its volumes, so this waits for it.
        let _cleanup = shared.cleanup.lock().await;
        shared.locals.lock().insert(id);
        Self { shared: Arc::clone(shared), id }
    }
}

impl Drop for VolumeUser {
    /// Releases the volumes synchronously, because the client may remove them right after the copy.
    fn drop(&mut self) {
        if let Err(error) = self.shared.volumes.release(self.id) {
            tracing::warn!(%error, "failed to release the volumes of a copy");
        }
        self.shared.locals.lock().remove(&self.id);
    }
}

impl ContainerExecutor {
    /// Fills the empty volumes of a new container with the files of its image. Volumes that depend
    /// on a plugin, a server or an existing subpath wait for the first copy or start.
    pub async fn fill_local_volumes(&self, task: &Arc<Task>, image: ImageId) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let new_task = Arc::clone(task);
        let planned = blocking(move || {
            let mut plan = plan_files(&shared, &new_task, image)?;
            plan.spec.mounts.clear();
            plan.spec.volumes.clear();
            plan.volumes.retain(|request| is_filled_early(&shared, request));
            Ok::<_, Error>(plan)
        });
        let plan = planned.await?;
        if !plan.volumes.is_empty() {
            // Mounting fills the volumes. Dropping the result releases them again.
            self.mount_files(task, plan, Setup::FillVolumes).await?;
        }
        Ok(())
    }

    /// Provides the mounts of a container that does not run. With `is_new`, it also gets the
    /// directories and the files in empty volumes that its first start would make.
    pub async fn local_files(
        &self,
        task: &Arc<Task>,
        image: ImageId,
        is_new: bool,
    ) -> Result<ContainerFiles, Error> {
        let shared = Arc::clone(&self.shared);
        let stopped_task = Arc::clone(task);
        let planned = blocking(move || {
            let plan = plan_files(&shared, &stopped_task, image)?;
            plan::resolve_binds(&plan.spec, &stopped_task, shared.runtime.ids())?;
            Ok::<_, Error>(plan)
        });
        let mut plan = planned.await?;
        if is_new {
            return self.mount_files(task, plan, Setup::FirstStart).await;
        }
        for request in &mut plan.volumes {
            request.options.no_copy = true;
        }
        self.mount_files(task, plan, Setup::FillVolumes).await
    }

    /// Attaches the volumes of `plan`, and returns the container with them and its bind mounts.
    async fn mount_files(
        &self,
        task: &Task,
        plan: Plan,
        setup: Setup,
    ) -> Result<ContainerFiles, Error> {
        let shared = &self.shared;
        let spec = plan.spec;
        let found = shared.runtime.attach(task.id.as_str()).await;
        let container = found.map_err(|error| Error::fatal(&error))?;
        let no_files = || Error::Fatal(format!("container {} has no files: start it", task.name()));
        let container = container.ok_or_else(no_files)?;
        let user = VolumeUser::new(shared).await;
        let name = task.name();
        let attached = shared.volumes.attach(user.id, &name, &plan.volumes).await;
        let mut mounts = FileMounts {
            volumes: [spec.volumes, attached.map_err(|error| unavailable(&error))?].concat(),
            binds: spec.mounts,
            readonly_rootfs: spec.readonly_rootfs,
        };
        mounts.binds.retain(|mount| matches!(mount.source, MountSource::Bind { .. }));
        if setup == Setup::FirstStart || mounts.volumes.iter().any(|volume| volume.copy) {
            let filling = container.clone().with_mounts(mounts.clone());
            let request = match setup {
                Setup::FirstStart => FileRequest::Prepare { cwd: spec.cwd },
                Setup::FillVolumes => FileRequest::Fill,
            };
            let prepared = async { filling.transfer_files(&request)?.finish().await };
            prepared.await.map_err(|error| Error::fatal(&error))?;
        }
        // Marks the copied files as complete. Otherwise the next container would discard them as an
        // interrupted copy, together with the files of the user.
        let store = shared.volumes.clone();
        let id = user.id;
        let completed = blocking(move || store.complete(id)).await;
        completed.map_err(|error| unavailable(&error))?;
        for volume in &mut mounts.volumes {
            volume.copy = false;
        }
        Ok(ContainerFiles { container: container.with_mounts(mounts), _volumes: Some(user) })
    }
}

/// The changes that a helper process makes to the files of the container before they are used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    /// Creates the directories of a first start, and fills empty volumes.
    FirstStart,
    /// Only fills empty volumes with the files of the image, if any need them.
    FillVolumes,
}

/// Plans a container with its mounted images. Blocks.
fn plan_files(shared: &Shared, task: &Task, image: ImageId) -> Result<Plan, Error> {
    let failed = |error: image::Error| Error::fatal(&error);
    let config = shared.images.config(&image).map_err(failed)?;
    let mut plan = plan::plan(task, shared.node(), &config, vec![])?;
    let images: Vec<ImageMount> = plan::images(&task.spec.container.mounts).collect();
    plan.spec.volumes = image_volumes(&shared.images, &images).map_err(failed)?;
    Ok(plan)
}

/// Whether a volume is filled at creation: a local directory that is mounted without a subpath.
fn is_filled_early(shared: &Shared, request: &VolumeRequest) -> bool {
    let found = shared.volumes.get(&request.name);
    let is_whole = request.options.subpath.is_empty();
    is_whole && !request.options.no_copy && found.is_ok_and(|found| found.volume.has_directory())
}
