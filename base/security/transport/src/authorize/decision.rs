//! The authorization decision as a pure function, without clock, network or store.

use std::collections::HashMap;

use http::HeaderValue;
use identity::{ClientIdentity, NodeIdentity, PeerCertificate};
use types::{ClientId, ClusterId, NodeId, NodeRole, Timestamp};

use super::{Caller, CallerIdentity, Origin, forward};
use crate::tls::CertificateStatus;

/// The reason why a request is denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// No rule allows this caller.
    #[error("{caller} may not call {operation}")]
    NotAllowed { operation: String, caller: Caller },
    #[error(
        "user {uid} (process {pid}) may not use the local socket: only root, the daemon's own \
         user and its group may"
    )]
    LocalUser { uid: u32, pid: u32 },
    #[error("node {node_id} belongs to another cluster")]
    NodeOfOtherCluster { node_id: NodeId },
    #[error("node {node_id} has been removed from the cluster")]
    NodeRemoved { node_id: NodeId },
    /// The certificate expired after the connection was established.
    #[error("the certificate of node {node_id} has expired")]
    NodeExpired { node_id: NodeId },
    #[error("client {client_id} belongs to another cluster")]
    ClientOfOtherCluster { client_id: ClientId },
    /// The client was revoked or never existed.
    #[error("client {client_id} is not registered with this cluster")]
    ClientRemoved { client_id: ClientId },
    /// The client certificate expired after the connection was established.
    #[error("the certificate of client {client_id} has expired")]
    ClientExpired { client_id: ClientId },
    /// A caller other than a manager tried to forward a request.
    #[error("{caller} may not forward requests")]
    ForwardingNotAllowed { caller: Caller },
    /// A manager forwarded a request with an invalid identity.
    #[error("the forwarded identity is malformed")]
    ForwardedMalformed,
    /// The caller exceeded its request rate limit.
    #[error("too many requests: try again in a few seconds")]
    TooMany,
    /// The server uses a transport that does not authenticate callers.
    #[error("the caller did not present a certificate")]
    UnknownTransport,
}

/// All inputs of a decision except the caller.
pub(super) struct AccessRequest<'a> {
    /// The name of the operation, such as the path of an RPC.
    pub(super) operation: &'a str,
    /// The callers that each operation allows. An operation without a rule is denied.
    pub(super) rules: &'a HashMap<&'static str, &'static [Caller]>,
    /// `None` while this node is in no cluster, which denies all callers with a certificate.
    pub(super) own_cluster: Option<ClusterId>,
    pub(super) now: Timestamp,
    /// Looks up whether the holder of a certificate was removed or demoted.
    pub(super) certificate_status:
        &'a (dyn Fn(&PeerCertificate) -> CertificateStatus + Send + Sync),
}

impl AccessRequest<'_> {
    /// Returns the origin of the request if the caller is authorized. `direct` is the other end of
    /// the connection. `forwarded` is the header in which a manager names the original caller.
    pub(super) fn decide(
        &self,
        direct: Origin,
        forwarded: Option<&HeaderValue>,
    ) -> Result<Origin, Denial> {
        let sender = self.check_caller(direct)?;
        let origin = match forwarded {
            // `restore` fails unless the sender is a manager.
            Some(header) => self.check_caller(forward::restore(&sender, header)?)?,
            None => sender,
        };
        let caller = origin.peer.caller();
        let allowed = self.rules.get(self.operation).copied().unwrap_or_default();
        if allowed.contains(&Caller::Anyone) || allowed.contains(&caller) {
            Ok(origin)
        } else {
            Err(Denial::NotAllowed { operation: self.operation.to_owned(), caller })
        }
    }

    /// Validates the caller, and returns it with its effective role. An invalid certificate is
    /// rejected even for operations that require none, instead of counting as anonymous.
    fn check_caller(&self, origin: Origin) -> Result<Origin, Denial> {
        let peer = match origin.peer {
            CallerIdentity::Anonymous => CallerIdentity::Anonymous,
            CallerIdentity::Node(node) => CallerIdentity::Node(self.check_node(node)?),
            CallerIdentity::Client(client) => CallerIdentity::Client(self.check_client(client)?),
            // The listener of the local socket has set `is_allowed` from the user and the groups.
            CallerIdentity::Local(local) if local.is_allowed => CallerIdentity::Local(local),
            CallerIdentity::Local(local) => {
                return Err(Denial::LocalUser { uid: local.uid, pid: local.pid });
            }
        };
        Ok(Origin { peer, ..origin })
    }

    /// Validates a node. A demoted manager is returned as a worker.
    fn check_node(&self, node: NodeIdentity) -> Result<NodeIdentity, Denial> {
        let node_id = node.node_id;
        if self.own_cluster != Some(node.cluster_id) {
            return Err(Denial::NodeOfOtherCluster { node_id });
        }
        let role = match (self.certificate_status)(&PeerCertificate::Node(node)) {
            CertificateStatus::Good => node.role,
            CertificateStatus::Removed => return Err(Denial::NodeRemoved { node_id }),
            CertificateStatus::Demoted => NodeRole::Worker,
        };
        if self.now >= node.cert_not_after {
            return Err(Denial::NodeExpired { node_id });
        }
        Ok(NodeIdentity { role, ..node })
    }

    fn check_client(&self, client: ClientIdentity) -> Result<ClientIdentity, Denial> {
        let client_id = client.client_id;
        if self.own_cluster != Some(client.cluster_id) {
            return Err(Denial::ClientOfOtherCluster { client_id });
        }
        match (self.certificate_status)(&PeerCertificate::Client(client)) {
            CertificateStatus::Good => {}
            // A client has no lower role to fall back to, so a demotion counts as a removal.
            CertificateStatus::Removed | CertificateStatus::Demoted => {
                return Err(Denial::ClientRemoved { client_id });
            }
        }
        if self.now >= client.cert_not_after {
            return Err(Denial::ClientExpired { client_id });
        }
        Ok(client)
    }
}

#[cfg(test)]
mod tests;
