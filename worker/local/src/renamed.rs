//! Notices a Compose project whose directory was renamed.
//!
//! After `mv shop store`, Compose creates the empty volume `store_data`, although `shop_data` has the
//! data. So each volume of a project records which directory it belongs to. A directory of this machine
//! is known by its inode. One of a remote client, or of a stack, is known by the service's settings.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use background::blocking;
use types::ContainerSpec;
use types::container_spec::Mount;
use types::local::{
    DIRECTORY_LABEL, LocalSpec, PROJECT_LABEL, SERVICE_LABEL, project_of_directory,
};
use types::risk::RiskKind;
use types::stack::fingerprint;
use volume::VolumeStore;

use crate::owned_volumes::{accepts, written_volumes};
use crate::{Error, LocalContainers};

/// A volume of a project that only its directory names.
pub(crate) struct ProjectVolume {
    name: String,
    /// The name without that of the project, such as `_data`.
    ending: String,
    /// The value for [`volume::Volume::project_directory`].
    directory: u32,
    /// The volume of a task that has the same settings.
    of_task: Option<String>,
}

impl LocalContainers {
    /// The volumes of a new container that would get another name with their directory. Fails if one
    /// is empty, although the directory has had one with data.
    pub(crate) async fn project_volumes(
        &self,
        spec: &LocalSpec,
    ) -> Result<Vec<ProjectVolume>, Error> {
        let container = &spec.task.container;
        let labels =
            [PROJECT_LABEL, SERVICE_LABEL, DIRECTORY_LABEL].map(|key| container.labels.get(key));
        let [Some(project), Some(service), Some(path)] = labels else { return Ok(vec![]) };
        if project_of_directory(Path::new(path)) != *project {
            return Ok(vec![]);
        }
        let path = path.clone();
        let inode = blocking(move || inode_of(&path)).await;
        let own = written_volumes(spec).filter_map(|mount| {
            let ending = mount.source.strip_prefix(project).filter(|end| end.starts_with('_'))?;
            let settings = settings_of(container, mount);
            Some(ProjectVolume {
                name: mount.source.clone(),
                ending: ending.to_owned(),
                directory: inode.or(settings)?,
                of_task: settings.and_then(|own| self.volume_of_task(service, ending, own)),
            })
        });
        let volumes = Vec::from_iter(own);
        if accepts(container, RiskKind::LeftData) {
            return Ok(volumes);
        }
        let store = self.shared.executor.volumes().clone();
        let check =
            move || volumes.iter().try_for_each(|volume| volume.check(&store)).map(|()| volumes);
        let checked = blocking(check).await;
        if let Err(Error::Renamed { volume, .. }) = &checked {
            // Compose has just created it, and a deployment would take it for the project's data.
            drop(self.shared.executor.volumes().remove_unowned(volume).await);
        }
        checked
    }

    fn volume_of_task(&self, service: &str, ending: &str, settings: u32) -> Option<String> {
        let tasks = self.shared.executor.tasks_with_data();
        tasks.iter().filter(|task| !task.is_local()).find_map(|task| {
            let stack = task.service_name.strip_suffix(service)?.strip_suffix('_')?;
            let container = &task.spec.container;
            let name = format!("{stack}{ending}");
            let mount = container.mounts.iter().find(|mount| mount.source == name)?;
            (settings_of(container, mount) == Some(settings)).then_some(name)
        })
    }
}

impl ProjectVolume {
    /// Blocks.
    fn check(&self, store: &VolumeStore) -> Result<(), Error> {
        let has_files = |path: &Path| path.read_dir().is_ok_and(|mut files| files.next().is_some());
        let is_used = store.get(&self.name).is_ok_and(|own| {
            own.volume.project_directory.is_some()
                || own.mountpoint.is_none_or(|path| has_files(&path))
        });
        if is_used {
            return Ok(());
        }
        let earlier = store.list().into_iter().find_map(|other| {
            let name = other.volume.name;
            let is_of_directory = other.volume.project_directory == Some(self.directory)
                || self.of_task.as_ref() == Some(&name);
            let project = name.strip_suffix(&self.ending).filter(|_| is_of_directory)?;
            (name != self.name && has_files(&other.mountpoint?)).then(|| project.to_owned())
        });
        earlier.map_or(Ok(()), |project| Err(Error::Renamed { volume: self.name.clone(), project }))
    }

    /// Blocks.
    pub(crate) fn record(&self, store: &VolumeStore) -> Result<(), volume::Error> {
        if store.get(&self.name)?.volume.project_directory == Some(self.directory) {
            return Ok(());
        }
        store.set_project_directory(&self.name, self.directory)
    }
}

/// File systems reuse the number of a deleted directory, so its time of creation counts too. Blocks.
fn inode_of(path: &str) -> Option<u32> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(fingerprint(&format!("{} {:?}", metadata.ino(), metadata.created().ok()?)))
}

/// `None` without variables, because many applications then have the same service.
fn settings_of(container: &ContainerSpec, mount: &Mount) -> Option<u32> {
    let mut variables = Vec::from_iter(container.env.iter().map(String::as_str));
    variables.sort_unstable();
    let image = container.image.reference()?.familiar_name();
    let text = format!("{image} {} {}", mount.target, variables.join(" "));
    (!variables.is_empty()).then(|| fingerprint(&text))
}
