//! Errors of this crate, and their representation in messages between members.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proto::raft as pb;
use proto::raft::refusal::{FailedCall, Reason, Values, Voters};

/// An error from a `Dialer` or a `StateMachine`, which the user of this crate implements.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no leader, or the leader has no quorum. Nothing was written.
    #[error("the cluster does not have a leader")]
    NoLeader,
    /// The proposal timed out or the leader changed: it may or may not be committed.
    #[error("proposal timed out after {waited_ms} ms and may still be committed")]
    Indeterminate { waited_ms: u64 },
    /// The operation timed out. Nothing was written.
    #[error("{what} did not finish within {waited_ms} ms")]
    Timeout { what: &'static str, waited_ms: u64 },
    /// The proposal is larger than
    /// [`Options::proposal_bytes_max`](crate::Options::proposal_bytes_max).
    #[error("proposal of {size_bytes} bytes is larger than the limit of {max_bytes}")]
    TooLarge { size_bytes: usize, max_bytes: usize },
    /// This member, or the one in the request, was removed. Its ID cannot be used again.
    #[error("member {id:x} was removed from the group")]
    MemberRemoved { id: u64 },
    #[error("member {id:x} is the only voter and cannot be removed")]
    LastMember { id: u64 },
    /// Removing the member would leave fewer reachable voters than a quorum.
    #[error(
        "removing member {id:x} would lose the quorum: {reachable} voters would be reachable, {quorum} are required"
    )]
    QuorumLoss {
        id: u64,
        /// Reachable voters that would remain.
        reachable: usize,
        quorum: usize,
    },
    #[error("member {id:x} not found")]
    UnknownMember { id: u64 },
    /// The address of a new member does not respond.
    #[error("no response from {addr}: {reason}")]
    Unreachable { addr: String, reason: String },
    /// The address of a new member belongs to another one.
    #[error("{addr} belongs to member {actual:x}, not {expected:x}")]
    WrongMember {
        addr: String,
        expected: u64,
        /// The member at the address.
        actual: u64,
    },
    /// The member already has a log.
    #[error("the member already belongs to a group")]
    AlreadyInitialized,
    /// The member has no log, because it has never joined a group.
    #[error("the log in {dir} is empty: this member has not joined a group yet")]
    Empty { dir: PathBuf },
    /// Another process or member uses the directory.
    #[error("{dir} is in use by another process")]
    InUse { dir: PathBuf },
    /// Neither `Options::key` nor `Options::pending_key` decrypts the log.
    #[error("wrong data key for the log in {dir}")]
    WrongKey { dir: PathBuf },
    /// A record or file on disk is damaged. Restore the directory, or join again as a new member.
    #[error("record {record} in {dir} is damaged: {reason}")]
    Corrupt { dir: PathBuf, record: String, reason: String },
    /// The log or the snapshot (`record`) has the format of a newer daemon. It must be kept.
    #[error(
        "the {record} in {dir} has format {found}, but this version of swarmd supports up to {known}: \
         install a newer version"
    )]
    Newer {
        dir: PathBuf,
        record: &'static str,
        found: u32,
        /// The latest known format.
        known: u32,
    },
    #[error(transparent)]
    File(#[from] files::FileError),
    #[error("option {name}: {reason}")]
    Options { name: &'static str, reason: String },
    /// An error, usually of the disk, has stopped the member permanently.
    #[error("the member has failed: {reason}")]
    Failed { reason: String },
    /// The member was shut down.
    #[error("the member has stopped")]
    Stopped,
    /// The leader rejected the request for a reason that has no variant of its own.
    #[error("rejected by the leader: {reason}")]
    Refused { reason: String },
}

impl Error {
    pub(crate) fn corrupt_log(dir: &Path, reason: impl Into<String>) -> Self {
        Self::Corrupt { dir: dir.to_owned(), record: "log".to_owned(), reason: reason.into() }
    }

    /// Sets the duration in an error that reports one.
    pub(crate) fn with_waited(self, waited: Duration) -> Self {
        let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
        match self {
            Self::Indeterminate { .. } => Self::Indeterminate { waited_ms },
            Self::Timeout { what, .. } => Self::Timeout { what, waited_ms },
            other => other,
        }
    }

    /// Converts the error for another member. Refusals that name another leader are not errors of
    /// this type: the module `propose` creates them.
    pub(crate) fn to_refusal(&self) -> pb::Refusal {
        let reason = match self {
            Self::NoLeader => Reason::NoLeader,
            Self::Indeterminate { .. } => Reason::Indeterminate,
            Self::Timeout { .. } => Reason::Timeout,
            Self::TooLarge { .. } => Reason::TooLarge,
            Self::MemberRemoved { .. } => Reason::MemberRemoved,
            Self::LastMember { .. } => Reason::LastMember,
            Self::QuorumLoss { .. } => Reason::QuorumLoss,
            Self::UnknownMember { .. } => Reason::UnknownMember,
            Self::Unreachable { .. } => Reason::Unreachable,
            Self::WrongMember { .. } => Reason::WrongMember,
            Self::Failed { .. } | Self::Stopped => Reason::Stopped,
            Self::AlreadyInitialized
            | Self::Empty { .. }
            | Self::InUse { .. }
            | Self::WrongKey { .. }
            | Self::Corrupt { .. }
            | Self::Newer { .. }
            | Self::File(_)
            | Self::Options { .. }
            | Self::Refused { .. } => Reason::Unspecified,
        };
        let values = match self {
            &Self::QuorumLoss { reachable, quorum, .. } => {
                Some(Values::Voters(Voters { reachable: reachable as u64, quorum: quorum as u64 }))
            }
            Self::Unreachable { addr, reason } => {
                Some(Values::FailedCall(FailedCall { addr: addr.clone(), error: reason.clone() }))
            }
            _ => None,
        };
        pb::Refusal { reason: reason.into(), detail: self.to_string(), leader: None, values }
    }

    /// Converts the error of another member. `subject` is the ID that was to be added or removed,
    /// otherwise 0. The caller sets the time that it has waited itself, with [`Self::with_waited`].
    pub(crate) fn from_refusal(refusal: pb::Refusal, subject: u64) -> Self {
        match (refusal.reason(), refusal.values) {
            (Reason::NoLeader | Reason::NotLeader, _) => Self::NoLeader,
            (Reason::Indeterminate, _) => Self::Indeterminate { waited_ms: 0 },
            (Reason::Timeout, _) => Self::Timeout { what: "the leader", waited_ms: 0 },
            (Reason::MemberRemoved, _) => Self::MemberRemoved { id: subject },
            (Reason::LastMember, _) => Self::LastMember { id: subject },
            (Reason::UnknownMember, _) => Self::UnknownMember { id: subject },
            (Reason::QuorumLoss, Some(Values::Voters(voters))) => Self::QuorumLoss {
                id: subject,
                reachable: voters.reachable as usize,
                quorum: voters.quorum as usize,
            },
            (Reason::Unreachable, Some(Values::FailedCall(call))) => {
                Self::Unreachable { addr: call.addr, reason: call.error }
            }
            // These lack their values, or describe the other member, so only the text is kept.
            (
                Reason::QuorumLoss
                | Reason::Unreachable
                | Reason::Unspecified
                | Reason::TooLarge
                | Reason::WrongMember
                | Reason::Stopped,
                _,
            ) => Self::Refused { reason: refusal.detail },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_errors_keep_their_values() {
        let id = 7;
        for error in [
            Error::QuorumLoss { id, reachable: 1, quorum: 2 },
            Error::Unreachable { addr: "m3:2377".to_owned(), reason: "refused".to_owned() },
        ] {
            assert_eq!(Error::from_refusal(error.to_refusal(), id).to_string(), error.to_string());
        }
    }
}
