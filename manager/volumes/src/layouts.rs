//! Derives the [`Layout`] of a mount, and decides whether a program finds its files with another one.
//!
//! For example, `db` mounts `data` at `/pg`, and its image sets `PGDATA=/pg/17`. The leader stores
//! that layout with the volume. If an image with `PGDATA=/pg/18` follows, [`shift`] names the
//! variable, whether `db` was updated, renamed, or removed and created again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use types::container_spec::{ContainerSpec, Mount, clean_path, plain_path};
use types::image::ImageName;
use types::node::NodeImage;
use types::volume_layout::{DataPaths, Layout, PG_MAJOR, names_data};

/// The variable with the directory of PostgreSQL.
pub const PGDATA: &str = "PGDATA";
/// The options with which MySQL, etcd, MongoDB and PostgreSQL select their directories.
const DATA_OPTIONS: [&str; 4] = ["--datadir", "--data-dir", "--dbpath", "data_directory"];

/// Why a program may look for its files in another place than before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shift {
    Target {
        old: String,
    },
    Subpath {
        old: String,
    },
    NewMount {
        path: String,
    },
    NewImageVolume {
        path: String,
    },
    ChangedSetting {
        name: String,
        old: String,
    },
    NewSetting {
        name: String,
        path: String,
    },
    /// It finds them, but cannot read them.
    MajorVersion {
        old: String,
        new: String,
    },
}

impl fmt::Display for Shift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target { old } => write!(f, "it is no longer mounted at {old}"),
            Self::Subpath { old } if old.is_empty() => f.write_str("only a part of it is mounted"),
            Self::Subpath { old } => write!(f, "its subpath is no longer {old}"),
            Self::NewMount { path } => write!(f, "there is a new mount at {path}"),
            Self::NewImageVolume { path } => write!(f, "the image now declares the volume {path}"),
            Self::ChangedSetting { name, old } => write!(f, "{name} is no longer {old}"),
            Self::NewSetting { name, path } => write!(f, "{name} is now {path}"),
            Self::MajorVersion { old, new } => {
                write!(f, "PostgreSQL {new} does not start on the files of version {old}")
            }
        }
    }
}

/// The digest of a container's image, or else its ID or complete name.
#[must_use]
pub fn image_key(container: &ContainerSpec) -> Option<String> {
    Some(match container.image.value().ok()? {
        ImageName::Reference(name) => {
            name.digest().map_or_else(|| name.clone().with_default_tag().canonical(), str::to_owned)
        }
        ImageName::Id(id) => id.clone(),
    })
}

/// Each [`image_key`] that selects this image.
pub fn keys_of_image(image: &NodeImage) -> impl Iterator<Item = &str> {
    image.digests.iter().chain(&image.names).chain([&image.id]).map(String::as_str)
}

/// The paths in the `VOLUME` and the `ENV` of an image.
#[must_use]
pub fn image_paths(volumes: &[String], env: &[String]) -> DataPaths {
    let variables = env.iter().filter_map(|entry| entry.split_once('='));
    let mut settings = paths_of(variables.clone().filter(|(name, _)| names_data(name)));
    let major = variables.filter(|(name, _)| *name == PG_MAJOR);
    settings.extend(major.map(|(name, version)| (name.to_owned(), version.to_owned())));
    DataPaths { mounts: volumes.iter().map(|path| clean_path(path)).collect(), settings }
}

/// The layout of a mount. It only has values that are paths within mounts, and so no passwords.
#[must_use]
pub fn layout(
    service: &str,
    container: &ContainerSpec,
    mount: &Mount,
    image: Option<&DataPaths>,
) -> Layout {
    let target = clean_path(&mount.target);
    let written = container.mounts.iter().filter(|other| !other.read_only);
    let mounts: BTreeSet<_> = written.map(|other| clean_path(&other.target)).collect();
    let matters = |name: &str, path: &str| {
        is_within(path, &target) || (selects_data(name) && innermost(&mounts, path).is_some())
    };
    let values = values_of(container);
    let mut image = image.cloned();
    if let Some(DataPaths { settings, .. }) = &mut image {
        let data = values.get(PGDATA).copied().or(settings.get(PGDATA).map(String::as_str));
        let has_database = data.is_some_and(|path| innermost(&mounts, path) == Some(&target));
        settings.retain(|name, path| match name.as_str() {
            PG_MAJOR => has_database,
            name => !values.contains_key(name) && matters(name, path),
        });
    }
    let mut settings = paths_of(values.into_iter());
    settings.retain(|name, path| matters(name, path));
    let subpath = plain_path(&mount.volume.subpath).trim_start_matches('/').to_owned();
    let spec = DataPaths { mounts, settings };
    Layout { service: service.to_owned(), target, subpath, spec, image }
}

/// Why a container may not find, through `mount`, the files that were written with the layout `old`.
#[must_use]
pub fn shift(
    old: &Layout,
    container: &ContainerSpec,
    mount: &Mount,
    image: Option<&DataPaths>,
) -> Option<Shift> {
    // If either image is unknown, only the specs can show a difference.
    let comparable = old.image.as_ref().map(|earlier| image.unwrap_or(earlier));
    let new = layout(&old.service, container, mount, comparable);
    if new.target != old.target {
        Some(Shift::Target { old: old.target.clone() })
    } else if new.subpath != old.subpath {
        Some(Shift::Subpath { old: old.subpath.clone() })
    } else {
        other_setting(old, &new)
            .or_else(|| other_image_volume(old, &new))
            .or_else(|| other_mount(old, &new))
            .or_else(|| other_major_version(old, &new))
    }
}

fn other_major_version(old: &Layout, new: &Layout) -> Option<Shift> {
    let [old, new] =
        [old, new].map(|layout| layout.image.as_ref()?.settings.get(PG_MAJOR).cloned());
    let (old, new) = old.zip(new).filter(|(old, new)| old != new)?;
    Some(Shift::MajorVersion { old, new })
}

fn other_setting(old: &Layout, new: &Layout) -> Option<Shift> {
    let [earlier, later] = [old, new].map(|layout| {
        let sources = layout.image.iter().chain([&layout.spec]);
        sources.flat_map(|paths| paths.settings.clone()).collect::<BTreeMap<_, _>>()
    });
    let changed =
        earlier.iter().find(|&(name, path)| holds(old, path) && later.get(name) != Some(path));
    if let Some((name, path)) = changed {
        return Some(Shift::ChangedSetting { name: name.clone(), old: path.clone() });
    }
    // A new setting with the target of a mount probably repeats the default of the program.
    let (name, path) = later.into_iter().find(|(name, path)| {
        selects_data(name) && !earlier.contains_key(name) && !old.spec.mounts.contains(path)
    })?;
    Some(Shift::NewSetting { name, path })
}

/// A new `VOLUME` overlaps the mount, or replaces one that the mount has held.
fn other_image_volume(old: &Layout, new: &Layout) -> Option<Shift> {
    let earlier = &old.image.as_ref()?.mounts;
    let later = &new.image.as_ref()?.mounts;
    let has_left = earlier.difference(later).any(|path| holds(old, path));
    let mut added = later.difference(earlier).filter(|path| !old.spec.mounts.contains(*path));
    let path = added.find(|path| has_left || overlaps(old, path))?;
    Some(Shift::NewImageVolume { path: path.clone() })
}

fn other_mount(old: &Layout, new: &Layout) -> Option<Shift> {
    let path = new.spec.mounts.difference(&old.spec.mounts).find(|path| overlaps(old, path))?;
    Some(Shift::NewMount { path: path.clone() })
}

/// Whether the files at a path of the container are in the mount of this layout.
fn holds(layout: &Layout, path: &str) -> bool {
    innermost(&layout.spec.mounts, path) == Some(layout.target.as_str())
}

fn overlaps(layout: &Layout, path: &str) -> bool {
    holds(layout, path) || is_within(&layout.target, path)
}

fn innermost<'p>(targets: &BTreeSet<String>, path: &'p str) -> Option<&'p str> {
    Path::new(path).ancestors().filter_map(Path::to_str).find(|above| targets.contains(*above))
}

fn is_within(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

/// The directories in which a program is known to store its data, by the names of their settings.
#[must_use]
pub fn data_directories(
    container: &ContainerSpec,
    image: Option<&DataPaths>,
) -> BTreeMap<String, String> {
    let mut values = values_of(container);
    // With another command, the image of a database usually serves as its client.
    let runs_server = container.command.is_empty()
        && container.args.first().is_none_or(|word| is_postgres(word) || word.starts_with('-'));
    if runs_server && let Some(path) = image.and_then(|image| image.settings.get(PGDATA)) {
        values.entry(PGDATA).or_insert(path.as_str());
    }
    let has_storage = container.mounts.iter().any(|mount| !mount.read_only);
    let mut settings = paths_of(values.into_iter());
    settings.retain(|name, _| {
        // Names such as GDAL_DATA or NLTK_DATA select files of the image, which are only read.
        name == PGDATA || (has_storage && selects_data(name) && !name.ends_with("DATA"))
    });
    settings
}

fn selects_data(name: &str) -> bool {
    names_data(name) || DATA_OPTIONS.contains(&name)
}

fn is_postgres(word: &str) -> bool {
    matches!(word.rsplit('/').next(), Some("postgres" | "pg_ctl"))
}

/// The variables of a spec, and the directories of data in the options of its command. A script is one
/// word, so its options do not count.
fn values_of(container: &ContainerSpec) -> BTreeMap<&str, &str> {
    let mut values: BTreeMap<_, _> =
        container.env.iter().filter_map(|entry| entry.split_once('=')).collect();
    let arguments = container.command.iter().chain(&container.args);
    let words: Vec<_> = arguments.flat_map(|argument| argument.splitn(2, '=')).collect();
    let runs_postgres = words.iter().copied().any(is_postgres);
    for (&word, &value) in words.iter().zip(words.iter().skip(1)) {
        let name = if word == "-D" && runs_postgres { PGDATA } else { word };
        if selects_data(name) && !name.contains(char::is_whitespace) && value.starts_with('/') {
            values.insert(name, value);
        }
    }
    values
}

/// The values that begin with an absolute path, without parameters such as `?password=a`.
fn paths_of<'v>(values: impl Iterator<Item = (&'v str, &'v str)>) -> BTreeMap<String, String> {
    let paths = values.filter(|(_, value)| value.starts_with('/')).map(|(name, value)| {
        let path = value.split_once(['?', ';', ':', ' ']).map_or(value, |(path, _)| path);
        (name.to_owned(), clean_path(path))
    });
    paths.collect()
}
