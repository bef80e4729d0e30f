//! Layouts: the paths that decide whether a program finds its files in a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::container_spec::{ContainerSpec, Mount, MountKind};

/// Bind mounts below these paths give access to the machine, and hold no data of an application.
const MACHINE_PATHS: [&str; 12] = [
    "/dev",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/var/log",
    "/var/run",
];

/// The directory whose files are never data, in a container and on a node.
pub const TMP: &str = "/tmp";
/// The variable in which the images of PostgreSQL have their major version.
pub const PG_MAJOR: &str = "PG_MAJOR";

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

/// The places of data in a container, according to a spec or an image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataPaths {
    /// The targets of writable mounts, or the paths of `VOLUME`.
    pub mounts: BTreeSet<String>,
    /// Paths by the name of their variable or option, such as `PGDATA` or `--datadir`. An image also
    /// has its [`PG_MAJOR`] here.
    pub settings: BTreeMap<String, String>,
}

/// A path of a node to which a service has written through a bind mount.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsedPath {
    pub source: String,
    pub layout: Layout,
}

/// Whether an application can keep data at this source of a bind mount.
#[must_use]
pub fn is_data_path(source: &str) -> bool {
    let path = Path::new(source);
    path.parent().is_some()
        && path != Path::new(TMP)
        && path.extension().is_none_or(|extension| extension != "sock")
        && !MACHINE_PATHS.iter().any(|prefix| path.starts_with(prefix))
}

/// The bind mounts in which a container can store data.
pub fn data_binds(container: &ContainerSpec) -> impl Iterator<Item = &Mount> {
    let written = container.mounts.iter().filter(|mount| !mount.read_only);
    written.filter(|mount| {
        mount.kind == MountKind::Bind
            && is_data_path(&mount.source)
            && Path::new(&*mount.target) != Path::new(TMP)
            && !container.is_disposable(&mount.target)
    })
}

/// Whether the name of a variable suggests that it selects a directory of data, as `PGDATA` does.
#[must_use]
pub fn names_data(variable: &str) -> bool {
    ["DATA", "DATADIR", "DATA_DIR", "DATA_PATH"].iter().any(|end| variable.ends_with(*end))
}

/// Those entries of an image's `ENV` that select directories of data, or their format.
#[must_use]
pub fn data_variables(env: &[String]) -> Vec<String> {
    let selects_data = |entry: &&String| {
        entry.split_once('=').is_some_and(|(name, path)| {
            name == PG_MAJOR || (names_data(name) && path.starts_with('/'))
        })
    };
    env.iter().filter(selects_data).cloned().collect()
}

/// Whether a container starts PostgreSQL's server, whatever its image is called. `image_has_pgdata`
/// tells the images whose default command does that.
#[must_use]
pub fn starts_postgres(container: &ContainerSpec, image_has_pgdata: impl FnOnce() -> bool) -> bool {
    let line = [&container.command[..], &container.args].concat().join(" ");
    let words = Vec::from_iter(line.split_whitespace().filter_map(|word| word.rsplit('/').next()));
    if container.command.is_empty() && words.first().is_none_or(|word| word.starts_with('-')) {
        return image_has_pgdata();
    }
    // Elsewhere in a command, the word names the user or the database.
    let precedes_program = |word: &str| {
        matches!(word, "exec" | "-c" | "&&")
            || word.ends_with(';')
            || word.ends_with("entrypoint.sh")
    };
    words.first() == Some(&"postgres")
        || words.windows(2).any(|pair| pair[1] == "postgres" && precedes_program(pair[0]))
        || (words.contains(&"pg_ctl") && words.contains(&"start"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_of_postgres_is_told_from_its_clients() {
        for (line, expected) in [
            ("", true),
            ("-c fsync=off", true),
            ("/usr/bin/postgres -N9", true),
            ("sh -c exec docker-entrypoint.sh postgres", true),
            ("sh -c sleep 1; postgres", true),
            ("pg_ctl -D /d start", true),
            ("psql -U postgres postgres", false),
            ("sh -c chown -R postgres /d", false),
            ("tar -c /d", false),
        ] {
            let args = line.split_whitespace().map(str::to_owned).collect();
            let container = ContainerSpec { args, ..ContainerSpec::default() };
            assert_eq!(starts_postgres(&container, || true), expected, "{line}");
        }
        assert!(!starts_postgres(&ContainerSpec::default(), || false));
    }
}
