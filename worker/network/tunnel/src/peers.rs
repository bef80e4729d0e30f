//! WireGuard keys and sessions.
//!
//! A *link* has the WireGuard sessions between one own key and one key of a peer. Packets use the
//! first established link. Handshakes start on both sides, because a restarted node could otherwise
//! wait 15 s until its peer gives up the old session.
//!
//! While this node changes from key A to key B, it has two links to a peer with key P:
//!
//! ```text
//! own keys   links, the preferred first   packets use
//! A, B       A-P, B-P                     A-P
//! B, A       B-P, A-P                     B-P if its handshake is complete, otherwise A-P
//! ```

use std::fmt;
use std::sync::Arc;

use boringtun::noise::Tunn;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::x25519;
use parking_lot::{Mutex, MutexGuard};
use zeroize::Zeroizing;

use crate::path::Path;

/// Above this rate, the sender of a handshake must first prove its address by returning a cookie.
const HANDSHAKES_PER_SECOND: u64 = 1000;

/// A node's private key. It is generated on the node and never leaves it.
#[derive(Clone, derive_more::Debug)]
#[debug("<private key of {:?}>", self.public())]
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

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A short prefix suffices for logs.
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

pub(crate) struct OwnKey {
    pub(crate) private: PrivateKey,
    pub(crate) public: PublicKey,
    /// Shared by all links of the key, so that the handshake limit applies to all peers together.
    pub(crate) limiter: Arc<RateLimiter>,
}

impl OwnKey {
    pub(crate) fn new(private: PrivateKey) -> Self {
        let public = private.public();
        let limiter = RateLimiter::new(&public.0.into(), HANDSHAKES_PER_SECOND);
        Self { private, public, limiter: Arc::new(limiter) }
    }

    /// Returns the sender of a handshake; `None` if it cannot be decrypted with this key.
    pub(crate) fn initiator(
        &self,
        packet: &boringtun::noise::HandshakeInit<'_>,
    ) -> Option<PublicKey> {
        let public = x25519::PublicKey::from(self.public.0);
        boringtun::noise::handshake::parse_handshake_anon(&self.private.0, &public, packet)
            .ok()
            .map(|handshake| PublicKey(handshake.peer_static_public))
    }
}

/// The sessions between an own key and a key of a peer.
pub(crate) struct Link {
    /// 24-bit identifier of this link, which the peer writes into its packets.
    pub(crate) slot: u32,
    pub(crate) own_key: PublicKey,
    pub(crate) peer_key: PublicKey,
    pub(crate) peer_index: u32,
    /// Shared by all links to the peer.
    pub(crate) path: Arc<Mutex<Path>>,
    sessions: Mutex<Tunn>,
}

impl Link {
    pub(crate) fn new(
        slot: u32,
        own_key: &OwnKey,
        peer_key: PublicKey,
        peer_index: u32,
        path: Arc<Mutex<Path>>,
    ) -> Self {
        let preshared_key = None;
        let persistent_keepalive = None;
        let sessions = Tunn::new(
            own_key.private.0.clone(),
            peer_key.0.into(),
            preshared_key,
            persistent_keepalive,
            slot,
            Some(own_key.limiter.clone()),
        );
        Self {
            slot,
            own_key: own_key.public,
            peer_key,
            peer_index,
            path,
            sessions: Mutex::new(sessions),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Tunn> {
        self.sessions.lock()
    }

    pub(crate) fn is_established(&self) -> bool {
        self.lock().time_since_last_handshake().is_some()
    }
}

/// A peer with all links to it, the preferred one first.
pub(crate) struct Peer {
    pub(crate) links: Vec<Arc<Link>>,
    pub(crate) path: Arc<Mutex<Path>>,
}

impl Peer {
    /// The first established link, so that key rotations lose no packets, or else the first link.
    pub(crate) fn sending_link(&self) -> Option<&Arc<Link>> {
        self.links.iter().find(|link| link.is_established()).or(self.links.first())
    }
}
