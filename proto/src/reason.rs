//! Reasons for errors, which let clients decide without reading the message.

use tonic::Status;
use tonic::metadata::MetadataValue;
use types::missing::{Missing, NameKind};

/// Metadata key with the [`Reason`] of an error.
const REASON_KEY: &str = "swarm-reason";
/// Metadata keys of a [`Missing`] object. The name is binary, because users can type any text.
const MISSING_KINDS_KEY: &str = "swarm-missing-kinds";
const MISSING_NAME_KEY: &str = "swarm-missing-name-bin";
/// Longer names are not repeated in the metadata, whose size HTTP/2 limits.
const NAME_BYTES_MAX: usize = 255;

/// The reason for an error whose gRPC code also has other meanings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The request concerns the cluster, and the daemon is not a manager.
    NotManager,
    /// The container exists, but the file in it does not.
    NoFile,
    /// The node exists, but the volume on it does not.
    NoVolume,
    /// A container that may run mounts the volume that a restore would replace.
    VolumeInUse,
}

impl Reason {
    /// The reason for a status. `None` if it has none, or an unknown one.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        let name = status.metadata().get(REASON_KEY)?;
        [Self::NotManager, Self::NoFile, Self::NoVolume, Self::VolumeInUse]
            .into_iter()
            .find(|reason| name == reason.name())
    }

    /// Adds this reason to the metadata of a status.
    #[must_use]
    pub fn attach(self, mut status: Status) -> Status {
        status.metadata_mut().insert(REASON_KEY, MetadataValue::from_static(self.name()));
        status
    }

    /// The value in the metadata. Released clients compare it, so it must not change.
    fn name(self) -> &'static str {
        match self {
            Self::NotManager => "not-manager",
            Self::NoFile => "no-file",
            Self::NoVolume => "no-volume",
            Self::VolumeInUse => "volume-in-use",
        }
    }
}

/// Adds the object that a request has not found to the metadata of its status.
#[must_use]
pub fn with_missing(mut status: Status, missing: &Missing) -> Status {
    if missing.name.len() <= NAME_BYTES_MAX {
        let metadata = status.metadata_mut();
        for kind in &missing.kinds {
            metadata.append(MISSING_KINDS_KEY, MetadataValue::from_static(kind.as_str()));
        }
        metadata.insert_bin(MISSING_NAME_KEY, MetadataValue::from_bytes(missing.name.as_bytes()));
    }
    status
}

/// The object that a request has not found, without kinds that only a later release knows.
#[must_use]
pub fn missing(status: &Status) -> Option<Missing> {
    let metadata = status.metadata();
    let name = metadata.get_bin(MISSING_NAME_KEY)?;
    let words = metadata.get_all(MISSING_KINDS_KEY).into_iter();
    Some(Missing {
        kinds: words.filter_map(|word| NameKind::named(word.to_str().ok()?)).collect(),
        name: String::from_utf8(name.to_bytes().ok()?.to_vec()).ok()?,
    })
}
