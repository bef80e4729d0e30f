//! Plans the mounts of a container and checks their sources.

use std::collections::BTreeSet;
use std::path::Path;

use runtime::spec::{MountSource, Propagation, RuntimeMount};
use template::task::{TaskNode, expand};
use types::Task;
use types::container_spec::{
    self, BindOptions, BindRecursive, MountKind, MountTarget, PathError,
    Propagation as RequestedPropagation, check_bind_source,
};

use super::{Error, non_zero};

/// Mode of a tmpfs without a requested one: like `/tmp`, it is writable for all users and sticky.
const TMPFS_MODE_DEFAULT: u32 = 0o1777;

/// Returns the bind and tmpfs mounts of `spec` in order, with their placeholders expanded.
pub(super) fn plan(
    spec: &[container_spec::Mount],
    task: &Task,
    node: TaskNode<'_>,
) -> Result<Vec<RuntimeMount>, Error> {
    let mut targets = BTreeSet::new();
    let mut mounts = Vec::with_capacity(spec.len());
    for mount in spec {
        let expanded = |text: &str| {
            expand(text, task, node).map_err(|source| Error::Template { field: "mounts", source })
        };
        let source_path = expanded(&mount.source)?;
        let target = expanded(&mount.target)?;
        // Placeholders can make a path invalid.
        let invalid =
            |error: PathError| Error::Mount { kind: mount.kind, reason: error.to_string() };
        let parsed_target: MountTarget = target.parse().map_err(invalid)?;
        let planned = match mount.kind {
            MountKind::Bind => {
                check_bind_source(&source_path).map_err(invalid)?;
                Some(bind(source_path, &mount.bind))
            }
            MountKind::Tmpfs => Some(tmpfs(mount)),
            // These are planned in `super::volumes`. Only their targets are checked here.
            MountKind::Volume | MountKind::Image => None,
        };
        if !targets.insert(parsed_target) {
            return Err(Error::DuplicateMount(target));
        }
        if let Some(source) = planned {
            mounts.push(RuntimeMount { target, source, readonly: mount.read_only });
        }
    }
    Ok(mounts)
}

/// Checks that the sources of bind mounts exist. Blocks.
pub(super) fn check_sources(mounts: &[RuntimeMount]) -> Result<(), Error> {
    for mount in mounts {
        let MountSource::Bind { path, .. } = &mount.source else { continue };
        if let Err(error) = std::fs::metadata(path) {
            let path = path.display();
            let reason = if error.kind() == std::io::ErrorKind::NotFound {
                format!("bind source path does not exist: {path}")
            } else {
                format!("bind source path cannot be used: {path}: {error}")
            };
            return Err(Error::Mount { kind: MountKind::Bind, reason });
        }
    }
    Ok(())
}

/// Changes private bind mounts that contain the daemon's directory, or lie in it, to slave
/// propagation, as in Docker. Otherwise they would keep copies of other containers' mounts, and
/// those containers could not be removed. `mounts` is the result of [`plan`] for `spec`, and
/// `worker_dir` is a direct child of the daemon's directory.
pub(crate) fn propagate_node_mounts(
    mounts: &mut [RuntimeMount],
    spec: &[container_spec::Mount],
    worker_dir: &Path,
) {
    let requests =
        spec.iter().filter(|mount| matches!(mount.kind, MountKind::Bind | MountKind::Tmpfs));
    for (mount, requested) in mounts.iter_mut().zip(requests) {
        let MountSource::Bind { path, propagation, .. } = &mut mount.source else { continue };
        let contains_daemon_dir = worker_dir.starts_with(&*path);
        let is_in_daemon_dir = worker_dir.parent().is_some_and(|dir| path.starts_with(dir));
        let overlaps_daemon_dir = contains_daemon_dir || is_in_daemon_dir;
        // Later mounts of the node would be writable below a recursively read-only mount.
        let may_propagate = requested.bind.recursive != BindRecursive::Readonly;
        if *propagation == Propagation::Private && overlaps_daemon_dir && may_propagate {
            *propagation = Propagation::Slave;
        }
    }
}

fn bind(source: String, options: &BindOptions) -> MountSource {
    MountSource::Bind {
        path: source.into(),
        propagation: match options.propagation {
            RequestedPropagation::Rprivate | RequestedPropagation::Private => Propagation::Private,
            RequestedPropagation::Rslave | RequestedPropagation::Slave => Propagation::Slave,
            RequestedPropagation::Rshared | RequestedPropagation::Shared => Propagation::Shared,
        },
        recursive: options.recursive != BindRecursive::Disabled,
        writable_below: options.recursive == BindRecursive::Writable,
        relabel: options.relabel,
    }
}

fn tmpfs(mount: &container_spec::Mount) -> MountSource {
    let size_bytes = non_zero(mount.tmpfs_size_bytes);
    let mode = non_zero(mount.tmpfs_mode);
    if !mount.tmpfs_exec && mount.tmpfs_options.is_empty() {
        return MountSource::Tmpfs { size_bytes, mode };
    }
    // `MountSource::Tmpfs` is always `noexec` and takes no further options, so this uses the
    // general kind of mount, which is executable unless `noexec` is given.
    let mut options = vec![format!("mode={:o}", mode.unwrap_or(TMPFS_MODE_DEFAULT))];
    options.extend(size_bytes.map(|bytes| format!("size={bytes}")));
    if !mount.tmpfs_exec {
        options.push("noexec".to_owned());
    }
    // The user's options come last, so that they override the ones above.
    options.extend_from_slice(&mount.tmpfs_options);
    // A tmpfs has no device, so its source is empty.
    MountSource::Filesystem { fs_type: "tmpfs".to_owned(), source: String::new(), options }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_that_overlap_the_daemon_directory_get_slave_propagation() {
        use BindRecursive::{Enabled, Readonly};
        use RequestedPropagation::{Rprivate, Rshared, Rslave};
        let planned = |source: &str, propagation| RuntimeMount {
            target: "/host".to_owned(),
            source: bind(source.to_owned(), &BindOptions { propagation, ..BindOptions::default() }),
            readonly: true,
        };
        // `/var/li` is a prefix of the text of the state directory, but not of its path.
        for (source, recursive, requested, expected) in [
            ("/", Enabled, Rprivate, Rslave),
            ("/", Readonly, Rprivate, Rprivate),
            ("/var/lib", Enabled, Rprivate, Rslave),
            ("/var/lib/swarmd/volumes", Enabled, Rprivate, Rslave),
            ("/var/li", Enabled, Rprivate, Rprivate),
            ("/", Enabled, Rshared, Rshared),
        ] {
            // The volume has no planned mount, so it must be skipped when the lists are paired.
            let spec = [MountKind::Volume, MountKind::Bind].map(|kind| container_spec::Mount {
                kind,
                bind: BindOptions { recursive, ..BindOptions::default() },
                ..container_spec::Mount::default()
            });
            let mut mounts = [planned(source, requested)];
            propagate_node_mounts(&mut mounts, &spec, Path::new("/var/lib/swarmd/worker"));
            assert_eq!(mounts, [planned(source, expected)], "{source}");
        }
    }
}
