//! Authorization decisions for each kind of caller, for direct and for forwarded requests.

use types::access::ClientRole;

use super::*;
use crate::authorize::Rule;
use crate::unix::UnixPeer;

const NOW: Timestamp = Timestamp(1_000_000);
const LOCAL_USER: UnixPeer = UnixPeer { uid: 1000, gid: 100, pid: 7, is_allowed: true };

const RULES: &[Rule] = &[
    ("/t/Anyone", &[Caller::Anyone]),
    ("/t/Worker", &[Caller::Worker]),
    ("/t/Manager", &[Caller::Manager]),
    ("/t/Local", &[Caller::Local]),
    ("/t/Nodes", &[Caller::Worker, Caller::Manager]),
    ("/t/Look", &[Caller::Local, Caller::Reader, Caller::Operator]),
    ("/t/Change", &[Caller::Local, Caller::Operator]),
    ("/t/None", &[]),
];

// Numbers of clusters.
const OURS: u128 = 1;
const THEIRS: u128 = 2;

// Numbers of nodes and clients. `certificate_status` accepts all of them, except the last two.
const WORKER: u128 = 10;
const MANAGER: u128 = 20;
const READER: u128 = 30;
const OPERATOR: u128 = 31;
const REMOVED: u128 = 66;
const DEMOTED: u128 = 77;

fn node(role: NodeRole, cluster: u128, number: u128) -> NodeIdentity {
    NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(cluster),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp(NOW.0 + 1),
    }
}

fn worker() -> CallerIdentity {
    CallerIdentity::Node(node(NodeRole::Worker, OURS, WORKER))
}

fn manager() -> CallerIdentity {
    CallerIdentity::Node(node(NodeRole::Manager, OURS, MANAGER))
}

fn allowed_local_user() -> CallerIdentity {
    CallerIdentity::Local(LOCAL_USER)
}

fn client(role: ClientRole, cluster: u128, number: u128) -> ClientIdentity {
    ClientIdentity {
        client_id: ClientId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(cluster),
        cert_not_after: Timestamp(NOW.0 + 1),
    }
}

fn reader() -> CallerIdentity {
    CallerIdentity::Client(client(ClientRole::Reader, OURS, READER))
}

fn operator() -> CallerIdentity {
    CallerIdentity::Client(client(ClientRole::Operator, OURS, OPERATOR))
}

fn certificate_status(peer: &PeerCertificate) -> CertificateStatus {
    match peer {
        PeerCertificate::Node(node) if node.node_id == NodeId::from_number(REMOVED) => {
            CertificateStatus::Removed
        }
        PeerCertificate::Node(node) if node.node_id == NodeId::from_number(DEMOTED) => {
            CertificateStatus::Demoted
        }
        PeerCertificate::Client(client) if client.client_id == ClientId::from_number(REMOVED) => {
            CertificateStatus::Removed
        }
        PeerCertificate::Node(_) | PeerCertificate::Client(_) => CertificateStatus::Good,
    }
}

/// Decides about a request of `peer`. `forwarded` is the header that names the original caller.
fn evaluate(path: &str, peer: CallerIdentity, forwarded: Option<&str>) -> Result<Origin, Denial> {
    let rules = RULES.iter().copied().collect();
    let request = AccessRequest {
        operation: path,
        rules: &rules,
        own_cluster: Some(ClusterId::from_number(OURS)),
        now: NOW,
        certificate_status: &certificate_status,
    };
    let header = forwarded.map(|text| HeaderValue::from_str(text).unwrap());
    request.decide(Origin { peer, remote_addr: None, forwarded_by: None }, header.as_ref())
}

#[test]
fn callers_reach_only_allowed_rpcs() {
    use Caller::{Anyone, Local, Manager, Operator, Reader, Worker};
    // Each path, and the kinds of callers that reach it. `Anyone` is one without a certificate.
    let table: [(&str, &[Caller]); 12] = [
        ("/t/Anyone", &[Anyone, Worker, Manager, Local, Reader, Operator]),
        ("/t/Worker", &[Worker]),
        ("/t/Manager", &[Manager]),
        ("/t/Local", &[Local]),
        ("/t/Nodes", &[Worker, Manager]),
        ("/t/Look", &[Local, Reader, Operator]),
        ("/t/Change", &[Local, Operator]),
        ("/t/None", &[]),
        ("/t/NoRule", &[]),
        ("/t/Anyone/", &[]),
        ("/t/anyone", &[]),
        ("", &[]),
    ];
    for (path, allowed) in table {
        for (caller, peer) in [
            (Anyone, CallerIdentity::Anonymous),
            (Worker, worker()),
            (Manager, manager()),
            (Local, allowed_local_user()),
            (Reader, reader()),
            (Operator, operator()),
        ] {
            let found = evaluate(path, peer, None);
            let is_allowed = allowed.contains(&caller);
            assert_eq!(found.is_ok(), is_allowed, "{path} {peer:?}");
            if !is_allowed {
                assert_eq!(found, Err(Denial::NotAllowed { operation: path.to_owned(), caller }));
            }
        }
    }
}

#[test]
fn invalid_certificates_are_denied_even_for_public_rpcs() {
    let foreign = node(NodeRole::Manager, THEIRS, MANAGER);
    let removed = node(NodeRole::Worker, OURS, REMOVED);
    let expired = NodeIdentity { cert_not_after: NOW, ..node(NodeRole::Manager, OURS, MANAGER) };
    let cases = [
        (foreign, Denial::NodeOfOtherCluster { node_id: foreign.node_id }),
        (removed, Denial::NodeRemoved { node_id: removed.node_id }),
        (expired, Denial::NodeExpired { node_id: expired.node_id }),
    ];
    for path in ["/t/Anyone", "/t/Manager"] {
        for (peer, expected) in &cases {
            assert_eq!(
                evaluate(path, CallerIdentity::Node(*peer), None),
                Err(expected.clone()),
                "{path}"
            );
        }
    }
    let denied_user = UnixPeer { is_allowed: false, ..LOCAL_USER };
    assert_eq!(
        evaluate("/t/Anyone", CallerIdentity::Local(denied_user), None),
        Err(Denial::LocalUser { uid: LOCAL_USER.uid, pid: LOCAL_USER.pid })
    );
}

#[test]
fn demoted_manager_counts_as_worker() {
    let demoted = CallerIdentity::Node(node(NodeRole::Manager, OURS, DEMOTED));
    let origin = evaluate("/t/Nodes", demoted, None).unwrap();
    assert_eq!(origin.peer.caller(), Caller::Worker);
    let denial = evaluate("/t/Manager", demoted, None).unwrap_err();
    assert_eq!(denial.to_string(), "a worker may not call /t/Manager");
    // It may not forward requests either.
    let denial = evaluate("/t/Anyone", demoted, Some("anonymous")).unwrap_err();
    assert_eq!(denial, Denial::ForwardingNotAllowed { caller: Caller::Worker });
}

#[test]
fn revoked_and_foreign_clients_are_denied() {
    let revoked = client(ClientRole::Operator, OURS, REMOVED);
    let foreign = client(ClientRole::Operator, THEIRS, OPERATOR);
    let expired =
        ClientIdentity { cert_not_after: NOW, ..client(ClientRole::Reader, OURS, READER) };
    for (peer, expected) in [
        (revoked, Denial::ClientRemoved { client_id: revoked.client_id }),
        (foreign, Denial::ClientOfOtherCluster { client_id: foreign.client_id }),
        (expired, Denial::ClientExpired { client_id: expired.client_id }),
    ] {
        for path in ["/t/Anyone", "/t/Look"] {
            assert_eq!(evaluate(path, CallerIdentity::Client(peer), None), Err(expected.clone()));
        }
    }
}

#[test]
fn node_without_cluster_denies_certificates() {
    let rules = RULES.iter().copied().collect();
    let request = AccessRequest {
        operation: "/t/Local",
        rules: &rules,
        own_cluster: None,
        now: NOW,
        certificate_status: &certificate_status,
    };
    let direct = |peer| Origin { peer, remote_addr: None, forwarded_by: None };
    assert!(request.decide(direct(allowed_local_user()), None).is_ok());
    assert!(matches!(
        request.decide(direct(manager()), None),
        Err(Denial::NodeOfOtherCluster { .. })
    ));
}

#[test]
fn forwarded_request_is_authorized_by_original_caller() {
    let cluster = ClusterId::from_number(OURS);
    // The header of a node is `node/CLUSTER/ROLE/NODE/NOT_BEFORE/NOT_AFTER`.
    let node_header = |role: &str, cluster: ClusterId, number: u128, not_after: u64| {
        format!("node/{cluster}/{role}/{}/0/{not_after}", NodeId::from_number(number))
    };
    let later = NOW.0 + 1;
    let worker_header = node_header("worker", cluster, WORKER, later);
    let origin = evaluate("/t/Worker", manager(), Some(&worker_header)).unwrap();
    assert_eq!(origin.peer, worker());
    assert_eq!(origin.forwarded_by, Some(NodeId::from_number(MANAGER)));
    // The forwarding manager's own permissions do not apply. The header of a local user is
    // `local/UID/GID/PID/IS_ALLOWED`.
    let root_header = "local/0/0/1/1";
    for text in [worker_header.as_str(), "anonymous", root_header] {
        assert!(
            matches!(evaluate("/t/Manager", manager(), Some(text)), Err(Denial::NotAllowed { .. })),
            "{text}"
        );
    }
    assert!(evaluate("/t/Anyone", manager(), Some("anonymous")).is_ok());
    assert!(evaluate("/t/Local", manager(), Some(root_header)).is_ok());
    let refused = [
        (
            node_header("worker", ClusterId::from_number(THEIRS), WORKER, later),
            "belongs to another cluster",
        ),
        (node_header("worker", cluster, REMOVED, later), "has been removed"),
        (node_header("worker", cluster, WORKER, NOW.0), "has expired"),
        ("local/1000/100/7/0".to_owned(), "may not use the local socket"),
        ("nonsense".to_owned(), "is malformed"),
    ];
    for (text, expected) in refused {
        let denial = evaluate("/t/Anyone", manager(), Some(&text)).unwrap_err();
        assert!(denial.to_string().contains(expected), "{text}: {denial}");
    }
}

#[test]
fn only_valid_managers_may_forward() {
    let removed = CallerIdentity::Node(node(NodeRole::Manager, OURS, REMOVED));
    let foreign = CallerIdentity::Node(node(NodeRole::Manager, THEIRS, MANAGER));
    for (peer, expected) in [
        (removed, "has been removed"),
        (foreign, "belongs to another cluster"),
        (worker(), "may not forward"),
        (allowed_local_user(), "may not forward"),
        (CallerIdentity::Anonymous, "may not forward"),
    ] {
        let denial = evaluate("/t/Anyone", peer, Some("anonymous")).unwrap_err();
        assert!(denial.to_string().contains(expected), "{peer:?}: {denial}");
    }
}
