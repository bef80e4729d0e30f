//! WireGuard keys and sessions.
//!
//! A *link* has the sessions between one own key and one key of a peer. Packets use the first link
//! that is ready. Handshakes start on both sides, because a restarted node could otherwise wait
//! 15 s until its peer gives up the old session.
//!
//! While this node changes from key A to key B, it has two links to a peer with key P:
//!
//! ```text
//! own keys   links, the preferred first   packets use
//! A, B       A-P, B-P                     A-P
//! B, A       B-P, A-P                     B-P if its handshake is complete, otherwise A-P
//! ```

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use boringtun::noise::Tunn;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::x25519;
use parking_lot::{Mutex, MutexGuard};
use zeroize::Zeroizing;

/// Handshakes per second that are answered without a cookie (WireGuard section 5.3).
const HANDSHAKES_PER_SECOND: u64 = 1000;

/// A node's private key. It is generated on the node and never leaves it.
#[derive(Clone)]
pub struct PrivateKey(x25519::StaticSecret);

impl PrivateKey {
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *bytes).expect("the kernel's random source answers once booted");
        Self::from_bytes(&bytes)
    }

    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        Self(x25519::StaticSecret::from(*bytes))
    }

    /// The bytes of the key, for storing it.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.0.to_bytes())
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(x25519::PublicKey::from(&self.0).to_bytes())
    }
}

/// Compares the public keys.
impl PartialEq for PrivateKey {
    fn eq(&self, other: &Self) -> bool {
        self.public() == other.public()
    }
}

impl Eq for PrivateKey {}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<private key of {:?}>", self.public())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A private key of this node in use.
pub(crate) struct OwnKey {
    pub(crate) secret: PrivateKey,
    pub(crate) public: PublicKey,
    /// Shared by all links of the key, so that the handshake limit applies to all peers together.
    pub(crate) limiter: Arc<RateLimiter>,
}

impl OwnKey {
    pub(crate) fn new(secret: PrivateKey) -> Self {
        let public = secret.public();
        let limiter = RateLimiter::new(&public.0.into(), HANDSHAKES_PER_SECOND);
        Self { secret, public, limiter: Arc::new(limiter) }
    }

    /// Returns the sender of a handshake addressed to this key.
    pub(crate) fn initiator(
        &self,
        packet: &boringtun::noise::HandshakeInit<'_>,
    ) -> Option<PublicKey> {
        let public = x25519::PublicKey::from(self.public.0);
        boringtun::noise::handshake::parse_handshake_anon(&self.secret.0, &public, packet)
            .ok()
            .map(|handshake| PublicKey(handshake.peer_static_public))
    }
}

/// Sessions between one local and one remote key.
pub(crate) struct Link {
    /// 24-bit identifier of this link, which the peer writes into its packets.
    pub(crate) slot: u32,
    pub(crate) ours: PublicKey,
    pub(crate) theirs: PublicKey,
    /// The number of the peer in the cluster.
    pub(crate) peer: u32,
    pub(crate) endpoint: ArcSwap<SocketAddr>,
    tunn: Mutex<Tunn>,
}

impl Link {
    pub(crate) fn new(
        slot: u32,
        ours: &OwnKey,
        theirs: PublicKey,
        peer: u32,
        endpoint: SocketAddr,
    ) -> Self {
        let preshared_key = None;
        let persistent_keepalive = None;
        let tunn = Tunn::new(
            ours.secret.0.clone(),
            theirs.0.into(),
            preshared_key,
            persistent_keepalive,
            slot,
            Some(ours.limiter.clone()),
        );
        Self {
            slot,
            ours: ours.public,
            theirs,
            peer,
            endpoint: ArcSwap::from_pointee(endpoint),
            tunn: Mutex::new(tunn),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Tunn> {
        self.tunn.lock()
    }

    pub(crate) fn is_established(&self) -> bool {
        self.lock().time_since_last_handshake().is_some()
    }
}

/// A peer with all links to it, the preferred one first.
pub(crate) struct Peer {
    pub(crate) links: Vec<Arc<Link>>,
}

impl Peer {
    /// The link for sending: the first one with a session, so that key rotations lose no packets.
    pub(crate) fn sending_link(&self) -> Option<&Arc<Link>> {
        let ready = self.links.iter().find(|link| link.is_established());
        ready.or(self.links.first())
    }
}
