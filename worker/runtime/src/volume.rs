//! Volumes of a container.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A volume at a path of the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMount {
    /// Absolute path in the container, created if missing.
    pub target: String,
    pub data: VolumeData,
    /// Path in the volume that is mounted; empty for all of it. Links cannot leave the volume.
    #[serde(default)]
    pub subpath: String,
    /// Whether the mount is read-only. That of a [`VolumeData::Image`] always is.
    #[serde(default)]
    pub readonly: bool,
    /// Whether an empty volume receives the owner, the mode and the files that the image has at the
    /// target.
    #[serde(default)]
    pub copy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeData {
    /// An existing directory that contains only the volume.
    Directory(PathBuf),
    /// An existing file or directory that the host also uses. Its owners are not mapped, so root
    /// of a container in a user namespace does not own the files of the host's root user.
    HostDirectory(PathBuf),
    /// A file system that is mounted for this container, in the network namespace of the host.
    FileSystem(FileSystem),
    /// Read-only directories of an image, the topmost first.
    Image(Vec<PathBuf>),
    /// Directories of an image, the topmost first, below a writable layer that only this container
    /// has.
    Overlay {
        layers: Vec<PathBuf>,
        /// Directory with the empty directories `upper`, `work` and `rootfs`, for overlayfs.
        scratch: PathBuf,
    },
}

impl VolumeData {
    /// The layer directories, if the volume is made from an image.
    pub(crate) fn layers(&self) -> Option<&[PathBuf]> {
        match self {
            Self::Image(layers) | Self::Overlay { layers, .. } => Some(layers),
            Self::Directory(_) | Self::HostDirectory(_) | Self::FileSystem(_) => None,
        }
    }
}

/// A file system as in `/etc/fstab`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// Type, such as `nfs`.
    pub fs_type: String,
    /// Device or remote path.
    pub device: String,
    /// Mount options, separated by commas. They can contain passwords.
    pub options: String,
}
