//! Mounts of a container.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::path::MountTarget;
use crate::text::Text;
use crate::volume::{ImageOptions, VolumeOptions};

/// A mount in a container. Its JSON fixes the order of the fields, and uses zero for "not set".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Mount {
    #[serde(rename = "Type")]
    pub kind: MountKind,
    /// A path on the node, or the name of a volume or image. Empty for tmpfs and anonymous volumes.
    pub source: String,
    /// Absolute path in the container.
    pub target: Text<MountTarget>,
    pub read_only: bool,
    /// Size limit of a tmpfs in bytes; zero means the kernel's default.
    pub tmpfs_size_bytes: u64,
    /// Permissions of a tmpfs's root directory; zero means 1777.
    pub tmpfs_mode: u32,
    #[serde(rename = "VolumeOptions", skip_serializing_if = "crate::is_default")]
    pub volume: VolumeOptions,
    #[serde(rename = "ImageOptions", skip_serializing_if = "crate::is_default")]
    pub image: ImageOptions,
    /// Whether programs in a tmpfs can be executed.
    pub tmpfs_exec: bool,
    /// Further options of `mount` for a tmpfs, such as `uid=1000`; only for local containers.
    #[serde(rename = "TmpfsMountOptions", skip_serializing_if = "Vec::is_empty")]
    pub tmpfs_options: Vec<String>,
    #[serde(rename = "BindOptions")]
    pub bind: BindOptions,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BindOptions {
    /// Whether later mounts below the source appear in the container, and vice versa.
    pub propagation: Propagation,
    /// How mounts below the source are treated.
    pub recursive: BindRecursive,
    /// Whether a missing source is created as a directory.
    pub create_mountpoint: bool,
    /// New SELinux label of the source.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub relabel: Relabel,
}

/// SELinux label that the files of a bind mount get. Nodes without SELinux ignore it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Relabel {
    /// The files keep their label, which containers usually cannot access.
    #[default]
    None,
    /// A label that all containers can access (option `z`).
    Shared,
    /// A label that only this container can access (option `Z`).
    Private,
}

/// Mount propagation of a bind mount. Our runtime always applies it recursively, so the names with
/// and without `r` have the same effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Propagation {
    /// No propagation.
    #[default]
    Rprivate,
    /// No propagation.
    Private,
    /// In both directions.
    Rshared,
    /// In both directions.
    Shared,
    /// From the node to the container.
    Rslave,
    /// From the node to the container.
    Slave,
}

/// Mounts below the source of a bind mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BindRecursive {
    /// Included; read-only if the bind mount is.
    #[default]
    Enabled,
    /// Not included.
    Disabled,
    /// Included, and writable although the bind mount is read-only.
    Writable,
    /// Like `Enabled`, but it is an error if the bind mount is not read-only.
    Readonly,
}

/// The source of the files of a mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum MountKind {
    /// A directory or file on the node.
    #[default]
    Bind,
    /// A file system in memory.
    Tmpfs,
    /// A volume, which keeps its data when tasks are replaced.
    Volume,
    /// The files of an image, read-only.
    Image,
}
