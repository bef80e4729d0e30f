//! The files beside a Compose file, on their way from the user's machine into a volume.
//!
//! A [`Listing`] describes files by their digests. The spec of a service names the listing of its
//! mounted paths in a label, as it names its image. For example, after an edit of `nginx.conf`:
//!
//! ```text
//! client    lists the mounted paths, and sends an Offer to the node of the volume
//! node      answers with a Comparison: the changes, the conflicts, the contents that it lacks
//! client    sends the offer again, followed by these contents
//! node      stages them: they are stored, but no container sees them
//! client    deploys specs with the new Version in their labels
//! node      applies that listing to the volume when it prepares the new task
//! ```
//!
//! A rollback starts a task with the earlier label, and so returns the earlier files. All functions
//! block. `docs/design/project-files.md` has the rules and their reasons.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only nodes have a store"))]

mod listing;
mod offer;
mod owners;
mod path;
mod source;
#[cfg(target_os = "linux")]
mod store;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;

pub use listing::{Listing, Version};
pub use offer::{Change, Comparison, IfChanged, Offer};
pub use owners::Owner;
pub use path::FilePath;
pub use source::{FileId, Source, fingerprint};
#[cfg(target_os = "linux")]
pub use store::{Delivery, FileStore, Mounter};

/// Error of listing, sending or applying files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Files or documents that break a rule or a limit.
    #[error("{0}")]
    Invalid(String),
    #[error("failed to transfer the files")]
    Transfer(#[source] std::io::Error),
    /// A task names a listing that the node lacks, and the volume has no files in its place.
    #[error("this node has not received the files of the project: run `swarmctl deploy`")]
    NotReceived,
    #[error(transparent)]
    File(#[from] files::FileError),
}
