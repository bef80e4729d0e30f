//! The messages of BuildKit's protocol, with only the fields that are used. The tags are those of
//! its `control.proto` (the service `Control`, which runs builds), `gateway.proto` (`LLBBridge`,
//! which describes them) and `ops.proto`, and of fsutil's `wire.proto`. Many names differ.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

pub(crate) type Attributes = BTreeMap<String, String>;

/// Any message whose first field is a string, such as an ID, a host, a digest or a URL.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Name {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}

/// A message with only bytes: a secret, or a part of a stream.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)] // It can be a secret.
pub(crate) struct Data {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)] // It contains a secret.
pub(crate) struct CredentialsResponse {
    #[prost(string, tag = "1")]
    pub(crate) username: String,
    /// A password, or without a user name an identity token.
    #[prost(string, tag = "2")]
    pub(crate) secret: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListWorkersResponse {
    #[prost(message, repeated, tag = "1")]
    pub(crate) workers: Vec<Worker>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Worker {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(crate) labels: Attributes,
    #[prost(message, repeated, tag = "3")]
    pub(crate) platforms: Vec<Platform>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Platform {
    #[prost(string, tag = "1")]
    pub(crate) architecture: String,
    #[prost(string, tag = "2")]
    pub(crate) os: String,
}

/// The request of `Control/Solve`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SolveRequest {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// Clients before BuildKit 0.13 have a single exporter.
    #[prost(string, tag = "3")]
    pub(crate) exporter: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(crate) exporter_attributes: Attributes,
    #[prost(string, tag = "5")]
    pub(crate) session: String,
    /// The parser of the build definition. Empty if `LLBBridge/Solve` selects it later.
    #[prost(string, tag = "6")]
    pub(crate) frontend: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(crate) options: Attributes,
    #[prost(message, optional, tag = "8")]
    pub(crate) cache: Option<CacheOptions>,
    /// The permissions from `--allow`, such as `network.host`.
    #[prost(string, repeated, tag = "9")]
    pub(crate) entitlements: Vec<String>,
    /// Rules that replace sources. They are refused, so this message is not decoded.
    #[prost(bytes = "bytes", tag = "12")]
    pub(crate) source_policy: Bytes,
    #[prost(message, repeated, tag = "13")]
    pub(crate) exporters: Vec<Backend>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CacheOptions {
    #[prost(message, repeated, tag = "4")]
    pub(crate) exports: Vec<Backend>,
}

/// An exporter (`--output`) or a cache location: its type, such as `registry`, and its options.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Backend {
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(crate) attributes: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SolveResponse {
    #[prost(btree_map = "string, string", tag = "1")]
    pub(crate) exported: Attributes,
}

/// The response to `LLBBridge/Ping`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PongResponse {
    #[prost(message, repeated, tag = "1")]
    pub(crate) capabilities: Vec<Capability>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Capability {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(bool, tag = "2")]
    pub(crate) is_enabled: bool,
}

/// The request of `LLBBridge/Solve`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FrontendRequest {
    #[prost(string, tag = "2")]
    pub(crate) frontend: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(crate) options: Attributes,
    /// The graphs of other builds that this one uses as contexts, by name.
    #[prost(btree_map = "string, message", tag = "13")]
    pub(crate) inputs: BTreeMap<String, Definition>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FrontendResponse {
    #[prost(message, optional, tag = "3")]
    pub(crate) result: Option<FrontendResult>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FrontendResult {
    #[prost(message, optional, tag = "3")]
    pub(crate) reference: Option<ResultReference>,
    #[prost(btree_map = "string, string", tag = "10")]
    pub(crate) metadata: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResultReference {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) definition: Option<Definition>,
}

/// A graph of steps.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Definition {
    /// Encoded [`Operation`]s. The last one only names the result.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub(crate) operations: Vec<Vec<u8>>,
    /// By the digest of the operation.
    #[prost(btree_map = "string, message", tag = "2")]
    pub(crate) metadata: BTreeMap<String, OperationMetadata>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Operation {
    /// Digests of other operations.
    #[prost(message, repeated, tag = "1")]
    pub(crate) inputs: Vec<Name>,
    /// Only in an operation that fetches files: their URL.
    #[prost(message, optional, tag = "3")]
    pub(crate) source: Option<Name>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct OperationMetadata {
    #[prost(btree_map = "string, string", tag = "2")]
    pub(crate) description: Attributes,
}

/// The request of `LLBBridge/Return`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReturnRequest {
    #[prost(message, optional, tag = "2")]
    pub(crate) error: Option<RpcStatus>,
}

/// `google.rpc.Status`
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RpcStatus {
    #[prost(int32, tag = "1")]
    pub(crate) code: i32,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
    #[prost(message, repeated, tag = "3")]
    pub(crate) details: Vec<Any>,
}

/// `google.protobuf.Any`, where `kind` is the type URL.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Any {
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StatusResponse {
    #[prost(message, repeated, tag = "1")]
    pub(crate) vertexes: Vec<Vertex>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) logs: Vec<Log>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) warnings: Vec<Warning>,
}

/// A step, which is sent again with each change.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Vertex {
    #[prost(string, tag = "1")]
    pub(crate) digest: String,
    #[prost(string, tag = "3")]
    pub(crate) name: String,
    #[prost(bool, tag = "4")]
    pub(crate) is_cached: bool,
    #[prost(message, optional, tag = "5")]
    pub(crate) started: Option<Time>,
    #[prost(message, optional, tag = "6")]
    pub(crate) completed: Option<Time>,
    #[prost(string, tag = "7")]
    pub(crate) error: String,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Time {
    #[prost(uint64, tag = "1")]
    pub(crate) seconds: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) nanos: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Log {
    #[prost(string, tag = "1")]
    pub(crate) vertex: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) time: Option<Time>,
    /// 1 for standard output, 2 for standard error.
    #[prost(int64, tag = "3")]
    pub(crate) stream: i64,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) data: Vec<u8>,
}

/// A lint warning about a step, with its severity `level` and its `short` text.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Warning {
    #[prost(string, tag = "1")]
    pub(crate) vertex: String,
    #[prost(int64, tag = "2")]
    pub(crate) level: i64,
    #[prost(string, tag = "3")]
    pub(crate) short: String,
    #[prost(string, tag = "5")]
    pub(crate) url: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DiskUsageResponse {
    #[prost(message, repeated, tag = "1")]
    pub(crate) records: Vec<UsageRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UsageRecord {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(uint64, tag = "4")]
    pub(crate) size_bytes: u64,
    #[prost(string, tag = "9")]
    pub(crate) description: String,
}

/// The request of `Control/Prune`. Cache entries that were used within `keep_ns` stay, and so do
/// `reserved_bytes` of the cache. In all numbers, zero means not set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PruneRequest {
    #[prost(string, repeated, tag = "1")]
    pub(crate) filters: Vec<String>,
    #[prost(uint64, tag = "3")]
    pub(crate) keep_ns: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) reserved_bytes: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) used_bytes_max: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) free_bytes_min: u64,
}

/// A message of `DiffCopy`, the call that transfers a directory. The sender lists its files, and
/// the receiver asks for each with `REQUEST`, and ends with `FINISH`. `ERROR` has a text in `data`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Packet {
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(message, optional, tag = "2")]
    pub(crate) stat: Option<Stat>,
    /// Position of the file in the list.
    #[prost(uint32, tag = "3")]
    pub(crate) id: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

impl Packet {
    /// Describes one file of the list. A packet without `stat` ends the list.
    pub(crate) const STAT: i32 = 0;
    pub(crate) const REQUEST: i32 = 1;
    /// Carries a part of a file. A packet without `data` ends the file.
    pub(crate) const DATA: i32 = 2;
    pub(crate) const FINISH: i32 = 3;
    pub(crate) const ERROR: i32 = 4;

    pub(crate) fn new(kind: i32, id: u32) -> Self {
        Self { kind, id, ..Self::default() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Stat {
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// Go's `FileMode`, whose bits are the constants below.
    #[prost(uint32, tag = "2")]
    pub(crate) mode: u32,
    #[prost(uint64, tag = "5")]
    pub(crate) size_bytes: u64,
    #[prost(int64, tag = "6")]
    pub(crate) modified_ns: i64,
    /// The target of a symbolic or hard link.
    #[prost(string, tag = "7")]
    pub(crate) link: String,
}

impl Stat {
    pub(crate) const REGULAR: u32 = 0;
    pub(crate) const DIRECTORY: u32 = 1 << 31;
    pub(crate) const SYMLINK: u32 = 1 << 27;
    /// Go's `fs.ModeType`: the mask of all bits for file types.
    pub(crate) const TYPE: u32 = 0x8f28_0000;
    /// Set-user-ID, set-group-ID and the sticky bit, each as (Go's bit, Linux's bit).
    pub(crate) const SPECIAL: [(u32, u32); 3] =
        [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
}
