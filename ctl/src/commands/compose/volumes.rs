//! Volumes of an application on this node.

use std::collections::BTreeSet;

use compose::{PROJECT_LABEL, Project};
use proto::daemon::{ListVolumesRequest, RemoveVolumeRequest, Volume};
use types::container_spec::{Mount, MountKind, clean_path, plain_path};
use types::local::LocalSpec;
use types::volume::ANONYMOUS_LABEL;

use super::application::is_of_project;
use crate::commands::container::new::Image;
use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output;
use crate::output::object;

pub(super) async fn list(connection: &Connection) -> Result<Vec<Volume>, Error> {
    Ok(connection.volumes()?.list(ListVolumesRequest::default()).await?.volumes)
}

/// Checks that external volumes exist, because a container would create an empty one.
pub(super) async fn check_external(
    connection: &Connection,
    project: &Project,
) -> Result<(), Error> {
    let existing = list(connection).await?;
    for (name, is_external) in project.local_volumes() {
        if is_external && existing.iter().all(|volume| volume.name != name) {
            return Err(Error::Failed(format!(
                "volume {name:?} does not exist: create it with \"swarmctl volume create {name}\""
            )));
        }
    }
    Ok(())
}

/// Gives a new container the anonymous volumes of the container that it replaces, at each path
/// where it would otherwise get a new, empty volume.
pub(super) async fn inherit(
    connection: &Connection,
    old_id: &str,
    spec: &mut LocalSpec,
    image: &Image,
) -> Result<(), Error> {
    let description = image.inspect().await?.unwrap_or_default();
    let mut declared: BTreeSet<String> = description["Config"]["Volumes"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(path, _)| clean_path(path))
        .collect();
    // Paths that `volumes_from` provides get no anonymous volume, even if the image declares one.
    for source in &spec.volumes_from {
        let container = source.split(':').next().unwrap_or_default();
        for (target, _) in mounts_of(connection, container).await? {
            declared.remove(&target);
        }
    }
    let mut anonymous = list(connection).await?;
    anonymous.retain(is_anonymous);
    let mounts = &mut std::sync::Arc::make_mut(&mut spec.task).container.mounts;
    for (target, name) in mounts_of(connection, old_id).await? {
        if anonymous.iter().all(|volume| volume.name != name) {
            continue;
        }
        match mounts.iter_mut().find(|mount| plain_path(&mount.target) == target) {
            Some(mount) if mount.kind == MountKind::Volume && mount.source.is_empty() => {
                mount.source = name;
            }
            None if declared.contains(&target) => mounts.push(Mount {
                kind: MountKind::Volume,
                source: name,
                target: target.into(),
                ..Mount::default()
            }),
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// The target path and the volume name of each mount. The name is empty for other kinds of mounts.
async fn mounts_of(connection: &Connection, key: &str) -> Result<Vec<(String, String)>, Error> {
    let document = object::described(&connection.container(key)?).await?;
    let mounts =
        document.mounts.into_iter().map(|mount| (plain_path(&mount.destination), mount.name));
    Ok(mounts.collect())
}

fn is_anonymous(volume: &Volume) -> bool {
    volume.labels.contains_key(ANONYMOUS_LABEL)
}

/// Removes the volumes that the project `name` has created and that its enabled services use, or
/// all of its volumes if its files cannot be read (`project` is `None`). Also removes the anonymous
/// volumes in `mounted`, the mounts of the removed containers, that are unused now. A volume stays
/// if a container in `users` mounts it, or if `shared` lists it for another service.
pub(super) async fn remove(
    connection: &Connection,
    name: &str,
    project: Option<&Project>,
    mounted: &BTreeSet<String>,
    users: &[proto::local::Container],
    shared: &[String],
) -> Result<(), Error> {
    let used = project.map(Project::local_volumes).unwrap_or_default();
    let mut errors = vec![];
    for volume in list(connection).await? {
        let is_own = is_of_project(name, volume.labels.get(PROJECT_LABEL));
        let is_removed = match used.iter().find(|(name, _)| *name == volume.name) {
            Some((_, is_external)) if !is_external && !is_own => {
                let reason = "the project has not created it";
                output::note(format_args!("Volume {} remains: {reason}", volume.name));
                false
            }
            Some((_, is_external)) => !is_external,
            None if is_anonymous(&volume) => {
                mounted.contains(&volume.name) && volume.tasks.is_empty()
            }
            None => is_own && project.is_none(),
        };
        if !is_removed {
            continue;
        }
        let user = match users.iter().find(|user| user.mounts.contains(&volume.name)) {
            Some(user) => Some(format!("container {}", user.name)),
            None => shared.contains(&volume.name).then(|| "another service".to_owned()),
        };
        if let Some(user) = user {
            output::note(format_args!("Volume {} remains: {user} uses it", volume.name));
            continue;
        }
        let request = RemoveVolumeRequest { name: volume.name.clone() };
        match connection.volumes()?.remove(request).await {
            Ok(_) => output::note(format_args!("Volume {} removed", volume.name)),
            Err(status) => errors.push(status.into()),
        }
    }
    Error::join(errors)
}
