//! The rules are complete, strict and documented, and the cluster state can revoke certificates.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use manager::store::testing::LocalProposer;
use manager::store::{Action, Propose as _};
use transport::authorize::Caller;
use transport::identity::{ClientIdentity, NodeIdentity};
use types::access::{Access, Client, ClientRole};
use types::{ClientId, Cluster, ClusterId, ClusterSpec, NodeId, Timestamp};

use super::*;
use crate::access::rpcs::ANYONE;

const RPCS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/rpcs.md");
const TABLE_BEGIN: &str =
    "<!-- rpc table: written by `SWARM_WRITE_DOCS=1 cargo xtask test -p swarmd authorize` -->\n";
const TABLE_END: &str = "<!-- end of the rpc table -->\n";

// The numbers from which IDs are made.
const NORMAL_NODE: u128 = 1;
const REMOVED_NODE: u128 = 66;
const DEMOTED_NODE: u128 = 77;
const READER_CLIENT: u128 = 5;
const UNKNOWN_CLIENT: u128 = 6;

/// The second at which `DEMOTED_NODE` was demoted.
const DEMOTED_AT: u64 = 10_000;

#[test]
fn every_rpc_has_exactly_one_rule() {
    let ruled_paths: BTreeSet<&str> = rules().map(|(path, _)| path).collect();
    assert_eq!(ruled_paths, proto::rpc_paths().collect::<BTreeSet<_>>());
    assert_eq!(TABLE.len(), ruled_paths.len(), "each RPC has only one rule");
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
    let users = [Caller::Local, Caller::Operator, Caller::Reader, Caller::Deployer];
    for (path, callers) in rules().filter(|(_, callers)| *callers != ANYONE) {
        if users.iter().any(|user| callers.contains(user)) {
            assert!(!callers.contains(&Caller::Worker), "{path}");
            // Managers may call an RPC of users only if they forward it for them.
            assert!(!callers.contains(&Caller::Manager) || is_forwarded(path), "{path}");
        }
    }
}

fn is_forwarded(path: &str) -> bool {
    let packages = ["/swarm.containers.", "/swarm.builds.", "/swarm.local.", "/swarm.maintenance."];
    let daemon_service =
        path.strip_prefix("/swarm.daemon.v1.").and_then(|rest| rest.split_once('/'));
    let control_method = path.strip_prefix("/swarm.control.v1.Control/");
    packages.iter().any(|package| path.starts_with(package))
        || matches!(daemon_service, Some(("Images" | "Plugins" | "Volumes", _)))
        || matches!(
            control_method,
            Some("ListFailingRoutes" | "ListRoutes" | "ServiceLogs" | "VerifyNetworks")
        )
}

#[test]
fn readers_only_read_and_each_higher_role_may_do_more() {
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

/// Each of these limits deployers to their stacks. A further one needs such a check first.
#[test]
fn deployers_call_only_rpcs_that_confine_them() {
    let rules =
        rules().filter(|(_, callers)| *callers != ANYONE && callers.contains(&Caller::Deployer));
    let methods: BTreeSet<_> = rules.filter_map(|(path, _)| path.rsplit('/').next()).collect();
    let expected = "Attach Build CompareFiles DeployStack Exec Forward GetSealKey GetService \
        GetStackRules GetTask ListDeployments ListNodes ListOutdatedImages ListProcesses ListRoutes \
        ListServices ListTasks LoadAs Promote RemoveOfStack RemoveService RemoveStack \
        RollbackStack RunCommand RunJob Save ServiceLogs StageFiles UpdateService Wait \
        WatchService WatchStack AdvanceSave StopStack StartStack \
        ListBackups ListSnapshots RunBackup RollbackStackData ListTrash RestoreFromTrash StopAnyway \
        GetCluster ListFailingRoutes Watch WatchRequests";
    assert_eq!(methods, expected.split(' ').collect());
}

#[test]
fn reference_page_contains_the_rpc_table() {
    let text = std::fs::read_to_string(RPCS_PAGE).unwrap();
    let (before, rest) = text.split_once(TABLE_BEGIN).expect("the table's beginning");
    let (shown, after) = rest.split_once(TABLE_END).expect("the table's end");
    let table = rpc_table_markdown();
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
        std::fs::write(RPCS_PAGE, format!("{before}{TABLE_BEGIN}{table}{TABLE_END}{after}"))
            .unwrap();
        return;
    }
    assert!(
        shown == table,
        "docs/reference/rpcs.md shows another table than the code has: run \
         `SWARM_WRITE_DOCS=1 cargo xtask test -p swarmd authorize` and commit the change"
    );
}

/// A certificate that was issued at the second `issued_at`, and is valid from `BACKDATE` earlier.
fn node(role: NodeRole, number: u128, issued_at: u64) -> PeerCertificate {
    let not_before = Timestamp::from_secs(issued_at - BACKDATE.as_secs());
    PeerCertificate::Node(NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: not_before,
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
        confinement: None,
        is_locked_out: false,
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
        demoted: [(NodeId::from_number(DEMOTED_NODE), Timestamp::from_secs(DEMOTED_AT))].into(),
        ..Access::default()
    };
    LocalProposer::new(store.clone()).propose(vec![Action::Create(cluster.into())]).await.unwrap();
    store
}

#[tokio::test]
async fn stored_role_overrides_certificate() {
    let store = store_with_revocations().await;
    for (peer, expected) in [
        (node(NodeRole::Worker, NORMAL_NODE, 2 * DEMOTED_AT), CertificateStatus::Good),
        (node(NodeRole::Manager, NORMAL_NODE, 2 * DEMOTED_AT), CertificateStatus::Good),
        (node(NodeRole::Worker, REMOVED_NODE, 2 * DEMOTED_AT), CertificateStatus::Removed),
        (node(NodeRole::Manager, REMOVED_NODE, 2 * DEMOTED_AT), CertificateStatus::Removed),
        (node(NodeRole::Manager, DEMOTED_NODE, DEMOTED_AT - 1), CertificateStatus::Demoted),
        (node(NodeRole::Manager, DEMOTED_NODE, DEMOTED_AT), CertificateStatus::Demoted),
        (node(NodeRole::Manager, DEMOTED_NODE, DEMOTED_AT + 1), CertificateStatus::Good),
        (node(NodeRole::Worker, DEMOTED_NODE, DEMOTED_AT - 1), CertificateStatus::Good),
        (client(ClientRole::Reader, READER_CLIENT), CertificateStatus::Good),
        // The role in this certificate differs from the stored one.
        (client(ClientRole::Operator, READER_CLIENT), CertificateStatus::Removed),
        (client(ClientRole::Reader, UNKNOWN_CLIENT), CertificateStatus::Removed),
    ] {
        assert_eq!(certificate_status(&store.state(), &peer), expected, "{peer:?}");
    }
}

#[test]
fn without_cluster_state_only_node_certificates_are_accepted() {
    let state = Store::new().state();
    let manager = node(NodeRole::Manager, NORMAL_NODE, 2 * DEMOTED_AT);
    assert_eq!(certificate_status(&state, &manager), CertificateStatus::Good);
    let operator = client(ClientRole::Operator, READER_CLIENT);
    assert_eq!(certificate_status(&state, &operator), CertificateStatus::Removed);
}

/// The table in `docs/reference/rpcs.md`, with a row for each service and group of callers.
fn rpc_table_markdown() -> String {
    // Each row has a service and its callers, and the methods to which they apply.
    let mut rows: Vec<((&str, &[Caller]), Vec<_>)> = vec![];
    for (path, callers) in rules() {
        // `/swarm.raft.v1.Raft/Vote` has the service `Raft`.
        let short_name = path.rsplit('.').next().unwrap_or(path);
        let (service, method) = short_name.split_once('/').expect("RPC paths end with a method");
        match rows.iter_mut().find(|(key, _)| *key == (service, callers)) {
            Some((_, methods)) => methods.push(format!("`{method}`")),
            None => rows.push(((service, callers), vec![format!("`{method}`")])),
        }
    }
    let mut text = String::from("| service | callers | RPCs |\n|---|---|---|\n");
    for ((service, callers), methods) in rows {
        let names = callers.iter().map(name_without_article).collect::<Vec<_>>().join(", ");
        let rpcs = methods.join(", ");
        writeln!(text, "| `{service}` | {names} | {rpcs} |").expect("strings accept all text");
    }
    text
}

fn name_without_article(caller: &Caller) -> String {
    let name = caller.to_string();
    name.strip_prefix("a ").unwrap_or(&name).to_owned()
}
