//! Connection limits and timeouts.

use std::sync::atomic::AtomicU8;

use futures::task::noop_waker;
use types::ClusterId;

use super::*;
use identity::NodeIdentity;

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

fn node(role: NodeRole, number: u128) -> Option<PeerCertificate> {
    Some(PeerCertificate::Node(NodeIdentity {
        node_id: NodeId::from_number(number),
        role,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp::default(),
    }))
}

fn all_good() -> Connections {
    Connections::new(Arc::new(|_| CertificateStatus::Good))
}

fn is_closed(guard: &ConnectionGuard) -> bool {
    guard.state().is_closed(&noop_waker())
}

#[tokio::test(start_paused = true)]
async fn exceeding_the_limit_closes_the_peers_oldest_connection() {
    let connections = all_good();
    let now = Instant::now();
    let other = connections.enter(node(NodeRole::Worker, 2), HERE, now);
    let first = connections.enter(node(NodeRole::Worker, 1), HERE, now);
    let rest: Vec<_> = (1..PER_PEER_MAX)
        .map(|_| connections.enter(node(NodeRole::Worker, 1), HERE, now))
        .collect();
    assert!(!is_closed(&first));
    let newest = connections.enter(node(NodeRole::Worker, 1), HERE, now);
    assert!(is_closed(&first));
    assert!(!rest.iter().chain([&newest, &other]).any(is_closed));
    drop((first, rest, newest, other));
    assert_eq!(connections.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn anonymous_limit_does_not_affect_nodes() {
    let connections = all_good();
    let now = Instant::now();
    let worker = connections.enter(node(NodeRole::Worker, 1), HERE, now);
    let manager = connections.enter(node(NodeRole::Manager, 2), HERE, now);
    let anonymous: Vec<_> = (0..2000u32)
        .map(|number| connections.enter(None, IpAddr::from(number.to_be_bytes()), now))
        .collect();
    assert!(!is_closed(&worker) && !is_closed(&manager));
    let open = anonymous.iter().filter(|connection| !is_closed(connection)).count();
    assert_eq!(open, ANONYMOUS_MAX);
    let same: Vec<_> = (0..200).map(|_| connections.enter(None, HERE, now)).collect();
    let open = same.iter().filter(|connection| !is_closed(connection)).count();
    assert_eq!(open, ANONYMOUS_PER_ADDRESS_MAX);
}

#[tokio::test(start_paused = true)]
async fn idle_and_anonymous_connections_expire() {
    let connections = all_good();
    let now = Instant::now();
    let clock = Timestamp::default();
    let idle = connections.enter(node(NodeRole::Worker, 1), HERE, now);
    let asking = connections.enter(node(NodeRole::Worker, 1), HERE, now);
    let anonymous = connections.enter(None, HERE, now);
    let manager = connections.enter(node(NodeRole::Manager, 2), HERE, now);
    asking.state().note_request();
    anonymous.state().note_request();
    connections.expire(now + FIRST_REQUEST_MAX, clock);
    assert!(is_closed(&idle));
    assert!(!is_closed(&asking) && !is_closed(&anonymous) && !is_closed(&manager));
    connections.expire(now + ANONYMOUS_LIFE_MAX, clock);
    assert!(is_closed(&anonymous));
    assert!(!is_closed(&asking) && !is_closed(&manager));
}

#[tokio::test(start_paused = true)]
async fn revocation_closes_only_older_connections() {
    let status = Arc::new(AtomicU8::new(0));
    let registry: Registry = {
        let status = Arc::clone(&status);
        Arc::new(move |_| match status.load(Ordering::Relaxed) {
            0 => CertificateStatus::Good,
            1 => CertificateStatus::Demoted,
            _ => CertificateStatus::Removed,
        })
    };
    let connections = Connections::new(registry);
    let now = Instant::now();
    let before = connections.enter(node(NodeRole::Manager, 1), HERE, now);
    let anonymous = connections.enter(None, HERE, now);
    connections.recheck();
    assert!(!is_closed(&before));
    status.store(1, Ordering::Relaxed);
    connections.recheck();
    assert!(is_closed(&before) && !is_closed(&anonymous));
    // The demoted manager reconnects to request a worker certificate, which must be possible.
    let after = connections.enter(node(NodeRole::Manager, 1), HERE, now);
    connections.recheck();
    assert!(!is_closed(&after));
    status.store(2, Ordering::Relaxed);
    connections.recheck();
    assert!(is_closed(&after));
}
