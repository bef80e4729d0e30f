//! Plans the volumes of a container, from its spec and its image, and lists the images it mounts.

use std::collections::BTreeSet;

use template::task::{TaskNode, expand};
use types::Task;
use types::container_spec::{Mount, MountKind, clean_path, plain_path};
use volume::VolumeRequest;

use super::Error;

/// Maximum number of volumes that an image can declare.
const DECLARED_MAX: usize = 100;

/// Files of another image in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImageMount {
    /// Name or ID of the image.
    pub(crate) image: String,
    /// Absolute path in the container.
    pub(crate) target: String,
    /// Path in the image; empty means all of it.
    pub(crate) subpath: String,
}

/// Returns the volumes of the spec, and an anonymous volume for each path that the image has
/// `declared` and that has no mount.
pub(super) fn plan(
    task: &Task,
    node: TaskNode<'_>,
    declared: &[String],
) -> Result<Vec<VolumeRequest>, Error> {
    let expand_field = |text: &str| {
        expand(text, task, node).map_err(|source| Error::Template { field: "mounts", source })
    };
    let mounts = &task.spec.container.mounts;
    let mut volumes = vec![];
    let mut targets = BTreeSet::new();
    for mount in mounts {
        let target = expand_field(&mount.target)?;
        // `plain_path` removes `.` and extra slashes, so that equal targets have equal texts.
        targets.insert(plain_path(&target));
        if mount.kind == MountKind::Volume {
            volumes.push(VolumeRequest {
                target,
                name: expand_field(&mount.source)?,
                readonly: mount.read_only,
                options: mount.volume.clone(),
            });
        }
    }
    let invalid = |reason| Error::Mount { kind: MountKind::Volume, reason };
    if declared.len() > DECLARED_MAX {
        let count = declared.len();
        let reason = format!("the image declares {count} volumes, the limit is {DECLARED_MAX}");
        return Err(invalid(reason));
    }
    for target in declared {
        // Dockerfiles can have relative paths. `clean_path` makes them absolute and resolves `..`.
        let absolute = clean_path(target);
        if absolute == "/" {
            let reason = format!("the volume {target:?} of the image cannot be the root directory");
            return Err(invalid(reason));
        }
        if targets.insert(absolute.clone()) {
            // A request without a name creates an anonymous volume, whose name is derived from the
            // target. So the target keeps its spelling if possible: `/data/` keeps its slash.
            let keeps_spelling = target.starts_with('/') && plain_path(target) == absolute;
            let target = if keeps_spelling { target.clone() } else { absolute };
            volumes.push(VolumeRequest { target, ..VolumeRequest::default() });
        }
    }
    Ok(volumes)
}

/// The mounted images of a spec.
pub(crate) fn images(mounts: &[Mount]) -> impl Iterator<Item = ImageMount> {
    mounts.iter().filter(|mount| mount.kind == MountKind::Image).map(|mount| ImageMount {
        image: mount.source.clone(),
        target: mount.target.to_string(),
        subpath: mount.image.subpath.clone(),
    })
}
