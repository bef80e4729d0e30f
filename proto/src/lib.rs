//! Wire formats: generated messages and services, their conversions, metadata keys and limits.
//!
//! Components use the types of the `types` crate and convert at their boundaries. Encoding cannot
//! fail; decoding errors name the invalid field.

pub mod convert;
mod fingerprint;
pub mod reason;
pub mod rpc;

use prost::bytes::Bytes;

pub use convert::ConvertError;
pub use fingerprint::fingerprint;
pub use reason::Reason;

/// Metadata key with the leader's address, in responses of managers that are not the leader.
pub const LEADER_KEY: &str = "swarm-leader";

/// Metadata key of requests that a manager answers from its own copy of the state, without asking a
/// quorum.
pub const STALE_KEY: &str = "swarm-stale";

/// Metadata key of responses that no quorum has confirmed, with the age of their data: the
/// milliseconds for which the manager has had no leader.
pub const AGE_KEY: &str = "swarm-age";

/// Metadata key of requests, with the [feature level](types::feature_level) of their sender.
pub const LEVEL_KEY: &str = "swarm-level";

/// Metadata key of the response to a request that has raised the feature level of the swarm.
pub const RAISED_KEY: &str = "swarm-level-raised";

/// Metadata key of a request, with the [kinds of risks](types::risk::RiskKinds) that its write may add.
pub const ACCEPT_KEY: &str = "swarm-accept";

/// Metadata key of a refusal, with the kinds that [`ACCEPT_KEY`] lacks.
pub const RISKS_KEY: &str = "swarm-risks";

/// Whether the RPC with this path writes to the store of the cluster.
#[must_use]
pub fn changes_cluster(path: &str) -> bool {
    const READS: [&str; 6] = ["Get", "List", "Watch", "Plan", "Verify", "ServiceLogs"];
    let method = path.strip_prefix("/swarm.control.v1.Control/");
    method.is_some_and(|name| !READS.iter().any(|read| name.starts_with(read)))
}

/// Metadata key that selects the container of a request (see `containers.proto`).
pub const CONTAINER_KEY: &str = "swarm-container";

/// Metadata key with an ID that the client has chosen for an `exec`, which its events then carry.
pub const EXEC_KEY: &str = "swarm-exec";

/// Metadata key of responses with the PID that an executed program has on its node.
pub const PID_KEY: &str = "swarm-pid";

/// Metadata key that selects the node of a request about several containers, or about its images,
/// volumes or networks.
pub const NODE_KEY: &str = "swarm-node";

/// Metadata key that selects the shell for debugging a failed build (see `builds.proto`).
pub const SHELL_KEY: &str = "swarm-shell";

/// Metadata key of errors from starting a container, with the exit code that the client should use:
/// 126 or 127 if the program cannot be executed.
pub const EXIT_CODE_KEY: &str = "swarm-exit-code";

/// Metadata key with the ID of the leader's permission, which a request from another node needs to
/// reach a container.
pub const PERMISSION_KEY: &str = "swarm-permission";

/// Maximum time between two attempts of an agent to open a session with a manager. A new leader
/// waits at least this long before it replaces the tasks of a node that did not connect.
pub const SESSION_RETRY_MAX: std::time::Duration = std::time::Duration::from_secs(10);

/// Maximum number of input bytes that a client may have in flight to a program in a container.
pub const EXEC_INPUT_BYTES_MAX: usize = 1 << 20;

/// The valid times after which an upgrade that is not confirmed is undone, in seconds.
pub const CONFIRM_SECONDS: std::ops::RangeInclusive<u32> = 20..=3600;

/// The free space that an installation needs, for the new and the previous version and the upload.
pub const UPGRADE_FREE_BYTES_MIN: u64 = 512 << 20;

impl maintenance::GetStatusResponse {
    /// Whether an upgrade of the node has begun and not ended.
    #[must_use]
    pub fn is_upgrading(&self) -> bool {
        use maintenance::Phase::{Installing, Returning, Waiting};
        matches!(self.phase(), Installing | Waiting | Returning)
    }
}

/// The amount by which a line counts against the limit for unacknowledged logs, at both ends of a
/// stream: the bytes of its text and of its labels (`details`), plus a fixed overhead.
#[must_use]
pub fn log_line_cost(text: &[u8], details: &types::Labels) -> usize {
    const OVERHEAD_BYTES: usize = 64;
    let details_bytes: usize = details.iter().map(|(name, value)| name.len() + value.len()).sum();
    OVERHEAD_BYTES + text.len() + details_bytes
}

/// Whether bytes are a valid message of a certain type.
type Validator = fn(Bytes) -> bool;

/// The path of each RPC, with [`is_valid`] for the type of its request.
const REQUEST_VALIDATORS: &[(&str, Validator)] = include!("generated/decoders.rs");

fn is_valid<M: prost::Message + Default>(bytes: Bytes) -> bool {
    rpc::decode::<M>(bytes).is_ok()
}

/// The paths of all RPCs, so that tests can check that each has an authorization rule.
pub fn rpc_paths() -> impl ExactSizeIterator<Item = &'static str> + Clone {
    REQUEST_VALIDATORS.iter().map(|(path, _)| *path)
}

/// Whether `bytes` are a valid request, for fuzzing. `None` if there is no such RPC.
#[must_use]
pub fn is_valid_request(path: &str, bytes: &[u8]) -> Option<bool> {
    let (_, validator) = REQUEST_VALIDATORS.iter().find(|(known, _)| *known == path)?;
    Some(validator(Bytes::copy_from_slice(bytes)))
}

/// A constant for each RPC, in a module for each service.
pub mod rpcs {
    include!("generated/rpcs.rs");
}

mod packages {
    #![allow(
        missing_docs,
        unreachable_pub,
        clippy::all,
        clippy::too_many_lines,
        clippy::disallowed_methods,
        clippy::unwrap_used,
        clippy::allow_attributes_without_reason,
        reason = "generated"
    )]
    include!("generated/packages.rs");
}

/// Scheduled backups.
pub use packages::swarm::backups::v1 as backups;
/// Image builds of a single node.
pub use packages::swarm::builds::v1 as builds;
/// Certificates of nodes.
pub use packages::swarm::ca::v1 as ca;
/// Requests to containers, wherever they run.
pub use packages::swarm::containers::v1 as containers;
/// Control API for users.
pub use packages::swarm::control::v1 as control;
/// Local requests to the daemon.
pub use packages::swarm::daemon::v1 as daemon;
/// The question of a node before it leaves.
pub use packages::swarm::departures::v1 as departures;
/// Sessions between agents and the leader.
pub use packages::swarm::dispatcher::v1 as dispatcher;
/// Events of the cluster and its nodes.
pub use packages::swarm::events::v1 as events;
/// Transfers of images between nodes.
pub use packages::swarm::images::v1 as images;
/// Containers and networks that belong to a single node.
pub use packages::swarm::local::v1 as local;
/// Logs of containers.
pub use packages::swarm::logs::v1 as logs;
/// Upgrades and reboots of machines.
pub use packages::swarm::maintenance::v1 as maintenance;
/// Requests of managers to nodes without a session.
pub use packages::swarm::node::v1 as node;
/// Objects of the cluster.
pub use packages::swarm::objects::v1 as objects;
/// Messages between the members of the Raft group.
pub use packages::swarm::raft::v1 as raft;
/// Transactions and snapshots of the store.
pub use packages::swarm::store::v1 as store;
/// Transfers of volumes between nodes.
pub use packages::swarm::volumes::v1 as volumes;
