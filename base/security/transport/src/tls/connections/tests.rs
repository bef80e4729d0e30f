//! Connection limits, timeouts, and the closing of connections whose certificate is revoked.

use futures::task::noop_waker;
use identity::NodeIdentity;
use types::ClusterId;

use super::*;

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Registers a connection from `LOCALHOST` of the node whose ID is `number`.
fn connect_node(connections: &Connections, role: NodeRole, number: u128) -> ConnectionGuard {
    let certificate = PeerCertificate::Node(NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp::default(),
    });
    connections.register(Some(certificate), LOCALHOST, Instant::now())
}

fn connect_anonymous(connections: &Connections, address: IpAddr) -> ConnectionGuard {
    connections.register(None, address, Instant::now())
}

fn accepting_all_certificates() -> Connections {
    Connections::new(Arc::new(|_| CertificateStatus::Good))
}

fn is_closed(guard: &ConnectionGuard) -> bool {
    guard.state().is_closed_or_register(&noop_waker())
}

#[tokio::test(start_paused = true)]
async fn exceeding_the_limit_closes_the_peers_oldest_connection() {
    let connections = accepting_all_certificates();
    let other_peer = connect_node(&connections, NodeRole::Worker, 2);
    let oldest = connect_node(&connections, NodeRole::Worker, 1);
    let rest: Vec<_> =
        (1..PER_PEER_MAX).map(|_| connect_node(&connections, NodeRole::Worker, 1)).collect();
    assert!(!is_closed(&oldest));
    let newest = connect_node(&connections, NodeRole::Worker, 1);
    assert!(is_closed(&oldest));
    assert!(!rest.iter().chain([&newest, &other_peer]).any(is_closed));
    drop((oldest, rest, newest, other_peer));
    assert_eq!(connections.count(), 0, "dropping a guard unregisters its connection");
}

#[tokio::test(start_paused = true)]
async fn anonymous_limit_does_not_affect_nodes() {
    let connections = accepting_all_certificates();
    let worker = connect_node(&connections, NodeRole::Worker, 1);
    let manager = connect_node(&connections, NodeRole::Manager, 2);
    let anonymous: Vec<_> = (0..8 * ANONYMOUS_MAX)
        .map(|number| IpAddr::from(u32::try_from(number).unwrap().to_be_bytes()))
        .map(|address| connect_anonymous(&connections, address))
        .collect();
    assert!(!is_closed(&worker) && !is_closed(&manager));
    let open = anonymous.iter().filter(|connection| !is_closed(connection)).count();
    assert_eq!(open, ANONYMOUS_MAX);
    let from_one_address: Vec<_> = (0..4 * ANONYMOUS_PER_ADDRESS_MAX)
        .map(|_| connect_anonymous(&connections, LOCALHOST))
        .collect();
    let open = from_one_address.iter().filter(|connection| !is_closed(connection)).count();
    assert_eq!(open, ANONYMOUS_PER_ADDRESS_MAX);
}

#[tokio::test(start_paused = true)]
async fn idle_and_anonymous_connections_expire() {
    let connections = accepting_all_certificates();
    let now = Instant::now();
    let wall_clock = Timestamp::default();
    let idle = connect_node(&connections, NodeRole::Worker, 1);
    let active = connect_node(&connections, NodeRole::Worker, 1);
    let anonymous = connect_anonymous(&connections, LOCALHOST);
    let manager = connect_node(&connections, NodeRole::Manager, 2);
    active.state().note_request();
    anonymous.state().note_request();
    connections.expire(now + FIRST_REQUEST_MAX, wall_clock);
    assert!(is_closed(&idle));
    assert!(!is_closed(&active) && !is_closed(&anonymous) && !is_closed(&manager));
    connections.expire(now + ANONYMOUS_LIFE_MAX, wall_clock);
    assert!(is_closed(&anonymous));
    assert!(!is_closed(&active) && !is_closed(&manager));
}

#[tokio::test(start_paused = true)]
async fn revocation_closes_only_older_connections() {
    let status = Arc::new(Mutex::new(CertificateStatus::Good));
    let certificate_status: Registry = {
        let status = Arc::clone(&status);
        Arc::new(move |_| *status.lock())
    };
    let connections = Connections::new(certificate_status);
    let old_connection = connect_node(&connections, NodeRole::Manager, 1);
    let anonymous = connect_anonymous(&connections, LOCALHOST);
    connections.recheck();
    assert!(!is_closed(&old_connection));
    *status.lock() = CertificateStatus::Demoted;
    connections.recheck();
    assert!(is_closed(&old_connection) && !is_closed(&anonymous));
    // The demoted manager reconnects to request a worker certificate, which must be possible.
    let new_connection = connect_node(&connections, NodeRole::Manager, 1);
    connections.recheck();
    assert!(!is_closed(&new_connection));
    *status.lock() = CertificateStatus::Removed;
    connections.recheck();
    assert!(is_closed(&new_connection));
}
