//! Plans the volumes of a container: those of the spec and those that its image declares.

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
    let expanded = |text: &str| {
        expand(text, task, node).map_err(|source| Error::Template { field: "mounts", source })
    };
    let mounts = &task.spec.container.mounts;
    let mut volumes = vec![];
    let mut targets = BTreeSet::new();
    for mount in mounts {
        let target = expanded(&mount.target)?;
        targets.insert(plain_path(&target));
        if mount.kind == MountKind::Volume {
            volumes.push(VolumeRequest {
                target,
                name: expanded(&mount.source)?,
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
            let problem = "cannot be the root directory";
            return Err(invalid(format!("the volume {target:?} of the image {problem}")));
        }
        if targets.insert(absolute.clone()) {
            volumes.push(VolumeRequest {
                // The name of an anonymous volume is derived from its target, so the target keeps
                // its spelling where possible: `/data/` keeps its slash.
                target: if target.starts_with('/') && plain_path(target) == absolute {
                    target.clone()
                } else {
                    absolute
                },
                ..VolumeRequest::default()
            });
        }
    }
    Ok(volumes)
}

/// The mounted images of a spec.
pub(crate) fn images(mounts: &[Mount]) -> impl Iterator<Item = ImageMount> {
    let images = mounts.iter().filter(|mount| mount.kind == MountKind::Image);
    images.map(|mount| ImageMount {
        image: mount.source.clone(),
        target: mount.target.to_string(),
        subpath: mount.image.subpath.clone(),
    })
}
