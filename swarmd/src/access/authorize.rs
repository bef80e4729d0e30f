//! The callers of each RPC, and the status of certificates.

use std::sync::Arc;

use manager::store::{State, Store};
use transport::authorize::Rule;
use transport::identity::{BACKDATE, PeerCertificate};
use transport::tls::{CertificateStatus, Registry};
use types::NodeRole;

use crate::access::rpcs::TABLE;

/// Every RPC with its permitted callers.
pub fn rules() -> impl Iterator<Item = Rule> {
    TABLE.iter().map(|row| (row.path, row.callers))
}

/// Returns a function that looks up the status of a certificate in the current state of `store`.
pub(crate) fn certificate_lookup(store: Store) -> Registry {
    Arc::new(move |peer| certificate_status(&store.state(), peer))
}

/// Decides whether the certificate of a peer is still valid in `state`. Unlike a client, a node
/// that `state` lacks is accepted: a lagging manager would reject the leader that updates it.
pub(crate) fn certificate_status(state: &State, peer: &PeerCertificate) -> CertificateStatus {
    let Some(cluster) = state.cluster() else {
        return match peer {
            PeerCertificate::Node(_) => CertificateStatus::Good,
            PeerCertificate::Client(_) => CertificateStatus::Removed,
        };
    };
    match peer {
        PeerCertificate::Node(node) if cluster.revoked.contains_key(&node.node_id) => {
            CertificateStatus::Removed
        }
        PeerCertificate::Node(node) if node.role == NodeRole::Manager => {
            // A certificate from before a demotion no longer proves the role. Certificates are
            // backdated, so their time of issue is after the start of their validity.
            let demoted_at = cluster.access.demoted.get(&node.node_id);
            let issued_at = node.cert_not_before.plus(BACKDATE);
            if demoted_at.is_some_and(|time| issued_at <= *time) {
                CertificateStatus::Demoted
            } else {
                CertificateStatus::Good
            }
        }
        PeerCertificate::Node(_) => CertificateStatus::Good,
        PeerCertificate::Client(client) => match cluster.access.clients.get(&client.client_id) {
            Some(known) if known.role == client.role => CertificateStatus::Good,
            // The client is unknown, or its certificate has another role than the stored one.
            Some(_) | None => CertificateStatus::Removed,
        },
    }
}

#[cfg(test)]
mod tests;
