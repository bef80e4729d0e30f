//! Mounted paths that the project lacks. That is normal for data, and a mistake for settings.

use compose::MountedPath;
use project_files::Version;
use types::TaskSpec;
use types::container_spec::Mount;
use types::stack::volumes::Derived;

/// The effect of a missing path on a service, with the most serious one last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Missing {
    /// An earlier deployment has sent the path.
    Stays,
    /// It becomes a directory that the service cannot fill.
    Empty,
    /// It becomes a directory where the service has a file now.
    ReplacesFile,
}

impl Missing {
    /// `None` for a directory that is probably meant for data.
    pub(super) fn of(path: &MountedPath, new: &TaskSpec, old: Option<&TaskSpec>) -> Option<Self> {
        let is_path =
            |mount: &Mount| mount.source == path.volume && mount.volume.subpath == path.subpath();
        let mount = new.container.mounts.iter().find(|mount| is_path(mount))?;
        let mut earlier = old.into_iter().flat_map(|old| &old.container.mounts);
        match earlier.find(|other| other.target == mount.target) {
            Some(other) if is_path(other) => {
                Version::of(&old?.container.labels, &path.volume).map(|_| Self::Stays)
            }
            Some(other) if matches!(Derived::of(&other.source), Some((_, Derived::Files))) => {
                Some(Self::ReplacesFile)
            }
            Some(_) | None => mount.read_only.then_some(Self::Empty),
        }
    }

    pub(super) fn describe(self, path: &str) -> String {
        let effect = match self {
            Self::Stays => "the node keeps its copy",
            Self::Empty => "it is an empty directory, unless the node has files for it",
            Self::ReplacesFile => "a directory replaces the file that is mounted now",
        };
        format!("{path} does not exist on this machine, so {effect}")
    }
}
