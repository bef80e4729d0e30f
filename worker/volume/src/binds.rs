//! The absolute paths that a container mounts, and whether it can write to an exported one.

use std::collections::BTreeSet;
use std::path::PathBuf;

use types::Task;
use types::backup::{bound_paths, overlap};
use types::container_spec::clean_path;
use types::volume_layout::data_binds;

/// The sources of the bind mounts of a container.
#[derive(Clone, Debug, Default)]
pub(crate) struct Binds {
    pub(crate) all: BTreeSet<String>,
    written: BTreeSet<String>,
}

impl Binds {
    pub(crate) fn of(task: &Task) -> Self {
        let container = &task.spec.container;
        Self {
            all: bound_paths(container).collect(),
            written: data_binds(container).map(|mount| clean_path(&mount.source)).collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

/// The part of an export that only a path has.
#[derive(Debug)]
pub(crate) struct ExportedPath {
    /// It has no symbolic links.
    pub(crate) resolved: PathBuf,
    /// The sources of bind mounts that share its files through symbolic links.
    pub(crate) aliases: BTreeSet<String>,
}

impl ExportedPath {
    /// Whether a container can write to the files of `path`.
    pub(crate) fn is_written_by(&self, path: &str, binds: &Binds) -> bool {
        let mut written = binds.written.iter();
        written.any(|source| overlap(source, path) || self.aliases.contains(source))
    }
}
