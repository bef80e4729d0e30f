//! Volumes of an application on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use compose::{PROJECT_LABEL, Project};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::object;
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, RemoveVolumeRequest, Volume};
use proto::local::Container;
use types::container_spec::{Mount, MountKind, clean_path, plain_path};
use types::local::LocalSpec;
use types::volume::ANONYMOUS_LABEL;

use super::application::is_of_project;
use crate::container::new::Image;
use crate::volume::all_nodes::of_managers;
use crate::volume::{list, reason_to_keep};

/// Time limit for asking the managers about the volumes of other nodes.
const MANAGERS_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Refuses to mount the volume of a service, unless the files declare it as external. In the
/// directory of a stack, a project derives the same names as the stack.
pub(super) async fn check_owners(
    connection: &Connection,
    project: Option<&Project>,
    mounted: &BTreeSet<String>,
) -> Result<(), Error> {
    let declared = project.map(Project::local_volumes).unwrap_or_default();
    let is_checked = |name: &String| {
        mounted.contains(name)
            && !declared.iter().any(|(other, is_external)| other == name && *is_external)
    };
    let existing = list(connection).await?;
    let mut holders = BTreeMap::new();
    let is_new = |name: &String| existing.iter().all(|volume| volume.name != *name);
    let names = declared.iter().map(|(name, _)| name);
    let new: Vec<_> = names.filter(|name| is_checked(name) && is_new(name)).collect();
    if !new.is_empty() {
        if let Some(known) = holders_in_swarm(connection).await {
            holders = known;
        } else if is_in_swarm(connection).await? {
            for name in new {
                output::note(format_args!(
                    "warning: volume {name} starts empty, and this node cannot tell whether a service \
                     has its data on another one: check `swarmctl volume ls --all-nodes` on a manager"
                ));
            }
        }
    }
    for volume in existing {
        let holder = volume.ownership().holder(&volume.labels);
        holders.extend(holder.map(|holder| (volume.name, holder)));
    }
    let errors = holders.iter().filter(|(name, _)| is_checked(name)).map(|(name, holder)| {
        Error::Failed(format!(
            "volume {name} belongs to {holder}: use `swarmctl deploy` to update a stack, \
             --project-name for separate data, or `external: true` to mount it on purpose"
        ))
    });
    Error::join(errors.collect::<Vec<_>>())
}

async fn is_in_swarm(connection: &Connection) -> Result<bool, Error> {
    Ok(connection.is_remote()
        || connection.daemon()?.get_status(GetStatusRequest {}).await?.state() != State::Inactive)
}

/// An owner of each volume in the swarm. `None` if no manager tells them: a project also runs on a
/// worker, without a swarm and without a leader.
async fn holders_in_swarm(connection: &Connection) -> Option<BTreeMap<String, String>> {
    let answer = tokio::time::timeout(MANAGERS_TIMEOUT, of_managers(connection)).await;
    let Ok(Ok(Some(known))) = answer else { return None };
    let owned = known.volumes.into_iter().filter_map(|view| {
        Some((view.name, format!("service {}", view.owners.first()?.service_name)))
    });
    Some(owned.collect())
}

/// Gives a new container the anonymous volumes of the container that it replaces, at each path
/// where it would otherwise get a new, empty volume.
pub(super) async fn inherit(
    connection: &Connection,
    old_id: &str,
    spec: &mut LocalSpec,
    image: &Image,
) -> Result<(), Error> {
    // A missing image counts as one that declares no volumes.
    let image_json = image.inspect().await?.unwrap_or_default();
    let paths = image_json["Config"]["Volumes"].as_object().into_iter().flatten();
    let mut declared: BTreeSet<String> = paths.map(|(path, _)| clean_path(path)).collect();
    // Paths that `volumes_from` provides get no anonymous volume, even if the image declares one.
    for source in &spec.volumes_from {
        let container = source.split_once(':').map_or(source.as_str(), |(name, _mode)| name);
        for (target, _) in mounts_of(connection, container).await? {
            declared.remove(&target);
        }
    }
    let mut anonymous = list(connection).await?;
    anonymous.retain(is_anonymous);
    let mounts = &mut Arc::make_mut(&mut spec.task).container.mounts;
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
    let inspected = object::described(&connection.container(key)?).await?;
    let mounts =
        inspected.mounts.into_iter().map(|mount| (plain_path(&mount.destination), mount.name));
    Ok(mounts.collect())
}

fn is_anonymous(volume: &Volume) -> bool {
    volume.labels.contains_key(ANONYMOUS_LABEL)
}

/// Removes the volumes that a project has created and that its enabled services use, or all of its
/// volumes if its files cannot be read (`project` is `None`). Also removes the anonymous volumes of
/// removed containers. A volume stays if a remaining container or another service uses it, or if
/// a service of the swarm owns it.
pub(super) async fn remove(
    connection: &Connection,
    project_name: &str,
    project: Option<&Project>,
    mounts_of_removed: &BTreeSet<String>,
    remaining_containers: &[Container],
    of_other_services: &[String],
) -> Result<(), Error> {
    let used = project.map(Project::local_volumes).unwrap_or_default();
    let mut errors = vec![];
    let mut disposals = vec![];
    for volume in list(connection).await? {
        let is_own = is_of_project(project_name, volume.labels.get(PROJECT_LABEL));
        let should_remove = match used.iter().find(|(name, _)| *name == volume.name) {
            Some((_, is_external)) if !is_external && !is_own => {
                let reason = reason_to_keep(&volume)
                    .unwrap_or_else(|| "the project has not created it".to_owned());
                output::note(format_args!("Volume {} remains: {reason}", volume.name));
                false
            }
            Some((_, is_external)) => !is_external,
            None if is_anonymous(&volume) => {
                mounts_of_removed.contains(&volume.name) && volume.tasks.is_empty()
            }
            None => is_own && project.is_none(),
        };
        if !should_remove {
            continue;
        }
        if let Some(reason) = reason_to_keep(&volume) {
            output::note(format_args!("Volume {} remains: {reason}", volume.name));
            continue;
        }
        let is_user = |container: &&Container| container.mounts.contains(&volume.name);
        let user = match remaining_containers.iter().find(is_user) {
            Some(container) => Some(format!("container {}", container.name)),
            None => of_other_services.contains(&volume.name).then(|| "another service".to_owned()),
        };
        if let Some(user) = user {
            output::note(format_args!("Volume {} remains: {user} uses it", volume.name));
            continue;
        }
        let request = RemoveVolumeRequest { name: volume.name.clone(), force: false };
        match connection.volumes()?.remove(request).await {
            Ok(removed) => {
                output::note(format_args!("Volume {} removed", volume.name));
                disposals.extend(removed.disposal.map(|disposal| (volume.name, disposal)));
            }
            Err(status) => errors.push(status.into()),
        }
    }
    crate::volume::trash::note_removed(disposals);
    Error::join(errors)
}
