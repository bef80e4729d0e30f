//! Subjects of certificates, and the identities that verified certificates prove. The X.509
//! attribute organization (O) holds the cluster ID, organizational unit (OU) the role, and common
//! name (CN) the ID of a node or of a user's client.

use types::access::ClientRole;
use types::{ClientId, ClusterId, NodeId, NodeRole, Timestamp};

/// Common name of all root CAs. As in Docker's swarm mode, managers also have it as a DNS name.
pub const CA_NAME: &str = "swarm-ca";

const MANAGER_OU: &str = "swarm-manager";
const WORKER_OU: &str = "swarm-worker";
const READER_OU: &str = "swarm-reader";
const OPERATOR_OU: &str = "swarm-operator";
const DEPLOYER_OU: &str = "swarm-deployer";

/// The OU of a node role. It is also a DNS name in the certificate, which TLS peers verify.
#[must_use]
pub fn organizational_unit(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Manager => MANAGER_OU,
        NodeRole::Worker => WORKER_OU,
    }
}

/// The node role for an OU, if it is valid.
pub(crate) fn node_role_of(organizational_unit: &str) -> Option<NodeRole> {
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
        ClientRole::Deployer => DEPLOYER_OU,
    }
}

/// The client role for an OU, if it is valid.
pub(crate) fn client_role_of(organizational_unit: &str) -> Option<ClientRole> {
    match organizational_unit {
        READER_OU => Some(ClientRole::Reader),
        OPERATOR_OU => Some(ClientRole::Operator),
        DEPLOYER_OU => Some(ClientRole::Deployer),
        _ => None,
    }
}

/// Subject of a node certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    pub cluster_id: ClusterId,
    pub role: NodeRole,
    pub node_id: NodeId,
}

/// Identity of a node, from its verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    pub node_id: NodeId,
    pub role: NodeRole,
    pub cluster_id: ClusterId,
    pub cert_not_before: Timestamp,
    pub cert_not_after: Timestamp,
}

/// Subject of a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientSubject {
    pub cluster_id: ClusterId,
    pub role: ClientRole,
    pub client_id: ClientId,
}

/// Identity of a remote client, from its verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    pub client_id: ClientId,
    pub role: ClientRole,
    pub cluster_id: ClusterId,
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
