//! Packet encryption: the first of the managers' keys encrypts, all of them decrypt.
//!
//! A packet consists of a header (1 byte version, 4 bytes key hint), a nonce (24 bytes) and the
//! XChaCha20-Poly1305 ciphertext, which also authenticates the header. Keys overlap during a
//! rotation: the next key decrypts before it encrypts, and the previous one for some time after.

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use datapath_client::GossipKey;
use rand::RngExt;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

/// Bytes that encryption adds.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + NONCE_BYTES + TAG_BYTES;

/// Shortest key in bytes, which is the length of gossip keys in Docker's swarm mode.
pub const KEY_BYTES_MIN: usize = 16;

const VERSION: u8 = 1;
const HINT_BYTES: usize = 4;
const HEADER_BYTES: usize = 1 + HINT_BYTES;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// The start of a nonce that offers short packets. Its other 18 bytes are random.
const SHORT_PACKETS_MARK: &[u8] = b"short1";

// These labels are part of the protocol: all nodes must derive the same values with them.
const HINT_LABEL: &[u8] = b"swarm gossip 1: hint ";
const CIPHER_LABEL: &[u8] = b"swarm gossip 1: key ";
const SIGNATURE_LABEL: &[u8] = b"swarm gossip 1: signature ";

#[derive(Default)]
pub struct Keyring {
    keys: Vec<Key>,
}

struct Key {
    /// Lets a receiver select the key without trying all of them.
    hint: [u8; HINT_BYTES],
    cipher: XChaCha20Poly1305,
}

/// A key shorter than [`KEY_BYTES_MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a gossip key has {0} bytes, at least {KEY_BYTES_MIN} are needed")]
pub struct ShortKeyError(usize);

impl Key {
    /// Derives hint and cipher, because the managers' key can have any length and other uses.
    fn derive(key: &GossipKey) -> Result<Self, ShortKeyError> {
        if key.0.len() < KEY_BYTES_MIN {
            return Err(ShortKeyError(key.0.len()));
        }
        let digest = |label: &[u8]| -> Zeroizing<[u8; 32]> {
            let hasher = Sha256::new().chain_update(label).chain_update(&*key.0);
            Zeroizing::new(hasher.finalize().into())
        };
        let hint = *digest(HINT_LABEL).first_chunk().expect("a digest is longer than a hint");
        let cipher_key = digest(CIPHER_LABEL);
        Ok(Self { hint, cipher: XChaCha20Poly1305::new((&*cipher_key).into()) })
    }
}

impl Keyring {
    /// Creates a keyring. The first key encrypts.
    pub fn new(keys: &[GossipKey]) -> Result<Self, ShortKeyError> {
        Ok(Self { keys: keys.iter().map(Key::derive).collect::<Result<_, _>>()? })
    }

    /// Encrypts a message; `None` without a key, or if the message is too long for the cipher.
    pub fn seal(&self, content: &[u8], random: &mut impl RngExt) -> Option<Vec<u8>> {
        let mut nonce: [u8; NONCE_BYTES] = random.random();
        nonce[..SHORT_PACKETS_MARK.len()].copy_from_slice(SHORT_PACKETS_MARK);
        self.seal_with(content, nonce)
    }

    pub(super) fn seal_with(&self, content: &[u8], nonce: [u8; NONCE_BYTES]) -> Option<Vec<u8>> {
        let key = self.keys.first()?;
        let mut packet = Vec::with_capacity(content.len() + OVERHEAD_BYTES);
        packet.push(VERSION);
        packet.extend_from_slice(&key.hint);
        let payload = Payload { msg: content, aad: &packet };
        let sealed = key.cipher.encrypt(&XNonce::from(nonce), payload).ok()?;
        packet.extend_from_slice(&nonce);
        packet.extend_from_slice(&sealed);
        Some(packet)
    }

    /// Decrypts a packet; `None` if none of the keys fits.
    pub fn open(&self, packet: &[u8]) -> Option<Vec<u8>> {
        let (header, rest) = packet.split_first_chunk::<HEADER_BYTES>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_BYTES>()?;
        if header[0] != VERSION {
            return None;
        }
        let has_hint = |key: &&Key| key.hint == header[1..];
        let decrypt = |key: &Key| {
            let payload = Payload { msg: sealed, aad: header };
            key.cipher.decrypt(&XNonce::from(*nonce), payload).ok()
        };
        self.keys.iter().filter(has_hint).find_map(decrypt)
    }

    /// Authenticates a message without encrypting it; `None` without a key.
    pub(super) fn sign(&self, content: &[u8]) -> Option<Vec<u8>> {
        let payload = Payload { msg: &[], aad: content };
        self.keys.first()?.cipher.encrypt(&signature_nonce(content), payload).ok()
    }

    /// Whether one of the keys has made this signature for the message.
    pub(super) fn verify(&self, content: &[u8], signature: &[u8]) -> bool {
        let nonce = signature_nonce(content);
        let has_signed = |key: &Key| {
            key.cipher.decrypt(&nonce, Payload { msg: signature, aad: content }).is_ok()
        };
        self.keys.iter().any(has_signed)
    }
}

/// The nonce is a digest of the message, so it need not be sent, and no two messages share one.
fn signature_nonce(content: &[u8]) -> XNonce {
    let digest = Sha256::new().chain_update(SIGNATURE_LABEL).chain_update(content).finalize();
    XNonce::from(*digest.first_chunk::<NONCE_BYTES>().expect("a digest is longer than a nonce"))
}

/// Whether the sender of a sealed packet can read short ones. The nonce says so, because it is
/// authenticated and can have any value.
pub(super) fn offers_short_packets(packet: &[u8]) -> bool {
    packet.get(HEADER_BYTES..).is_some_and(|nonce| nonce.starts_with(SHORT_PACKETS_MARK))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    /// A keyring with one key for each byte, which fills that key.
    fn ring(fill_bytes: &[u8]) -> Keyring {
        let key = |byte: &u8| GossipKey(Zeroizing::new(vec![*byte; KEY_BYTES_MIN]));
        Keyring::new(&fill_bytes.iter().map(key).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn nodes_communicate_during_key_rotation() {
        let mut random = StdRng::seed_from_u64(1);
        // Three steps of a rotation; the first key encrypts. Nodes differ by at most one step.
        let steps = [ring(&[2, 1, 3]), ring(&[2, 3, 1]), ring(&[3, 2, 4])];
        for pair in steps.windows(2) {
            for (from, to) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                let packet = from.seal(b"hello", &mut random).unwrap();
                assert_eq!(packet.len(), b"hello".len() + OVERHEAD_BYTES);
                assert_eq!(to.open(&packet).unwrap(), b"hello");
                assert!(to.verify(b"hello", &from.sign(b"hello").unwrap()));
            }
        }
    }

    #[test]
    fn packets_with_wrong_key_or_changes_are_rejected() {
        let mut random = StdRng::seed_from_u64(1);
        let packet = ring(&[1]).seal(b"hello", &mut random).unwrap();
        assert_eq!(ring(&[2, 3]).open(&packet), None);
        assert!(!ring(&[2, 3]).verify(b"hello", &ring(&[1]).sign(b"hello").unwrap()));
        for at in 0..packet.len() {
            let mut changed = packet.clone();
            changed[at] ^= 1;
            assert_eq!(ring(&[1]).open(&changed), None, "{at}");
            assert_eq!(ring(&[1]).open(&packet[..at]), None, "{at}");
        }
    }

    #[test]
    fn missing_and_short_keys_are_rejected() {
        assert_eq!(Keyring::default().seal(b"hello", &mut StdRng::seed_from_u64(1)), None);
        assert!(Keyring::new(&[GossipKey(Zeroizing::new(vec![1; KEY_BYTES_MIN - 1]))]).is_err());
    }
}
