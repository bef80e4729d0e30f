//! The protocol between the daemon and the proxy process: one response for each request.
//!
//! During an upgrade, daemon and process are of different releases, so fields can only be added.

use std::io::{self, ErrorKind};
use std::os::fd::{BorrowedFd, OwnedFd};

use fd_socket::{Channel, MESSAGE_BYTES_MAX};
use prost::Message;

use crate::{Keys, LogEntry, LogPage, LogPosition, Status, Table};

pub const WARNINGS_MAX: usize = 10;

/// Maximum number of characters of a warning in a response.
pub const WARNING_CHARS_MAX: usize = 400;

/// Limit for messages with keys or a table.
pub const LARGE_BYTES_MAX: usize = 256 << 20;

/// Size of a [`Part`], well below the limit for one frame of the channel.
const PART_BYTES: usize = MESSAGE_BYTES_MAX / 4;

/// Changes and queries that the daemon sends. An absent field keeps its value in the process, so an
/// empty request only checks that the process responds.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(message, optional, tag = "1")]
    pub table: Option<Table>,
    /// The TLS certificates. A host with an empty PEM keeps the one that the process already has.
    #[prost(message, optional, tag = "2")]
    pub keys: Option<Keys>,
    #[prost(message, optional, tag = "3")]
    pub lost: Option<LostNodes>,
    /// Replaces the listeners. Without any, the process ends when the daemon disconnects.
    #[prost(message, optional, tag = "4")]
    pub listeners: Option<Listeners>,
    /// Closes the listeners. The process ends after its last connection.
    #[prost(bool, tag = "5")]
    pub retires: bool,
    #[prost(bool, tag = "6")]
    pub wants_status: bool,
    /// Requests the keys and the listening sockets, which a restarted daemon no longer has.
    #[prost(bool, tag = "7")]
    pub wants_handover: bool,
    /// Requests the entries of the access log after this position.
    #[prost(message, optional, tag = "8")]
    pub log_after: Option<LogPosition>,
}

/// The nodes that gossip reports as unreachable.
#[derive(Clone, PartialEq, Message)]
pub struct LostNodes {
    #[prost(string, repeated, tag = "1")]
    pub nodes: Vec<String>,
}

/// Whether each descriptor of a request is for TLS. The descriptors replace all listening sockets.
#[derive(Clone, PartialEq, Message)]
pub struct Listeners {
    #[prost(bool, repeated, tag = "1")]
    pub is_tls: Vec<bool>,
}

/// Confirms that a request was applied.
#[derive(Clone, PartialEq, Message)]
pub struct Response {
    /// Checksum of the program's file, which identifies its release.
    #[prost(string, tag = "1")]
    pub release: String,
    /// Errors since the previous response.
    #[prost(string, repeated, tag = "2")]
    pub warnings: Vec<String>,
    #[prost(message, optional, tag = "3")]
    pub status: Option<Status>,
    #[prost(message, optional, tag = "4")]
    pub keys: Option<Keys>,
    /// Why the process cannot start; empty if it can.
    #[prost(string, tag = "5")]
    pub failure: String,
    /// Absent if it was not requested.
    #[prost(message, optional, tag = "6")]
    pub log: Option<LogPage>,
    // previous release: unless this is true, its daemon sends no protected hosts after a rollback.
    #[prost(bool, tag = "7")]
    pub knows_guards: bool,
    /// The failed and slow requests since the previous response.
    #[prost(message, repeated, tag = "8")]
    pub notable: Vec<LogEntry>,
}

/// A piece of a message, which may be larger than a frame. `Debug` is omitted: it can contain keys.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
struct Part {
    #[prost(bytes = "vec", tag = "1")]
    bytes: Vec<u8>,
    #[prost(bool, tag = "2")]
    is_last: bool,
}

/// Sends a message of any size. Not cancel safe.
pub async fn send(
    channel: &mut Channel,
    message: &impl Message,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let encoded = message.encode_to_vec();
    let mut parts = encoded.chunks(PART_BYTES);
    loop {
        let bytes = parts.next().unwrap_or_default().to_vec(); // An empty message has one part.
        let part = Part { bytes, is_last: parts.len() == 0 };
        if part.is_last {
            return channel.send(&part, descriptors).await;
        }
        channel.send(&part, &[]).await?;
    }
}

/// Receives a message with its descriptors. Not cancel safe.
pub async fn receive<M: Message + Default>(
    channel: &mut Channel,
    bytes_max: usize,
) -> io::Result<(M, Vec<OwnedFd>)> {
    let mut encoded = Vec::new();
    loop {
        let frame = channel.receive().await?.ok_or(ErrorKind::UnexpectedEof)?;
        let part: Part = frame.decode()?;
        encoded.extend(part.bytes);
        if encoded.len() > bytes_max {
            return Err(io::Error::other("the message is too large"));
        }
        if part.is_last {
            return Ok((M::decode(&*encoded)?, frame.descriptors));
        }
    }
}
