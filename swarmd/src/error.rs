//! Errors of the daemon and their gRPC codes.

use std::time::Duration;

use tonic::{Code, Status};
use types::host_check::Firewall;

use crate::{address, state_dir};

/// Response of a locked manager, as in Docker.
pub(crate) const LOCKED: &str = "swarm is encrypted and needs to be unlocked before it can be used: \
     run `swarmctl swarm unlock`";

/// Why a node has no manager, given the error in its status, which is empty while it starts.
fn no_manager_reason(error: &str) -> &str {
    if error.is_empty() { "it is still starting: try again" } else { error }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Containers, networks or images are unusable.
    #[error(transparent)]
    Worker(#[from] worker::Error),
    /// A rotation of the data key could not encrypt the stored events with the new key.
    #[error(transparent)]
    Events(#[from] files::FileError),
    #[error(
        "this node is already part of a swarm: use `swarmctl leave` to leave it before joining \
         another one, or `swarmctl join --reconnect` if its managers have new addresses"
    )]
    AlreadyMember,
    #[error(
        "this machine is a copy of node {0}, with which it cannot share an identity: run \
         `swarmctl leave --force` here, and join the swarm again"
    )]
    Copied(types::NodeId),
    /// No container can start on the file system of the state directory.
    #[error("{0}")]
    FileSystem(String),
    #[error("swarm is not locked")]
    NotLocked,
    #[error("{LOCKED}")]
    Locked,
    #[error("{LOCKED}; use --force to leave without unlocking")]
    LeaveLocked,
    /// The unlock key is malformed or wrong.
    #[error("{0}")]
    InvalidKey(String),
    /// The cluster contains an invalid unlock key. The source, which follows the text, says why.
    #[error("the swarm's unlock key")]
    UnlockKey(#[from] transport::identity::UnlockKeyError),
    #[error("this node is not part of a swarm")]
    NotMember,
    /// A manager can only leave by force. The text explains the consequences.
    #[error("{0}")]
    LeaveNeedsForce(String),
    /// The managers object to the stop of the tasks, or cannot be asked.
    #[error("{0}")]
    LeaveRefused(String),
    /// Only a manager can replace lost managers.
    #[error(
        "this node is a worker and has no copy of the swarm's state: use --force-new-cluster on a \
         manager, or restore a backup"
    )]
    WorkerRecovery,
    /// `--force-new-cluster` was used on a node whose manager does not run.
    #[error("the manager on this node does not run: {}", no_manager_reason(.0))]
    NoManagerToRecover(String),
    /// The cluster needs no recovery. Contains the addresses of the other managers that respond.
    #[error("{}", quorum_exists(.0))]
    QuorumExists(Vec<String>),
    #[error("this node is not an active manager: run this command on a manager")]
    NoManagerToBackUp,
    /// A backup was refused, because no leader confirms that the state is current.
    #[error(
        "the swarm does not have a leader, so the state of this manager can be old: try again, or see \
         `swarmctl init --help` about --force-new-cluster if managers are permanently lost"
    )]
    UnconfirmedBackup,
    /// The backup cannot be restored.
    #[error("{0}")]
    Restore(String),
    /// The Raft log is damaged, and is kept because it may be the only copy of the state.
    #[error(
        "the Raft log is damaged ({damage}), and will be replaced as soon as the other managers have a \
         quorum ({reason})"
    )]
    DamagedLog {
        damage: String,
        /// Why it was not repaired.
        reason: String,
    },
    #[error("{field}: {problem}")]
    Field { field: &'static str, problem: String },
    /// Encrypted networks would not work on this machine.
    #[error("{problem}: {remedy}")]
    Tunnels { problem: String, remedy: String },
    /// A cluster setting is invalid.
    #[error(transparent)]
    Spec(#[from] manager::control_api::Invalid),
    #[error(transparent)]
    Address(#[from] address::Error),
    #[error(
        "failed to resolve {host}: use the IP address of the manager, or correct its DNS record"
    )]
    Lookup {
        host: String,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Token(#[from] transport::identity::TokenError),
    #[error(
        "the join token does not match the root CA of {addr}: the token is from another \
         swarm, the root CA was rotated, or the connection is intercepted"
    )]
    RootMismatch { addr: String },
    #[error("cannot reach a manager at {addr}{}", reach_hint(addr, source))]
    Unreachable {
        addr: String,
        #[source]
        source: transport::tls::Error,
    },
    #[error("no manager of this swarm responds at {0}: check its address and firewall")]
    NoManagerAt(String),
    #[error(
        "the manager at {addr} has not accepted this node within {} s; the node keeps trying. Check \
         that the swarm has a leader", after.as_secs()
    )]
    NoSession { addr: String, after: Duration },
    /// A manager rejected the request.
    #[error("{addr}: {}", .status.message())]
    Refused { addr: String, status: Status },
    #[error("no response from {addr} within {} s", after.as_secs())]
    Timeout { addr: String, after: Duration },
    /// The node has a certificate but is not ready: it has no session, or is not in the Raft group.
    #[error(
        "the node did not become ready within {} s; it keeps trying, see `swarmctl info`. The other \
         managers must reach a new one at its --advertise-addr", after.as_secs()
    )]
    StillJoining { after: Duration },
    /// The manager's root CA is not cross-signed by a trusted one.
    #[error("the root CA of {addr} is not trusted by this node")]
    Lineage {
        addr: String,
        #[source]
        source: transport::identity::Error,
    },
    #[error("cannot listen at {addr}{}", port_hint(source))]
    Listen {
        addr: String,
        #[source]
        source: std::io::Error,
    },
    /// A key or certificate is invalid.
    #[error(transparent)]
    Certificate(#[from] transport::identity::Error),
    /// The identity on disk is unusable.
    #[error(transparent)]
    Files(#[from] transport::identity::FilesError),
    /// The identity is unusable for TLS.
    #[error(transparent)]
    Tls(#[from] transport::tls::Error),
    #[error("Raft: {0}")]
    Raft(#[from] manager::raft::Error),
    /// The manager could not start.
    #[error(transparent)]
    Manager(#[from] manager::Error),
    /// The state directory is unusable.
    #[error(transparent)]
    StateDir(#[from] state_dir::Error),
    #[error("some containers of this swarm could not be removed: {0}")]
    ContainersRemain(worker::ExecutorError),
    /// The local socket is unusable.
    #[error("cannot serve {}", path.display())]
    Socket {
        path: std::path::PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the daemon is stopping")]
    Stopping,
}

/// Explains why `--force-new-cluster` is refused. `others` are the managers that respond.
fn quorum_exists(others: &[String]) -> String {
    if others.is_empty() {
        return "this manager is the only one and works: there is nothing to recover".to_owned();
    }
    format!(
        "the swarm has a quorum, or would be split: these managers respond: {}. Remove lost managers \
         with `swarmctl node demote` instead, or use --force",
        others.join(", ")
    )
}

/// Names the probable reason why a manager cannot be reached.
fn reach_hint(addr: &str, error: &transport::tls::Error) -> String {
    if transport::tls::is_outside_validity(error) {
        return ", because its certificate is not valid at the time of this machine: synchronize the \
                clocks, for example with `timedatectl set-ntp true`"
            .to_owned();
    }
    let outermost: &(dyn std::error::Error + 'static) = error;
    let mut causes = std::iter::successors(Some(outermost), |&cause| cause.source());
    let Some(firewall) = causes.find_map(probable_firewall) else {
        return ", check its address and firewall".to_owned();
    };
    let port = format!("{}/tcp", addr.rsplit(':').next().unwrap_or_default());
    format!(
        ", check its address and firewall (with {}, run `{}` there, where ADDRESS is that of this \
         machine), and the rules of its provider",
        firewall.name(),
        firewall.command(&[port], Some("ADDRESS"))
    )
}

/// Guesses the firewall of an unreachable manager from the connection error: ufw drops packets,
/// which causes a timeout, and firewalld rejects them as if the host were unreachable.
fn probable_firewall(cause: &(dyn std::error::Error + 'static)) -> Option<Firewall> {
    use std::io::ErrorKind::{HostUnreachable, PermissionDenied, TimedOut};
    if let Some(transport::tls::Error::Timeout { .. }) = cause.downcast_ref() {
        return Some(Firewall::Ufw);
    }
    match cause.downcast_ref::<std::io::Error>()?.kind() {
        TimedOut => Some(Firewall::Ufw),
        HostUnreachable | PermissionDenied => Some(Firewall::Firewalld),
        _ => None,
    }
}

/// Names the command that shows which program uses a port.
fn port_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => ", `ss -ltnp` shows the program that uses the port",
        _ => "",
    }
}

impl Error {
    fn code(&self) -> Code {
        match self {
            Self::AlreadyMember
            | Self::Copied(_)
            | Self::FileSystem(_)
            | Self::NotMember
            | Self::NotLocked
            | Self::LeaveLocked
            | Self::LeaveNeedsForce(_)
            | Self::LeaveRefused(_)
            | Self::WorkerRecovery
            | Self::NoManagerToRecover(_)
            | Self::QuorumExists(_)
            | Self::NoManagerToBackUp
            | Self::Lineage { .. }
            | Self::Tunnels { .. }
            | Self::Listen { .. } => Code::FailedPrecondition,
            Self::Field { .. }
            | Self::Address(_)
            | Self::Spec(_)
            | Self::Lookup { .. }
            | Self::Token(_)
            | Self::Restore(_)
            | Self::RootMismatch { .. } => Code::InvalidArgument,
            Self::Refused { status, .. } => status.code(),
            Self::Unreachable { .. }
            | Self::NoManagerAt(_)
            | Self::Stopping
            | Self::Locked
            | Self::DamagedLog { .. }
            | Self::UnconfirmedBackup => Code::Unavailable,
            Self::InvalidKey(_) => Code::Unauthenticated,
            Self::Timeout { .. } | Self::StillJoining { .. } | Self::NoSession { .. } => {
                Code::DeadlineExceeded
            }
            Self::Certificate(_)
            | Self::Files(_)
            | Self::Tls(_)
            | Self::UnlockKey(_)
            | Self::Raft(_)
            | Self::Manager(_)
            | Self::StateDir(_)
            | Self::Worker(_)
            | Self::ContainersRemain(_)
            | Self::Socket { .. }
            | Self::Events(_) => Code::Internal,
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self::new(error.code(), failure::chain(&error))
    }
}
