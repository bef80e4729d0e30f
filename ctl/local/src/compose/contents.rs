//! Secrets and configs (together: contents) whose data comes from `content` or `environment` in a
//! compose file. They are stored as files on this machine, which containers mount.

use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use compose::{Container, ContainerFile};
use ctl_client::error::Error;
use ctl_client::home;
use types::container_spec::{Mount, MountKind};

/// The directory for the files of a project. It is permanent, because containers mount the files
/// again at each start.
fn project_directory(project: &str) -> Result<PathBuf, Error> {
    let no_home = || Error::Failed("cannot store secrets in ~/.swarm: HOME is not set".to_owned());
    Ok(home::swarm_dir().ok_or_else(no_home)?.join("compose").join(project))
}

/// Writes the secrets and configs of a container to files, and adds read-only bind mounts for them.
pub(super) fn write(project: &str, container: &mut Container) -> Result<(), Error> {
    let contents = std::mem::take(&mut container.files);
    if contents.is_empty() {
        return Ok(());
    }
    let directory = project_directory(project)?;
    let failed = |source| Error::File { path: directory.clone(), source };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failed)?;
    // The spec of a local container wraps a task spec, which has the mounts.
    let task = Arc::make_mut(&mut container.spec.task);
    for file in contents {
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
    let ownership = &file.target;
    let attributes = format!("{} {} {:o} ", ownership.uid, ownership.gid, ownership.mode);
    let digest = oci::Digest::of(&[attributes.as_bytes(), file.data.bytes()].concat());
    let path = directory.join(digest.hex());
    files::replace(&path, file.data.bytes())?;
    // A name instead of a number has no meaning outside the image, and leaves the ID unchanged.
    let parse_id = |text: &str| text.parse().ok();
    chown(&path, parse_id(&ownership.uid), parse_id(&ownership.gid))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(ownership.mode))?;
    Ok(path)
}

/// Removes the contents of a project.
pub(super) fn remove(project: &str) -> Result<(), Error> {
    // Without a home directory, nothing was stored.
    let Ok(directory) = project_directory(project) else { return Ok(()) };
    files::remove_tree(&directory).map_err(|source| Error::File { path: directory, source })
}
