//! Type configuration of openraft.

use bytes::Bytes;
use openraft::alias;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// `D` is the data of a proposed entry, and `R` the result of applying it. Member IDs are
    /// random 64-bit numbers.
    pub(crate) TypeConfig:
        D = Command,
        R = Response,
        NodeId = u64,
        Node = openraft::BasicNode,
        AsyncRuntime = super::clock::Runtime,
);

pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, openraft::BasicNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

/// The data of an entry that the application has proposed. Clones share the bytes. openraft logs
/// these values, which can contain secrets, so only their length is formatted.
#[derive(
    Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug, derive_more::Display,
)]
#[debug("{} bytes", _0.len())]
#[display("{} bytes", _0.len())]
pub(crate) struct Command(pub(crate) Bytes);

/// Result of applying an entry; empty for the blank and membership entries of openraft. Like a
/// [`Command`], it is formatted as its length.
#[derive(Default, Serialize, Deserialize, derive_more::Debug, derive_more::Display)]
#[debug("{} bytes", _0.len())]
#[display("{} bytes", _0.len())]
pub(crate) struct Response(pub(crate) Vec<u8>);
