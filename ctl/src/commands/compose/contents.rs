//! Secrets and configs (together: contents) whose data is not yet in a file of this machine. They
//! are stored as files, which containers mount.

use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use compose::{Container, ContainerFile};
use types::container_spec::{Mount, MountKind};

use crate::error::Error;
use crate::home;

/// The directory for the files of a project. It is permanent, because containers mount the files
/// again at each start.
fn directory(project: &str) -> Result<PathBuf, Error> {
    let problem = || Error::Failed("cannot store secrets in ~/.swarm: HOME is not set".to_owned());
    Ok(home::swarm_dir().ok_or_else(problem)?.join("compose").join(project))
}

/// Writes the secrets and configs of a container to files, and adds read-only bind mounts for them.
pub(super) fn write(project: &str, container: &mut Container) -> Result<(), Error> {
    let files = std::mem::take(&mut container.files);
    if files.is_empty() {
        return Ok(());
    }
    let directory = directory(project)?;
    let failed = |source| Error::File { path: directory.clone(), source };
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(failed)?;
    let task = std::sync::Arc::make_mut(&mut container.spec.task);
    for file in files {
        let path = store(&directory, &file).map_err(failed)?;
        task.container.mounts.push(Mount {
            kind: MountKind::Bind,
            source: path.to_string_lossy().into_owned(),
            target: file.path.into(),
            read_only: true,
            ..Mount::default()
        });
    }
    Ok(())
}

/// Writes a file whose name is the digest of its data, owner and mode. A change thus alters the
/// path of the mount, so that `up` replaces the containers that use the file.
fn store(directory: &Path, file: &ContainerFile) -> std::io::Result<PathBuf> {
    let target = &file.target;
    let attributes = format!("{} {} {:o} ", target.uid, target.gid, target.mode);
    let digest = oci::Digest::of(&[attributes.as_bytes(), file.data.bytes()].concat());
    let path = directory.join(digest.hex());
    files::replace(&path, file.data.bytes())?;
    // An ID that is not a number leaves the owner or group unchanged.
    let parse_id = |text: &str| text.parse().ok();
    chown(&path, parse_id(&target.uid), parse_id(&target.gid))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(target.mode))?;
    Ok(path)
}

/// Removes the contents of a project.
pub(super) fn remove(project: &str) -> Result<(), Error> {
    // Without a home directory, nothing was stored.
    let Ok(directory) = directory(project) else { return Ok(()) };
    match std::fs::remove_dir_all(&directory) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(Error::File { path: directory, source })
        }
        _ => Ok(()),
    }
}
