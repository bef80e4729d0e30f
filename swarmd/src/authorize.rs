//! The inputs for authorizing RPCs: the callers of each one, and the status of certificates.

use std::fmt::Write as _;
use std::sync::Arc;

use manager::store::{State, Store};
use transport::authorize::{Caller, Rule};
use transport::identity::{BACKDATE, PeerCertificate};
use transport::tls::{CertificateStatus, Registry};
use types::NodeRole;

use crate::rpcs::TABLE;

/// Every RPC with its permitted callers.
pub fn rules() -> impl Iterator<Item = Rule> {
    TABLE.iter().map(|row| (row.path, row.callers))
}

/// Returns a function that looks up the status of a certificate in the current state of `store`.
pub(crate) fn registry(store: Store) -> Registry {
    Arc::new(move |peer| certificate_status(&store.state(), peer))
}

/// Decides whether the certificate of a peer is still valid in `state`. A node that is missing in
/// `state` is accepted: a lagging manager would otherwise reject the leader that updates it.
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
            Some(_) | None => CertificateStatus::Removed,
        },
    }
}

/// The table in `docs/reference/rpcs.md`, with a row for each service and group of callers.
#[must_use]
pub fn rendered() -> String {
    let mut rows: Vec<(&str, &[Caller], Vec<String>)> = vec![];
    for (path, callers) in rules() {
        // `/swarm.raft.v1.Raft/Vote` has the service `Raft`.
        let name = path.rsplit('.').next().unwrap_or(path);
        let (service, rpc) = name.split_once('/').unwrap_or((name, ""));
        let rpc = format!("`{rpc}`");
        let row = rows.iter_mut().find(|(name, group, _)| (*name, *group) == (service, callers));
        match row {
            Some((_, _, rpcs)) => rpcs.push(rpc),
            None => rows.push((service, callers, vec![rpc])),
        }
    }
    let mut text = String::from("| service | callers | RPCs |\n|---|---|---|\n");
    for (service, callers, rpcs) in rows {
        let callers = callers
            .iter()
            .map(|caller| {
                let name = caller.to_string();
                // A caller is displayed with its article, as in "a manager".
                name.strip_prefix("a ").unwrap_or(&name).to_owned()
            })
            .collect::<Vec<_>>()
            .join(", ");
        let rpcs = rpcs.join(", ");
        writeln!(text, "| `{service}` | {callers} | {rpcs} |").expect("strings accept all text");
    }
    text
}

#[cfg(test)]
mod tests;
