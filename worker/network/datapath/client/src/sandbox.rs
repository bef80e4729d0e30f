//! DNS configuration of a sandbox, which is the network namespace of a container.

use std::net::SocketAddr;
use std::str::FromStr;

use types::NetworkId;

/// Maximum number of upstream DNS servers tried for a name, as in Docker.
pub const SERVERS_MAX: usize = 3;

/// Longest sandbox ID in bytes.
const ID_BYTES_MAX: usize = 128;

/// ID of a sandbox: a task ID, or a name such as `ingress`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
pub struct SandboxId(String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("sandbox id {0:?} is not 1-{ID_BYTES_MAX} bytes of text")]
pub struct ParseSandboxIdError(String);

impl SandboxId {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for SandboxId {
    type Err = ParseSandboxIdError;

    fn from_str(text: &str) -> Result<Self, ParseSandboxIdError> {
        if (1..=ID_BYTES_MAX).contains(&text.len()) {
            Ok(Self(text.to_owned()))
        } else {
            Err(ParseSandboxIdError(text.to_owned()))
        }
    }
}

/// The part of DNS that a sandbox can see: the names of its networks, and its upstream servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SandboxView {
    /// Its networks. If several networks know a name, the first one answers.
    pub networks: Vec<NetworkId>,
    /// Upstream servers for other names.
    pub forwarding: Forwarding,
    /// UDP and TCP port of the DNS server. With 0 the kernel chooses, which leaves port 53 to a
    /// program in the container. The caller must then redirect queries to the [`BoundPorts`].
    pub dns_port: u16,
}

/// Upstream servers for names that the sandbox's networks do not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// The servers; at most [`SERVERS_MAX`] are used. Without any, such names fail immediately.
    pub servers: Vec<SocketAddr>,
    /// Namespace from which queries are sent.
    pub origin: QueryNamespace,
    /// Whether unknown names with a single label fail instead of being forwarded. It is set if
    /// `ndots` in `resolv.conf` is above 0, so that the client continues with its search list.
    pub keeps_single_labels: bool,
}

/// Network namespace from which queries are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueryNamespace {
    /// The node's, for sandboxes with external access.
    #[default]
    Node,
    /// The sandbox's own, if it only has internal networks or has its own servers. A server on one
    /// of its networks can answer, and queries do not leak to other networks (CVE-2024-29018).
    Sandbox,
}

/// Bound DNS ports of a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundPorts {
    pub udp: u16,
    pub tcp: u16,
}
