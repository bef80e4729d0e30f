//! Request rate limits per peer. Managers and local users are not limited.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::time::Instant;
use types::{ClientId, NodeId, NodeRole};

use super::{CallerIdentity, Origin};
use crate::limits::{Bucket, subscriber};

/// The limit without a certificate, per address. A node needs two requests to join.
const ANONYMOUS: Limit = Limit { burst: 200, per_second: 50 };
/// The limit per worker or client. An agent sends a few requests per minute.
const AUTHENTICATED: Limit = Limit { burst: 1000, per_second: 200 };
/// Maximum number of tracked peers, about 100 bytes each.
const PEERS_MAX: usize = 16_384;

struct Limit {
    burst: u32,
    per_second: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum PeerKey {
    /// An IPv4 address, or the /64 network of an IPv6 address, which one subscriber controls.
    Address(IpAddr),
    Node(NodeId),
    Client(ClientId),
}

/// Token buckets of all recent peers.
#[derive(Debug, Default)]
pub(super) struct Rates {
    buckets: Mutex<HashMap<PeerKey, Bucket>>,
}

impl Rates {
    /// Counts a request. Returns false if its peer exceeds the limit.
    pub(super) fn allow(&self, origin: &Origin, now: Instant) -> bool {
        let (key, limit) = match &origin.peer {
            CallerIdentity::Local(_) => return true,
            CallerIdentity::Node(node) if node.role == NodeRole::Manager => return true,
            CallerIdentity::Node(node) => (PeerKey::Node(node.node_id), AUTHENTICATED),
            CallerIdentity::Client(client) => (PeerKey::Client(client.client_id), AUTHENTICATED),
            CallerIdentity::Anonymous => match origin.remote_addr {
                Some(addr) => (PeerKey::Address(subscriber(addr.ip())), ANONYMOUS),
                // Anonymous callers connect through TCP, so they always have an address.
                None => return true,
            },
        };
        let mut buckets = self.buckets.lock();
        if buckets.len() >= PEERS_MAX && !buckets.contains_key(&key) {
            // A full bucket equals a new one, so removing it loses nothing.
            buckets.retain(|_, bucket| !bucket.is_full(now));
            if buckets.len() >= PEERS_MAX {
                // Only a distributed flood has this many active peers, so new ones are denied.
                return false;
            }
        }
        let new_bucket = || Bucket::new(limit.burst, limit.per_second, now);
        buckets.entry(key).or_insert_with(new_bucket).take(now)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use identity::NodeIdentity;
    use types::{ClusterId, Timestamp};

    use super::*;

    fn anonymous(addr: [u8; 4]) -> Origin {
        Origin {
            peer: CallerIdentity::Anonymous,
            remote_addr: Some((Ipv4Addr::from(addr), 1).into()),
            forwarded_by: None,
        }
    }

    fn node(role: NodeRole) -> Origin {
        Origin {
            peer: CallerIdentity::Node(NodeIdentity {
                node_id: NodeId::from_number(1),
                role,
                cluster_id: ClusterId::from_number(1),
                cert_not_before: Timestamp::default(),
                cert_not_after: Timestamp::default(),
            }),
            ..anonymous([10, 0, 0, 9])
        }
    }

    #[test]
    fn rate_limit_is_independent_per_peer() {
        let rates = Rates::default();
        let now = Instant::now();
        let sent = 5000;
        let allowed = |origin: &Origin| (0..sent).filter(|_| rates.allow(origin, now)).count();
        assert_eq!(allowed(&anonymous([10, 0, 0, 1])), ANONYMOUS.burst as usize);
        assert_eq!(allowed(&anonymous([10, 0, 0, 2])), ANONYMOUS.burst as usize);
        assert_eq!(allowed(&node(NodeRole::Worker)), AUTHENTICATED.burst as usize);
        assert_eq!(allowed(&node(NodeRole::Manager)), sent);
        let later = now + std::time::Duration::from_secs(1);
        assert!(rates.allow(&anonymous([10, 0, 0, 1]), later));
    }

    #[test]
    fn tracked_peers_are_bounded_and_idle_ones_evicted() {
        let rates = Rates::default();
        let now = Instant::now();
        let peer = |number: usize| anonymous(u32::try_from(number).unwrap().to_be_bytes());
        for number in 0..PEERS_MAX {
            assert!(rates.allow(&peer(number), now));
        }
        assert!(!rates.allow(&peer(PEERS_MAX), now));
        // All buckets are full again by then, so the new peer evicts them.
        let later = now + std::time::Duration::from_secs(60);
        assert!(rates.allow(&peer(PEERS_MAX), later));
        assert_eq!(rates.buckets.lock().len(), 1);
    }
}
