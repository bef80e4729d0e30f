//! The latest requests that the process has answered. It numbers them from 1.

use prost::Message;

/// The number of requests that a process keeps.
pub const LOGGED_REQUESTS_MAX: usize = 4096;

/// The place up to which a reader has read. The default is before the first request.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LogPosition {
    /// A random number that identifies the process, because its successor counts from 1 again.
    #[prost(uint64, tag = "1")]
    pub process: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// The requests after a position.
#[derive(Clone, PartialEq, Message)]
pub struct LogPage {
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<LogEntry>,
    /// The number of further requests that were overwritten before they were read.
    #[prost(uint64, tag = "2")]
    pub missed: u64,
    #[prost(message, required, tag = "3")]
    pub end: LogPosition,
}

/// The texts come from visitors, and are truncated.
#[derive(Clone, PartialEq, Message)]
pub struct LogEntry {
    /// The time since the response.
    #[prost(uint64, tag = "1")]
    pub age_us: u64,
    /// The time from the request to the headers of the response.
    #[prost(uint64, tag = "2")]
    pub duration_us: u64,
    #[prost(string, tag = "3")]
    pub client: String,
    #[prost(string, tag = "4")]
    pub method: String,
    /// As the visitor has written it, possibly with a port.
    #[prost(string, tag = "5")]
    pub host: String,
    #[prost(string, tag = "6")]
    pub path: String,
    #[prost(uint32, tag = "7")]
    pub status: u32,
    /// Empty if the process has answered by itself.
    #[prost(string, tag = "8")]
    pub service: String,
    /// The name of the last task that was tried. Only [notable](crate::notable) requests have it.
    #[prost(string, tag = "9")]
    pub task: String,
    #[prost(message, required, tag = "10")]
    pub position: LogPosition,
    /// The time of the response since the Unix epoch. Only set for an entry that leaves the ring of
    /// the process as a notable one, where an age would become wrong.
    #[prost(uint64, tag = "11")]
    pub time_us: u64,
}
