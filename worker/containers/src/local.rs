//! Local containers, which belong to this node and to no service (`docker run`).
//!
//! Each is described by a [`Task`]. Unlike the container of a service, it keeps its files after it
//! has exited, and a new controller can start it again.

use std::collections::BTreeSet;
use std::sync::Arc;

use background::blocking;
use executor::{Controller, Error, Executor as _};
use image::ImageId;
use runtime::spec::{HostEntry, IoKind, Resources};
use runtime::{Container, RuntimeSpec, Unsupported};
use types::container_spec::{ContainerSpec, MountKind};
use types::{Task, TaskId};
use volume::HasRun;

use crate::controller::ContainerController;
use crate::{ContainerExecutor, LocalOptions, names, plan, resources};

impl ContainerExecutor {
    /// Protects a container whose stored definition is unreadable from [`Executor::retain`].
    pub fn keep_local(&self, task: TaskId) {
        self.shared.unassigned_ids.lock().insert(task);
    }

    /// Registers a restored, new or renamed container. [`Executor::retain`] then keeps it, and its
    /// images and volumes count as used. Blocks.
    pub fn restore_local(&self, task: &Task, image: ImageId, has_run: HasRun) {
        let shared = &self.shared;
        shared.unassigned_ids.lock().insert(task.id);
        let mounts = &task.spec.container.mounts;
        // A missing image needs no protection. The creation of the container reports it.
        let mounted =
            plan::images(mounts).filter_map(|mount| shared.images.resolve(&mount.image).ok());
        shared.records.claim_images(task.id, std::iter::once(image).chain(mounted).collect());
        let volumes = mounts
            .iter()
            .filter(|mount| mount.kind == MountKind::Volume)
            .map(|mount| mount.source.clone())
            .collect();
        shared.volumes.restore(task.id, task.name(), volumes, has_run);
        shared.volumes.restore_paths(task);
        shared.volumes.mark_local(task.id);
    }

    /// Checks the signatures of a new container's image and of the images that it mounts, if the
    /// swarm requires signatures.
    pub async fn verify_local(&self, spec: &ContainerSpec, image: ImageId) -> Result<(), Error> {
        let Some(puller) = &self.shared.puller else { return Ok(()) };
        let mut images = vec![(image, spec.image.to_string())];
        for mount in plan::images(&spec.mounts) {
            // The creation of the container reports a missing image.
            let Ok(id) = self.shared.images.resolve(&mount.image) else { continue };
            images.push((id, mount.image));
        }
        for (id, name) in images {
            // No multi-platform index is known that lists the image, and no login for its registry.
            let verified = puller.verify_local(&name, id, None, None).await;
            verified.map_err(|error| Error::fatal(&error))?;
        }
        Ok(())
    }

    /// Creates the files of a new container. Nothing remains after an error.
    ///
    /// # Errors
    /// If its spec is invalid for its image, the disk is full, or the cleanup after that fails.
    pub async fn create_local(&self, task: Arc<Task>, options: LocalOptions) -> Result<(), Error> {
        // A running `Executor::retain` does not know the new container, and would remove it.
        let _cleanup_guard = self.shared.cleanup_lock.lock().await;
        let executor = self.clone();
        let new_task = Arc::clone(&task);
        let created = blocking(move || executor.make_local_files(&new_task, &options)).await;
        if created.is_err() {
            self.remove_local(&task).await?;
        }
        created
    }

    fn make_local_files(&self, task: &Task, options: &LocalOptions) -> Result<(), Error> {
        let shared = &self.shared;
        let image = options.image;
        let failed = |error: image::Error| Error::fatal(&error);
        self.restore_local(task, image, HasRun::Never);
        // Only checks that the mounted images exist.
        for mount in plan::images(&task.spec.container.mounts) {
            shared.images.resolve(&mount.image).map_err(failed)?;
        }
        let config = shared.images.config(&image).map_err(failed)?;
        let layers = shared.images.layers(&image).map_err(failed)?;
        // The plan is discarded: planning only validates the spec here.
        plan::plan(task, shared.node(), &config, layers.clone())?;
        let mut spec = RuntimeSpec { layers, ..RuntimeSpec::default() };
        options.apply_to_files(&mut spec);
        let made = shared.runtime.make_files(task.id.as_str(), &spec);
        made.map(drop).map_err(|error| Error::fatal(&error))
    }

    /// Tries the limits of a container on this node, and returns those that have no effect.
    pub async fn try_local_limits(
        &self,
        task: Task,
        options: &LocalOptions,
    ) -> Result<BTreeSet<Unsupported>, Error> {
        let mut spec = RuntimeSpec::default();
        // This includes the parent cgroup, below which the limits are tried.
        options.apply_to_files(&mut spec);
        let runtime = self.shared.runtime.clone();
        let cpu_period_us = options.cpu_period_us;
        blocking(move || {
            spec.resources = Resources {
                // As in Docker, only the start fails for a missing device. Here, all are left out.
                io_limits: plan::io_limits(&task).unwrap_or_default(),
                ..plan::local_resources(&task.spec.resources, cpu_period_us)
            };
            if !may_be_unsupported(&spec.resources) {
                return Ok(BTreeSet::new());
            }
            let tried = runtime.try_limits(task.id.as_str(), &spec);
            // A fault is an error of the cgroup. Its text is used without the ID of the container.
            tried.map_err(|error| match error.fault() {
                Some(fault) => Error::Fatal(fault.to_string()),
                None => Error::fatal(&error),
            })
        })
        .await
    }

    /// Changes the resource limits of a running container to those of its spec.
    pub async fn update_local(&self, task: &Task, cpu_period_us: Option<u64>) -> Result<(), Error> {
        let found = self.shared.runtime.attach(task.id.as_str()).await;
        if let Some(container) = found.map_err(|error| Error::temporary(&error))? {
            let limits = Resources {
                io_limits: plan::io_limits(task)?,
                ..plan::local_resources(&task.spec.resources, cpu_period_us)
            };
            container.update(limits).await.map_err(|error| Error::fatal(&error))?;
        }
        Ok(())
    }

    /// Attaches a running container to the networks that were last set for it with
    /// [`network_services::Networks::set_container`].
    pub async fn adjust_local(&self, task: &Task, container: &Container) -> Result<(), Error> {
        self.shared.adjust_networks(task, container).await
    }

    /// The lines of `/etc/hosts` that give the hostname of a container its present addresses.
    pub fn own_hosts(&self, task: &Task) -> Vec<HostEntry> {
        let networks = &self.shared.networks;
        let sandbox = networks.sandbox(task.id);
        let addresses = sandbox.map(|sandbox| networks.hostname_addresses(&sandbox));
        let hostname = task.spec.container.hostname.as_str();
        names::hostname_entries(task, hostname, addresses.unwrap_or_default())
    }

    /// Reports an `unmount` event for each volume of a container that has ended.
    pub fn report_unmounts(&self, task: TaskId) {
        self.shared.report_unmounts(task);
    }

    /// Removes a container with its files. Its volumes remain.
    pub async fn remove_local(&self, task: &Arc<Task>) -> Result<(), Error> {
        self.controller(Arc::clone(task)).remove().await?;
        self.shared.networks.remove_container(task.id);
        self.shared.unassigned_ids.lock().remove(&task.id);
        Ok(())
    }

    /// Controller for the next or the present run of a container.
    pub fn local_controller(&self, task: Arc<Task>, options: LocalOptions) -> Arc<dyn Controller> {
        let shared = Arc::clone(&self.shared);
        let options = Some(Arc::new(options));
        Arc::new(ContainerController::new(shared, task, resources::RESOURCES, options))
    }
}

/// Whether any of these limits needs a kernel feature that some nodes lack. Only such limits are
/// tested on a temporary cgroup, which takes time.
fn may_be_unsupported(limits: &Resources) -> bool {
    let has_cpuset = !limits.cpuset_cpus.is_empty() || !limits.cpuset_mems.is_empty();
    let has_device_weight = limits.io_limits.iter().any(|limit| limit.kind == IoKind::Weight);
    has_cpuset
        || has_device_weight
        || limits.memory_and_swap_bytes.is_some()
        || limits.memory_reservation_bytes.is_some()
        || limits.memory_swappiness.is_some()
        || limits.io_weight.is_some()
}
