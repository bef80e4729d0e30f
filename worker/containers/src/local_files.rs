//! Access to the volumes and bind mounts of a stopped local container, which a task describes.
//!
//! Volume plugins count mounts by ID. A copy (`docker cp`) therefore attaches the volumes under its
//! own task ID, apart from a run of the container. The mounts exist only in the copying process.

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
use crate::resources::{image_volumes, volume_error};
use crate::shared::Shared;

/// A container whose files can be read and written. Its volumes stay attached until the drop.
pub struct ContainerFiles {
    container: Container,
    _volumes: Option<VolumeAttachment>,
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
struct VolumeAttachment {
    shared: Arc<Shared>,
    id: TaskId,
}

impl VolumeAttachment {
    async fn new(shared: &Arc<Shared>) -> Self {
        let id = TaskId::generate(&mut OsRandom);
        // The cleanup of unknown tasks spares `unassigned_ids`. A cleanup that is already running
        // does not know this ID and would release its volumes, so this waits for it.
        let _cleanup_guard = shared.cleanup_lock.lock().await;
        shared.unassigned_ids.lock().insert(id);
        Self { shared: Arc::clone(shared), id }
    }
}

impl Drop for VolumeAttachment {
    /// Releases the volumes synchronously, because the client may remove them right after the copy.
    fn drop(&mut self) {
        if let Err(error) = self.shared.volumes.release(self.id) {
            tracing::warn!(%error, "failed to release the volumes of a copy");
        }
        self.shared.unassigned_ids.lock().remove(&self.id);
    }
}

impl ContainerExecutor {
    /// Fills the empty volumes of a new container with the files of its image. Volumes that depend
    /// on a plugin, a server or an existing subpath wait for the first copy or start.
    pub async fn fill_local_volumes(&self, task: &Arc<Task>, image: ImageId) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let new_task = Arc::clone(task);
        let plan = blocking(move || {
            let mut plan = plan_files(&shared, &new_task, image)?;
            // Only volumes are filled, so the bind mounts and the mounted images are left out.
            plan.spec.mounts.clear();
            plan.spec.volumes.clear();
            plan.volumes.retain(|request| is_filled_early(&shared, request));
            Ok::<_, Error>(plan)
        })
        .await?;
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
        let mut plan = blocking(move || {
            let plan = plan_files(&shared, &stopped_task, image)?;
            plan::prepare_bind_sources(&plan.spec, &stopped_task, shared.runtime.ids())?;
            Ok::<_, Error>(plan)
        })
        .await?;
        if is_new {
            return self.mount_files(task, plan, Setup::FirstStart).await;
        }
        // No volume of an existing container is filled from the image, so the setup has nothing to do.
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
        let opened = shared.runtime.attach(task.id.as_str()).await;
        let no_files = || Error::Fatal(format!("container {} has no files: start it", task.name()));
        let container = opened.map_err(|error| Error::fatal(&error))?.ok_or_else(no_files)?;
        let attachment = VolumeAttachment::new(shared).await;
        let name = task.name();
        let attaching = shared.volumes.attach(attachment.id, &name, &plan.volumes);
        let attached_volumes = attaching.await.map_err(|error| volume_error(&error))?;
        let mut mounts = FileMounts {
            volumes: [spec.volumes, attached_volumes].concat(),
            binds: spec.mounts,
            readonly_rootfs: spec.readonly_rootfs,
        };
        mounts.binds.retain(|mount| matches!(mount.source, MountSource::Bind { .. }));
        if setup == Setup::FirstStart || mounts.volumes.iter().any(|volume| volume.copy) {
            let mounted_container = container.clone().with_mounts(mounts.clone());
            let request = match setup {
                Setup::FirstStart => FileRequest::Prepare { cwd: spec.cwd },
                Setup::FillVolumes => FileRequest::Fill,
            };
            let setting_up = async { mounted_container.transfer_files(&request)?.finish().await };
            setting_up.await.map_err(|error| Error::fatal(&error))?;
        }
        // Marks the copied files as complete. Otherwise the next container would discard them as an
        // interrupted copy, together with the files of the user.
        let store = shared.volumes.clone();
        let id = attachment.id;
        blocking(move || store.complete(id)).await.map_err(|error| volume_error(&error))?;
        // The volumes are filled now, so later requests must not copy from the image again.
        for volume in &mut mounts.volumes {
            volume.copy = false;
        }
        Ok(ContainerFiles { container: container.with_mounts(mounts), _volumes: Some(attachment) })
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
    let no_layers = vec![];
    let mut plan = plan::plan(task, shared.node(), &config, no_layers)?;
    let images: Vec<ImageMount> = plan::images(&task.spec.container.mounts).collect();
    plan.spec.volumes = image_volumes(&shared.images, &images).map_err(failed)?;
    Ok(plan)
}

/// Whether a volume is filled at creation: a local directory that is mounted without a subpath.
fn is_filled_early(shared: &Shared, request: &VolumeRequest) -> bool {
    // A volume that does not exist yet is filled later.
    let is_directory =
        shared.volumes.get(&request.name).is_ok_and(|summary| summary.volume.has_directory());
    is_directory && request.options.subpath.is_empty() && !request.options.no_copy
}
