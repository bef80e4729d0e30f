//! Subjects of certificates: cluster (O), role (OU) and node or client (CN).

use types::access::ClientRole;
use types::{ClientId, ClusterId, NodeId, NodeRole, Timestamp};

/// Common name of all root CAs, and a DNS name that only manager certificates contain (SwarmKit
/// `ca.CARole`).
pub const CA_NAME: &str = "swarm-ca";

const MANAGER_OU: &str = "swarm-manager";
const WORKER_OU: &str = "swarm-worker";
const READER_OU: &str = "swarm-reader";
const OPERATOR_OU: &str = "swarm-operator";

/// The OU of a role. It is also a DNS name in the certificate, which clients verify.
#[must_use]
pub fn organizational_unit(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Manager => MANAGER_OU,
        NodeRole::Worker => WORKER_OU,
    }
}

/// The role for an OU, if it is valid.
pub(crate) fn role_of(organizational_unit: &str) -> Option<NodeRole> {
    match organizational_unit {
        MANAGER_OU => Some(NodeRole::Manager),
        WORKER_OU => Some(NodeRole::Worker),
        _ => None,
    }
}

/// The OU of a client role. It differs from those of nodes.
pub(crate) fn client_unit(role: ClientRole) -> &'static str {
    match role {
        ClientRole::Reader => READER_OU,
        ClientRole::Operator => OPERATOR_OU,
    }
}

/// The client role for an OU, if it is valid.
pub(crate) fn client_role_of(organizational_unit: &str) -> Option<ClientRole> {
    match organizational_unit {
        READER_OU => Some(ClientRole::Reader),
        OPERATOR_OU => Some(ClientRole::Operator),
        _ => None,
    }
}

/// Subject of a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientSubject {
    /// Cluster ID (O).
    pub cluster_id: ClusterId,
    /// Client role (OU).
    pub role: ClientRole,
    /// Client ID (CN).
    pub client_id: ClientId,
}

/// Identity of a remote client, from its verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    /// Client ID (CN).
    pub client_id: ClientId,
    /// Client role (OU).
    pub role: ClientRole,
    /// Cluster ID (O).
    pub cluster_id: ClusterId,
    /// End of the certificate's validity period.
    pub cert_not_after: Timestamp,
}

/// Identity of a connection's peer, from its verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerCertificate {
    Node(NodeIdentity),
    Client(ClientIdentity),
}

impl PeerCertificate {
    /// End of the certificate's validity period.
    pub fn not_after(&self) -> Timestamp {
        match self {
            Self::Node(node) => node.cert_not_after,
            Self::Client(client) => client.cert_not_after,
        }
    }
}

/// Subject of a node certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    /// Cluster ID (O).
    pub cluster_id: ClusterId,
    /// Node role (OU).
    pub role: NodeRole,
    /// Node ID (CN).
    pub node_id: NodeId,
}

/// Identity of a node, from its verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Node ID (CN).
    pub node_id: NodeId,
    /// Node role (OU).
    pub role: NodeRole,
    /// Cluster ID (O).
    pub cluster_id: ClusterId,
    /// Start of the certificate's validity period.
    pub cert_not_before: Timestamp,
    /// End of the certificate's validity period.
    pub cert_not_after: Timestamp,
}
