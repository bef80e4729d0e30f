//! Connection limits and timeouts.

use futures::task::noop_waker;
use types::ClusterId;

use super::*;
use identity::NodeIdentity;

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// The certificate of a node, as `register` takes it. `None` there is an anonymous connection.
fn node(role: NodeRole, number: u128) -> Option<PeerCertificate> {
    Some(PeerCertificate::Node(NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp::default(),
    }))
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
    let now = Instant::now();
    let other_peer = connections.register(node(NodeRole::Worker, 2), LOCALHOST, now);
    let oldest = connections.register(node(NodeRole::Worker, 1), LOCALHOST, now);
    let rest: Vec<_> = (1..PER_PEER_MAX)
        .map(|_| connections.register(node(NodeRole::Worker, 1), LOCALHOST, now))
        .collect();
    assert!(!is_closed(&oldest));
    let newest = connections.register(node(NodeRole::Worker, 1), LOCALHOST, now);
    assert!(is_closed(&oldest));
    assert!(!rest.iter().chain([&newest, &other_peer]).any(is_closed));
    drop((oldest, rest, newest, other_peer));
    assert_eq!(connections.count(), 0, "dropping a guard unregisters its connection");
}

#[tokio::test(start_paused = true)]
async fn anonymous_limit_does_not_affect_nodes() {
    let connections = accepting_all_certificates();
    let now = Instant::now();
    let worker = connections.register(node(NodeRole::Worker, 1), LOCALHOST, now);
    let manager = connections.register(node(NodeRole::Manager, 2), LOCALHOST, now);
    let anonymous: Vec<_> = (0..2000u32)
        .map(|number| connections.register(None, IpAddr::from(number.to_be_bytes()), now))
        .collect();
    assert!(!is_closed(&worker) && !is_closed(&manager));
    let open = anonymous.iter().filter(|connection| !is_closed(connection)).count();
    assert_eq!(open, ANONYMOUS_MAX);
    let from_one_address: Vec<_> =
        (0..200).map(|_| connections.register(None, LOCALHOST, now)).collect();
    let open = from_one_address.iter().filter(|connection| !is_closed(connection)).count();
    assert_eq!(open, ANONYMOUS_PER_ADDRESS_MAX);
}

#[tokio::test(start_paused = true)]
async fn idle_and_anonymous_connections_expire() {
    let connections = accepting_all_certificates();
    let now = Instant::now();
    let wall_clock = Timestamp::default();
    let idle = connections.register(node(NodeRole::Worker, 1), LOCALHOST, now);
    let active = connections.register(node(NodeRole::Worker, 1), LOCALHOST, now);
    let anonymous = connections.register(None, LOCALHOST, now);
    let manager = connections.register(node(NodeRole::Manager, 2), LOCALHOST, now);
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
    let registry: Registry = {
        let status = Arc::clone(&status);
        Arc::new(move |_| *status.lock())
    };
    let connections = Connections::new(registry);
    let now = Instant::now();
    let old_connection = connections.register(node(NodeRole::Manager, 1), LOCALHOST, now);
    let anonymous = connections.register(None, LOCALHOST, now);
    connections.recheck();
    assert!(!is_closed(&old_connection));
    *status.lock() = CertificateStatus::Demoted;
    connections.recheck();
    assert!(is_closed(&old_connection) && !is_closed(&anonymous));
    // The demoted manager reconnects to request a worker certificate, which must be possible.
    let new_connection = connections.register(node(NodeRole::Manager, 1), LOCALHOST, now);
    connections.recheck();
    assert!(!is_closed(&new_connection));
    *status.lock() = CertificateStatus::Removed;
    connections.recheck();
    assert!(is_closed(&new_connection));
}
