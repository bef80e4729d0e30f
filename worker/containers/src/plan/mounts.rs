//! Plans the mounts of a container and checks their sources.

use std::collections::BTreeSet;
use std::path::Path;

use runtime::spec::{MountSource, Propagation, RuntimeMount};
use template::task::{TaskNode, expand};
use types::Task;
use types::container_spec::{
    self, BindOptions, BindRecursive, MountKind, MountTarget, PathError, Propagation as Requested,
    check_bind_source,
};

use super::Error;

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
        let source = expanded(&mount.source)?;
        let target = expanded(&mount.target)?;
        // Placeholders can make a path invalid.
        let invalid =
            |error: PathError| Error::Mount { kind: mount.kind, reason: error.to_string() };
        let parsed_target: MountTarget = target.parse().map_err(invalid)?;
        let source = match mount.kind {
            MountKind::Bind => {
                check_bind_source(&source).map_err(invalid)?;
                Some(bind(source, &mount.bind))
            }
            MountKind::Tmpfs => Some(tmpfs(mount)),
            // These are planned in `super::volumes`. Only their targets are checked here.
            MountKind::Volume | MountKind::Image => None,
        };
        if !targets.insert(parsed_target) {
            return Err(Error::DuplicateMount(target));
        }
        if let Some(source) = source {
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
/// those containers could not be removed. `mounts` is the result of [`plan`] for `spec`.
pub(crate) fn propagate_node_mounts(
    mounts: &mut [RuntimeMount],
    spec: &[container_spec::Mount],
    state_dir: &Path,
) {
    let requests =
        spec.iter().filter(|mount| matches!(mount.kind, MountKind::Bind | MountKind::Tmpfs));
    for (mount, requested) in mounts.iter_mut().zip(requests) {
        let MountSource::Bind { path, propagation, .. } = &mut mount.source else { continue };
        let overlaps_daemon_dir = state_dir.starts_with(&*path)
            || state_dir.parent().is_some_and(|daemon_dir| path.starts_with(daemon_dir));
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
            Requested::Rprivate | Requested::Private => Propagation::Private,
            Requested::Rslave | Requested::Slave => Propagation::Slave,
            Requested::Rshared | Requested::Shared => Propagation::Shared,
        },
        recursive: options.recursive != BindRecursive::Disabled,
        writable_below: options.recursive == BindRecursive::Writable,
        relabel: options.relabel,
    }
}

fn tmpfs(mount: &container_spec::Mount) -> MountSource {
    if mount.tmpfs_exec || !mount.tmpfs_options.is_empty() {
        // `MountSource::Tmpfs` is always `noexec` and takes no further options, so this uses the
        // general kind of mount, which is executable unless `noexec` is given.
        let mode = if mount.tmpfs_mode > 0 { mount.tmpfs_mode } else { 0o1777 };
        let mut options = vec![format!("mode={mode:o}")];
        options.extend(
            (mount.tmpfs_size_bytes > 0).then(|| format!("size={}", mount.tmpfs_size_bytes)),
        );
        options.extend((!mount.tmpfs_exec).then(|| "noexec".to_owned()));
        // The user's options come last, so that they override the ones above.
        options.extend_from_slice(&mount.tmpfs_options);
        return MountSource::Filesystem {
            fs_type: "tmpfs".to_owned(),
            source: String::new(),
            options,
        };
    }
    MountSource::Tmpfs {
        size_bytes: (mount.tmpfs_size_bytes > 0).then_some(mount.tmpfs_size_bytes),
        mode: (mount.tmpfs_mode > 0).then_some(mount.tmpfs_mode),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_that_contain_the_state_follow_the_node() {
        use BindRecursive::{Enabled, Readonly};
        let planned = |source: &str, propagation| RuntimeMount {
            target: "/host".to_owned(),
            source: bind(source.to_owned(), &BindOptions { propagation, ..BindOptions::default() }),
            readonly: true,
        };
        // `/var/li` is a prefix of the text of the state directory, but not of its path.
        for (source, recursive, requested, expected) in [
            ("/", Enabled, Requested::Rprivate, Requested::Rslave),
            ("/", Readonly, Requested::Rprivate, Requested::Rprivate),
            ("/var/lib", Enabled, Requested::Rprivate, Requested::Rslave),
            ("/var/lib/swarmd/volumes", Enabled, Requested::Rprivate, Requested::Rslave),
            ("/var/li", Enabled, Requested::Rprivate, Requested::Rprivate),
            ("/", Enabled, Requested::Rshared, Requested::Rshared),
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
