//! The image of a container, and other images that it mounts.

use std::sync::Arc;

use background::blocking;
use executor::Error;
use image::{ImageConfig, ImageStore};
use runtime::volume::{VolumeData, VolumeMount};
use types::{Task, TaskId};

use super::{Preparation, Resource};
use crate::local_options::LocalOptions;
use crate::plan::{self, ImageMount, Plan};
use crate::records::Record;
use crate::shared::Shared;

/// Protects a container's images from removal, and derives its settings from them.
pub(super) struct Image;

#[boxed::future]
impl Resource for Image {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let shared = Arc::clone(&preparation.shared);
        let task = Arc::clone(&preparation.task);
        let local = preparation.local.clone();
        let (config, plan, record) =
            blocking(move || claim_and_plan(&shared, &task, local.as_deref())).await?;
        preparation.image_config = config;
        preparation.plan = plan;
        preparation.record = record;
        if let Some(puller) = &preparation.shared.puller
            && preparation.local.is_none()
        {
            // For a service, signatures are checked again: a tag may have moved since the pull. The
            // IDs have the order of the names.
            let ids = preparation.record.image.iter().chain(&preparation.record.mounted_images);
            for (name, id) in image_names(&preparation.task).iter().zip(ids) {
                puller.check_trust(name, *id).await.map_err(|error| Error::fatal(&error))?;
            }
        }
        Ok(())
    }

    /// Removes the stored record of the container, which ends the protection of its images.
    async fn release(&self, shared: &Arc<Shared>, task: TaskId) -> Result<(), Error> {
        let removed = shared.blocking(move |shared| {
            // An image counts as unused from the end of its container, which may have run for months.
            if let Some(id) = shared.records.image_of(task) {
                shared.images.touch(&id);
            }
            shared.records.remove(task)
        });
        removed.await.map_err(|error| Error::temporary(&error))
    }
}

/// Downloads the images of a task and their signatures, if the node does not have them.
pub(crate) async fn pull_images(shared: &Arc<Shared>, task: &Task) -> Result<(), Error> {
    let Some(puller) = &shared.puller else { return Ok(()) };
    let names = image_names(task);
    // The error is fatal, so that the task is replaced: another node may have enough space.
    shared.blocking(move |shared| check_space_for(shared, &names)).await.map_err(Error::Fatal)?;
    puller.prepare(task).await.map_err(|error| Error::fatal(&error))?;
    for mount in plan::images(&task.spec.container.mounts) {
        puller.prepare_mount(task, &mount.image).await.map_err(|error| Error::fatal(&error))?;
    }
    // Signatures come through the managers. If a previous daemon has stored a record of the
    // container, it has already verified the images, and the task must not wait for the managers.
    let id = task.id;
    if shared.blocking(move |shared| shared.records.get(id).is_some()).await {
        return Ok(());
    }
    for name in image_names(task) {
        puller.prepare_signature(task, &name).await.map_err(|error| Error::fatal(&error))?;
    }
    Ok(())
}

/// A nearly full node starts tasks whose images it has, but downloads no others. Blocks.
fn check_space_for(shared: &Shared, names: &[String]) -> Result<(), String> {
    if names.iter().all(|name| shared.images.resolve(name).is_ok()) {
        return Ok(());
    }
    shared.images.room().make(0);
    shared.disk.check_space()
}

/// The image of a task, and then those that it mounts.
fn image_names(task: &Task) -> Vec<String> {
    let container = &task.spec.container;
    let mounted = plan::images(&container.mounts).map(|mount| mount.image);
    std::iter::once(container.image.to_string()).chain(mounted).collect()
}

/// Protects the images from removal, and plans the container from its own image. Blocks.
fn claim_and_plan(
    shared: &Shared,
    task: &Task,
    local: Option<&LocalOptions>,
) -> Result<(ImageConfig, Plan, Record), Error> {
    let images = &shared.images;
    let name = &task.spec.container.image;
    let no_image = |error: image::Error| match error {
        image::Error::UnknownImage { .. } => Error::Fatal(format!("No such image: {name}")),
        error => Error::fatal(&error),
    };
    let image_id = match local {
        Some(local) => local.image,
        None => images.resolve(name).map_err(no_image)?,
    };
    let mounts: Vec<ImageMount> = plan::images(&task.spec.container.mounts).collect();
    let mut mounted_images = Vec::new();
    for mount in &mounts {
        let missing = |_| Error::Fatal(format!("No such image: {}", mount.image));
        mounted_images.push(images.resolve(&mount.image).map_err(missing)?);
    }
    let used: Vec<_> = std::iter::once(image_id).chain(mounted_images.iter().copied()).collect();
    for id in &used {
        // Sets the time of the last use.
        images.touch(id);
    }
    // The images are protected before they are read, so that the reads detect an earlier removal.
    shared.records.claim_images(task.id, used);
    let layers = images.layers(&image_id).map_err(no_image)?;
    let config = images.config(&image_id).map_err(no_image)?;
    let mut plan = plan::plan(task, shared.node(), &config, layers)?;
    // Bind mounts of the daemon's directory must not keep the mounts of other containers busy.
    plan::propagate_node_mounts(
        &mut plan.spec.mounts,
        &task.spec.container.mounts,
        &shared.state_dir,
    );
    plan.spec.volumes = image_volumes(images, &mounts).map_err(no_image)?;
    if let Some(local) = local {
        local.apply(&mut plan.spec, task)?;
    }
    let record = Record {
        image: Some(image_id),
        mounted_images,
        stop_signal: plan.stop_signal,
        labels: plan.labels.clone(),
        ..Record::default()
    };
    Ok((config, plan, record))
}

/// Returns the volumes for mounted images. Blocks.
pub(crate) fn image_volumes(
    images: &ImageStore,
    mounts: &[ImageMount],
) -> Result<Vec<VolumeMount>, image::Error> {
    let volume = |mount: &ImageMount| {
        Ok(VolumeMount {
            target: mount.target.clone(),
            data: VolumeData::Image(images.layers(&images.resolve(&mount.image)?)?),
            subpath: mount.subpath.clone(),
            readonly: true,
            copy: false,
        })
    };
    mounts.iter().map(volume).collect()
}
