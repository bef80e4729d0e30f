//! The rules are complete, strict and equal to the documentation.

use std::collections::BTreeSet;

use manager::store::testing::LocalProposer;
use manager::store::{Action, Propose as _};
use transport::identity::{ClientIdentity, NodeIdentity};
use types::access::{Access, Client, ClientRole};
use types::{ClientId, Cluster, ClusterId, ClusterSpec, NodeId, Timestamp};

use super::*;
use crate::rpcs::ANYONE;

/// The file with the table, between these two lines.
const DOC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/rpcs.md");
const BEGIN: &str =
    "<!-- rpc table: written by `SWARM_WRITE_DOCS=1 cargo test -p swarmd authorize` -->\n";
const END: &str = "<!-- end of the rpc table -->\n";

// The numbers from which IDs are made.
const NORMAL_NODE: u128 = 1;
const REMOVED_NODE: u128 = 66;
const DEMOTED_NODE: u128 = 77;
const READER_CLIENT: u128 = 5;
const UNKNOWN_CLIENT: u128 = 6;

#[test]
fn every_rpc_has_exactly_one_rule() {
    let rules: BTreeSet<&str> = rules().map(|(path, _)| path).collect();
    let rpcs: BTreeSet<&str> = proto::rpc_paths().collect();
    assert_eq!(rules, rpcs);
    assert_eq!(TABLE.len(), rules.len(), "each RPC has only one rule");
}

#[test]
fn only_ca_rpcs_are_public() {
    for (path, callers) in rules() {
        let is_public = callers.contains(&Caller::Anyone);
        assert_eq!(is_public, path.starts_with("/swarm.ca.v1.Ca/"), "{path}");
    }
}

#[test]
fn workers_and_users_cannot_call_each_others_rpcs() {
    let users = [Caller::Local, Caller::Operator, Caller::Reader];
    for (path, callers) in rules().filter(|(_, callers)| *callers != ANYONE) {
        let allows_users = users.iter().any(|user| callers.contains(user));
        assert!(!allows_users || !callers.contains(&Caller::Worker), "{path}");
        let method = path.strip_prefix("/swarm.control.v1.Control/");
        let is_forwarded = matches!(method, Some("ServiceLogs" | "VerifyNetworks"))
            || path.starts_with("/swarm.containers.")
            || path.starts_with("/swarm.builds.")
            || path.starts_with("/swarm.local.")
            || path.starts_with("/swarm.daemon.v1.Images/")
            || path.starts_with("/swarm.daemon.v1.Plugins/")
            || path.starts_with("/swarm.daemon.v1.Volumes/");
        let allows_managers = callers.contains(&Caller::Manager);
        // Managers may call an RPC of users only if they forward it for them.
        assert!(!allows_users || !allows_managers || is_forwarded, "{path}");
    }
}

#[test]
fn callers_with_write_access_can_read() {
    for (path, callers) in rules() {
        let may = |caller| callers.contains(&caller);
        assert!(!may(Caller::Reader) || may(Caller::Operator), "{path}");
        assert!(!may(Caller::Operator) || may(Caller::Local), "{path}");
        let read_prefixes = ["Get", "List", "Watch", "Inspect", "ServiceLogs", "ReadLogs", "Wait"];
        let method = path.rsplit('/').next().unwrap_or(path);
        let is_read = read_prefixes.iter().any(|word| method.starts_with(word));
        let is_ca = path.starts_with("/swarm.ca.");
        assert!(!may(Caller::Reader) || is_read || is_ca, "readers may only read: {path}");
    }
}

#[test]
fn reference_page_contains_the_rpc_table() {
    let text = std::fs::read_to_string(DOC).unwrap();
    let (before, rest) = text.split_once(BEGIN).expect("the table's beginning");
    let (shown, after) = rest.split_once(END).expect("the table's end");
    let table = rendered();
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
        std::fs::write(DOC, format!("{before}{BEGIN}{table}{END}{after}")).unwrap();
        return;
    }
    assert!(
        shown == table,
        "docs/reference/rpcs.md shows another table than the code has: run \
         `SWARM_WRITE_DOCS=1 cargo test -p swarmd authorize` and commit the change"
    );
}

/// A certificate that was issued at the second `issued_at`, and is valid from `BACKDATE` earlier.
fn node(role: NodeRole, number: u128, issued_at: u64) -> PeerCertificate {
    let not_before = Timestamp::from_secs(issued_at).0 - Timestamp::default().plus(BACKDATE).0;
    PeerCertificate::Node(NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp(not_before),
        cert_not_after: Timestamp(u64::MAX),
    })
}

fn client(role: ClientRole, number: u128) -> PeerCertificate {
    PeerCertificate::Client(ClientIdentity {
        client_id: ClientId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_after: Timestamp(u64::MAX),
    })
}

async fn store_with_revocations() -> Store {
    let store = Store::new();
    let known = Client {
        name: "ci".to_owned(),
        role: ClientRole::Reader,
        created_at: Timestamp::default(),
        expires_at: Timestamp::default(),
    };
    let message = proto::objects::Cluster {
        id: ClusterId::from_number(1).to_string(),
        spec: Some((&ClusterSpec::default()).into()),
        root_ca: Some(proto::objects::RootCaState::default()),
        ..Default::default()
    };
    let mut cluster = Cluster::try_from(message).unwrap();
    cluster.revoked = [(NodeId::from_number(REMOVED_NODE), Timestamp(u64::MAX))].into();
    cluster.access = Access {
        clients: [(ClientId::from_number(READER_CLIENT), known)].into(),
        demoted: [(NodeId::from_number(DEMOTED_NODE), Timestamp::from_secs(10_000))].into(),
        ..Access::default()
    };
    LocalProposer::new(store.clone()).propose(vec![Action::Create(cluster.into())]).await.unwrap();
    store
}

#[tokio::test]
async fn stored_role_overrides_certificate() {
    // `DEMOTED_NODE` was demoted at second 10,000.
    let store = store_with_revocations().await;
    for (peer, expected) in [
        (node(NodeRole::Worker, NORMAL_NODE, 20_000), CertificateStatus::Good),
        (node(NodeRole::Manager, NORMAL_NODE, 20_000), CertificateStatus::Good),
        (node(NodeRole::Worker, REMOVED_NODE, 20_000), CertificateStatus::Removed),
        (node(NodeRole::Manager, REMOVED_NODE, 20_000), CertificateStatus::Removed),
        (node(NodeRole::Manager, DEMOTED_NODE, 9_999), CertificateStatus::Demoted),
        (node(NodeRole::Manager, DEMOTED_NODE, 10_000), CertificateStatus::Demoted),
        (node(NodeRole::Manager, DEMOTED_NODE, 10_001), CertificateStatus::Good),
        (node(NodeRole::Worker, DEMOTED_NODE, 9_999), CertificateStatus::Good),
        (client(ClientRole::Reader, READER_CLIENT), CertificateStatus::Good),
        (client(ClientRole::Operator, READER_CLIENT), CertificateStatus::Removed),
        (client(ClientRole::Reader, UNKNOWN_CLIENT), CertificateStatus::Removed),
    ] {
        assert_eq!(certificate_status(&store.state(), &peer), expected, "{peer:?}");
    }
}

#[test]
fn without_cluster_state_only_node_certificates_are_accepted() {
    let state = Store::new().state();
    let manager = node(NodeRole::Manager, NORMAL_NODE, 20_000);
    assert_eq!(certificate_status(&state, &manager), CertificateStatus::Good);
    let client = client(ClientRole::Operator, READER_CLIENT);
    assert_eq!(certificate_status(&state, &client), CertificateStatus::Removed);
}
