//! Decides which certificate a request receives. Only [`issue_restored`] also signs it.

use std::sync::Arc;
use std::time::Duration;

use identity::{NodeIdentity, Subject, effective_validity};
use store::State;
use types::node::{Availability, KeyDigest, NodeCertificate, NodeState};
use types::{Cluster, Node, NodeId, NodeRole, NodeSpec, Timestamp};

use crate::authority::{Authority, SigningRequest};

/// Certificates have a resolution of one second, so a later one must be at least this much later.
const AFTER_DEMOTION: Duration = Duration::from_secs(1);

/// A certificate to sign, and the node object that must be stored before it is delivered.
#[derive(Debug)]
pub(crate) struct PendingCertificate {
    pub(crate) subject: Subject,
    pub(crate) node: Node,
    pub(crate) issued_at: Timestamp,
}

/// A signed certificate, and the node object that must be stored before it is delivered.
#[derive(Debug)]
pub struct Issued {
    pub subject: Subject,
    pub node: Node,
    pub chain_pem: String,
    /// The root CAs that the node must trust.
    pub bundle_pem: String,
}

/// Reasons for not issuing a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The request has neither a token nor a certificate.
    #[error("a valid join token is necessary to join this cluster")]
    NoCredential,
    /// The join token is not accepted, for this reason.
    #[error("a valid join token is necessary to join this cluster: {0}")]
    Token(String),
    #[error("node {0} was removed from this cluster: join again with a token")]
    Removed(NodeId),
    /// The cluster neither contains the node nor a record of its removal.
    #[error(
        "this cluster does not know node {0} and has not removed it: if its managers were restored \
         from an older copy, or the node was off for months, run swarmctl leave and join again"
    )]
    Unknown(NodeId),
    #[error(
        "the last certificate of node {0} is for a different key: if its state directory was \
         replaced by an older copy, leave the swarm and join again"
    )]
    UnknownKey(NodeId),
    /// The node is a demoted manager that is still in the Raft group.
    #[error("node {0} is still in the Raft group: try again later")]
    StillMember(NodeId),
    /// Another machine still uses the node that the caller wants to replace.
    #[error(
        "node {0} is still in use: stop its previous machine, and try again when `swarmctl node ls` \
         shows the node as down"
    )]
    InUse(NodeId),
    /// The certificate signing request is invalid, for this reason.
    #[error("certificate request: {0}")]
    Request(String),
    /// The cluster's key or root certificate is invalid.
    #[error("failed to sign a certificate: {0}")]
    Authority(String),
    /// This manager has not received the cluster object yet.
    #[error("this manager has not caught up with the cluster yet")]
    NoCluster,
}

/// Decides on the certificate of a node that joins in `role` with this ID and public key.
pub(crate) fn join(
    cluster: &Cluster,
    id: NodeId,
    role: NodeRole,
    availability: Availability,
    key: KeyDigest,
    now: Timestamp,
) -> PendingCertificate {
    let node = Node {
        spec: NodeSpec { role, availability, ..NodeSpec::default() },
        role,
        certificate: NodeCertificate { keys: vec![key], renew_now: false },
        ..Node::new(id)
    };
    pending_certificate(cluster, node, now)
}

/// Decides on a renewed certificate, in the desired role of the node.
///
/// `old_key` is the key of the current certificate, which is unknown for a forwarded request. It
/// stays valid beside `new_key` until the next request, because the response can be lost.
pub(crate) fn renew(
    state: &State,
    peer: &NodeIdentity,
    old_key: Option<KeyDigest>,
    new_key: KeyDigest,
    now: Timestamp,
) -> Result<PendingCertificate, IssueError> {
    let mut keys = vec![new_key];
    keys.extend(old_key.filter(|old_key| *old_key != new_key));
    for_existing_node(state, existing_node(state, peer.node_id)?, keys, now)
}

/// Decides on the certificate of a machine that replaces a lost one. It continues as the same node,
/// with its labels, availability and role. The key of the lost machine can no longer renew its
/// certificate.
pub(crate) fn replace(
    state: &State,
    node_id: NodeId,
    key: KeyDigest,
    now: Timestamp,
) -> Result<PendingCertificate, IssueError> {
    let node = existing_node(state, node_id)?;
    if node.status.state == NodeState::Ready {
        return Err(IssueError::InUse(node_id));
    }
    for_existing_node(state, node, vec![key], now)
}

/// Decides on a certificate for a node whose certificate is no longer valid. The signature of the
/// request proves that the node has the key of its last certificate.
pub(crate) fn reissue(
    state: &State,
    node_id: NodeId,
    key: KeyDigest,
    now: Timestamp,
) -> Result<PendingCertificate, IssueError> {
    let node = existing_node(state, node_id)?;
    if !node.certificate.keys.contains(&key) {
        return Err(IssueError::UnknownKey(node_id));
    }
    for_existing_node(state, node, node.certificate.keys.clone(), now)
}

/// Issues the certificate of a manager that restores the cluster from a backup, with the root CA in
/// the backup. Returns the chain in PEM. The certificate lasts at least `validity_min`.
///
/// # Errors
/// If the cluster has no key of its root CA, or the request is invalid.
pub fn issue_restored(
    cluster: &Cluster,
    subject: &Subject,
    csr_pem: &str,
    validity_min: Duration,
    now: Timestamp,
) -> Result<String, IssueError> {
    let mut cluster = cluster.clone();
    // The client of an external CA authenticates with a node certificate, which a restoring manager
    // does not have yet. So the cluster's own key must sign.
    cluster.spec.external_cas.clear();
    let request = SigningRequest {
        csr_pem,
        subject,
        validity: effective_validity(cluster.spec.node_cert_expiry, validity_min),
        issued_at: issued_at(&cluster, subject, now),
    };
    Authority::of_cluster(&cluster)?.sign_own(&request)
}

/// Returns the node. Only the record of its removal proves that it was removed: a restored cluster
/// does not contain nodes that joined later.
fn existing_node(state: &State, node_id: NodeId) -> Result<&Arc<Node>, IssueError> {
    let cluster = state.cluster().ok_or(IssueError::NoCluster)?;
    if cluster.revoked.contains_key(&node_id) {
        return Err(IssueError::Removed(node_id));
    }
    state.node(node_id).ok_or(IssueError::Unknown(node_id))
}

/// Decides on a certificate for a node that the cluster knows, in its desired role. `keys` become
/// the keys with which it can request the next one.
fn for_existing_node(
    state: &State,
    node: &Node,
    keys: Vec<KeyDigest>,
    now: Timestamp,
) -> Result<PendingCertificate, IssueError> {
    let cluster = state.cluster().ok_or(IssueError::NoCluster)?;
    let is_raft_member = node.manager_status.is_some();
    if node.spec.role == NodeRole::Worker && is_raft_member {
        return Err(IssueError::StillMember(node.id));
    }
    let certificate = NodeCertificate { keys, renew_now: false };
    let updated = Node { role: node.spec.role, certificate, ..node.clone() };
    Ok(pending_certificate(cluster, updated, now))
}

fn pending_certificate(cluster: &Cluster, node: Node, now: Timestamp) -> PendingCertificate {
    let subject = Subject { cluster_id: cluster.id, role: node.role, node_id: node.id };
    PendingCertificate { subject, issued_at: issued_at(cluster, &subject, now), node }
}

/// Issue time of a certificate. Manager certificates from before the last demotion of their node
/// are refused, so a new one must be later, even if the managers' clocks differ.
fn issued_at(cluster: &Cluster, subject: &Subject, now: Timestamp) -> Timestamp {
    let demoted = cluster.access.demoted.get(&subject.node_id);
    match (subject.role, demoted) {
        (NodeRole::Manager, Some(at)) => now.max(at.plus(AFTER_DEMOTION)),
        (NodeRole::Manager, None) | (NodeRole::Worker, _) => now,
    }
}
