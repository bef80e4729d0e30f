//! Local containers that write to the volume of a service.

use types::container_spec::{Mount, MountKind};
use types::local::{LocalSpec, OWN_HASH_LABEL, PROJECT_LABEL};
use types::volume::{ANONYMOUS_LABEL, allows_many_writers};
use volume::Volume;

use crate::{Error, LocalContainers};

impl LocalContainers {
    /// The warning for a container that would be another writer on the volume of a service.
    pub(crate) fn owner_warning(&self, mount: &Mount) -> Option<String> {
        let holder = self.exclusive_volume(mount)?.holder()?;
        Some(format!(
            "volume {} belongs to {holder}, and a second writer can corrupt its data: mount it \
             read-only, or keep the service scaled to 0 while this container runs",
            mount.source
        ))
    }

    /// Fails if a service has taken over a volume of the container's Compose project. A warning
    /// would reach no one if Docker's client or a restart policy starts the container.
    pub(crate) fn check_project_volumes(&self, spec: &LocalSpec) -> Result<(), Error> {
        for mount in written_volumes(spec) {
            if let Some(volume) = self.exclusive_volume(mount).filter(Volume::may_have_slots)
                && is_of_project(spec, mount, &volume)
                && let Some(holder) = volume.holder()
            {
                return Err(Error::OwnedVolume { volume: volume.name, holder });
            }
        }
        Ok(())
    }

    /// The existing volume of a mount, unless it is meant for several writers.
    fn exclusive_volume(&self, mount: &Mount) -> Option<Volume> {
        let volume = self.shared.executor.volumes().get(&mount.source).ok()?.volume;
        let is_shared = allows_many_writers(&mount.volume.labels)
            || volume.ownership().allows_many_writers(&volume.labels);
        (!is_shared).then_some(volume)
    }
}

/// Whether a container of Compose mounts a volume as its project's own, and not as an external one.
fn is_of_project(spec: &LocalSpec, mount: &Mount, volume: &Volume) -> bool {
    let labels = &spec.task.container.labels;
    if labels.contains_key(OWN_HASH_LABEL) {
        return mount.volume.labels.contains_key(PROJECT_LABEL);
    }
    labels.get(PROJECT_LABEL).is_some_and(|project| volume.is_of_project(project))
}

/// The mounts of named volumes to which a container can write.
pub(crate) fn written_volumes(spec: &LocalSpec) -> impl Iterator<Item = &Mount> {
    spec.task.container.mounts.iter().filter(|mount| {
        mount.kind == MountKind::Volume
            && !mount.read_only
            && !mount.volume.labels.contains_key(ANONYMOUS_LABEL)
    })
}
