//! Local containers that write to the volume of a service.

use containers::container_id;
use image::ImageId;
use types::ContainerSpec;
use types::backup::overlap;
use types::container_spec::{Mount, MountKind};
use types::local::{LocalSpec, OWN_HASH_LABEL, PROJECT_LABEL};
use types::risk::{RiskKind, RiskKinds};
use types::service::labels::ACCEPT;
use types::volume::{ANONYMOUS_LABEL, allows_many_writers, can_name};
use types::volume_layout::{data_binds, starts_postgres};
use volume::Volume;

use crate::container::LocalContainer;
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

    /// Fails if a task runs the same program on the same files. Other programs may mount them, because
    /// that is the usual way to copy a volume.
    pub(crate) async fn check_second_server(
        &self,
        container: &LocalContainer,
    ) -> Result<(), Error> {
        let own = &container.spec.task.container;
        if accepts(own, RiskKind::SecondWriter) {
            return Ok(());
        }
        for task in self.shared.executor.tasks_with_data().iter().filter(|task| !task.is_local()) {
            let other = &task.spec.container;
            let Some(mount) = self.shared_mount(&container.spec, other) else { continue };
            let has_pgdata = self.has_pgdata(container.image).await;
            if runs_same_program(own, other) || starts_postgres(own, || has_pgdata) {
                let service = task.service_name.to_string();
                return Err(Error::SecondServer { service, data: mount.source.clone() });
            }
        }
        Ok(())
    }

    /// The mount through which a container writes to the files of a task.
    fn shared_mount<'s>(&self, spec: &'s LocalSpec, task: &ContainerSpec) -> Option<&'s Mount> {
        let written = || task.mounts.iter().filter(|used| !used.read_only);
        let mut volumes = written_volumes(spec).filter(|mount| {
            written().any(|used| can_name(&used.source, &mount.source))
                && self.exclusive_volume(mount).is_some()
        });
        // `volume inspect` shows the directory of a volume, which a bind mount can name.
        let directories = written().filter_map(|used| {
            let directory = self.shared.executor.volumes().get(&used.source).ok()?.mountpoint?;
            directory.into_os_string().into_string().ok()
        });
        let paths =
            Vec::from_iter(data_binds(task).map(|used| used.source.clone()).chain(directories));
        let mut binds = data_binds(&spec.task.container);
        volumes
            .next()
            .or_else(|| binds.find(|mount| paths.iter().any(|path| overlap(path, &mount.source))))
    }

    /// An image that cannot be read cannot start either.
    async fn has_pgdata(&self, image: ImageId) -> bool {
        let config = self.image_config(image).await;
        config.is_some_and(|config| config.env.iter().any(|entry| entry.starts_with("PGDATA=")))
    }

    /// The error for a key of `--volumes-from` that names a task.
    pub(crate) fn volumes_of_task(&self, key: &str) -> Option<Error> {
        let tasks = self.shared.executor.tasks_with_data();
        let task = tasks
            .iter()
            .filter(|task| !task.is_local())
            .find(|task| task.container_name() == key || container_id(task.id).starts_with(key))?;
        let sources = task.spec.container.mounts.iter().map(|mount| mount.source.as_str());
        Some(Error::Invalid(format!(
            "volumes-from {key}: the container is a task of service {}, so mount its data by name, \
             as with -v SOURCE:/data:ro; its sources are {}",
            task.service_name,
            Vec::from_iter(sources).join(", ")
        )))
    }

    /// The existing volume of a mount, unless it is meant for several writers.
    fn exclusive_volume(&self, mount: &Mount) -> Option<Volume> {
        let volume = self.shared.executor.volumes().get(&mount.source).ok()?.volume;
        let is_shared = allows_many_writers(&mount.volume.labels)
            || volume.ownership().allows_many_writers(&volume.labels);
        (!is_shared).then_some(volume)
    }
}

/// Whether the label of a container accepts a kind of risk.
pub(crate) fn accepts(container: &ContainerSpec, kind: RiskKind) -> bool {
    let accepted = container.labels.get(ACCEPT).and_then(|kinds| kinds.parse::<RiskKinds>().ok());
    accepted.is_some_and(|kinds| kinds.0.contains(&kind))
}

/// To add options to the command of an image such as `postgres`, users repeat its name.
fn runs_same_program(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    let repository = one.image.reference().map(|name| name.familiar_name()).unwrap_or_default();
    let is_default = |spec: &ContainerSpec| match spec.words() {
        [] => true,
        [word] => repository.rsplit('/').next() == Some(word),
        _ => false,
    };
    one.has_same_entrypoint(other)
        && (one.words() == other.words() || (is_default(one) && is_default(other)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_from_the_image_of_a_server_is_another_program() {
        let spec = |line: &str| {
            let mut words = line.split(' ').map(str::to_owned);
            let image = words.next().unwrap().into();
            ContainerSpec { image, args: words.collect(), ..ContainerSpec::default() }
        };
        for (line, expected) in [
            ("postgres:17", true),
            ("postgres:16 -c fsync=off", true),
            ("postgres:17 postgres -c fsync=off", true),
            ("postgres:17 tar -czf /backup/db.tgz /data", false),
            ("postgres:17 bash", false),
            ("alpine", false),
        ] {
            assert_eq!(runs_same_program(&spec(line), &spec("postgres:17")), expected, "{line}");
        }
    }
}
