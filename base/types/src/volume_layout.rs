//! Layouts: the paths that decide whether a program finds its files in a volume.

use std::collections::{BTreeMap, BTreeSet};

/// How the containers of a service see one mount.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The name of the service.
    pub service: String,
    pub target: String,
    pub subpath: String,
    pub spec: DataPaths,
    /// `None` if the configuration of the image is unknown.
    pub image: Option<DataPaths>,
}

/// What a spec or an image says about the places of data in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataPaths {
    /// The targets of writable mounts, or the paths of `VOLUME`.
    pub mounts: BTreeSet<String>,
    /// Paths by the name of their variable or option, such as `PGDATA` or `--datadir`.
    pub settings: BTreeMap<String, String>,
}

/// Whether the name of a variable suggests that it selects a directory of data, as `PGDATA` does.
#[must_use]
pub fn names_data(variable: &str) -> bool {
    ["DATA", "DATADIR", "DATA_DIR", "DATA_PATH"].iter().any(|end| variable.ends_with(*end))
}

/// Those entries of an image's `ENV` that select directories of data.
#[must_use]
pub fn data_variables(env: &[String]) -> Vec<String> {
    let selects_data = |entry: &&String| {
        entry.split_once('=').is_some_and(|(name, path)| names_data(name) && path.starts_with('/'))
    };
    env.iter().filter(selects_data).cloned().collect()
}
