//! Reasons for errors, which let clients decide without reading the message.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Metadata key with the [`Reason`] of an error.
const REASON_KEY: &str = "swarm-reason";

/// The reason for an error whose gRPC code also has other meanings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The request concerns the cluster, and the daemon is not a manager.
    NotManager,
    /// The container exists, but the file in it does not.
    NoFile,
    /// The node exists, but the volume on it does not.
    NoVolume,
}

impl Reason {
    /// The reason in the metadata of a status. `None` if it has none, or an unknown one.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        let name = status.metadata().get(REASON_KEY)?.to_str().ok()?;
        [Self::NotManager, Self::NoFile, Self::NoVolume]
            .into_iter()
            .find(|reason| reason.name() == name)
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
        }
    }
}
