//! Encrypted messages (envelopes) for a single receiver, using X25519 with an ephemeral key for
//! each. `context` identifies the content: it is authenticated, but not part of the envelope.
//!
//! Layout: ciphertext, tag (16 bytes), public key of the sender (32 bytes). The encryption key is
//! SHA-256(label, shared secret, sender's key, receiver's key). It encrypts a single envelope, so
//! the nonce is zero.

use sha2::{Digest as _, Sha256};
use x25519_dalek::{PublicKey, SharedSecret, StaticSecret};
use zeroize::Zeroizing;

use crate::{Cipher, Error, KEY_LEN, NONCE_LEN, Plain, TAG_LEN, random};

const LABEL: &[u8] = b"swarm sealed content 1";
const NONCE: [u8; NONCE_LEN] = [0; NONCE_LEN];

/// Private key of a receiver. Exists in memory only.
#[derive(derive_more::Debug)]
#[debug("OpenKey({public:?})")]
pub struct OpenKey {
    secret: StaticSecret,
    public: PublicKey,
}

impl OpenKey {
    pub fn generate() -> Result<Self, Error> {
        let bytes = Zeroizing::new(random::<KEY_LEN>()?);
        let secret = StaticSecret::from(*bytes);
        let public = PublicKey::from(&secret);
        Ok(Self { secret, public })
    }

    /// The public key that senders use.
    pub fn seal_key(&self) -> SealKey {
        SealKey(self.public)
    }

    /// Decrypts an envelope. Fails if it is damaged, or was sealed for another key or context.
    pub fn open(&self, context: &[u8], envelope: &[u8]) -> Result<Plain, Error> {
        let (rest, sender_bytes) = envelope.split_last_chunk::<KEY_LEN>().ok_or(Error::Unopened)?;
        let (ciphertext, tag) = rest.split_last_chunk::<TAG_LEN>().ok_or(Error::Unopened)?;
        let sender = PublicKey::from(*sender_bytes);
        let shared = self.secret.diffie_hellman(&sender);
        let mut plain = Zeroizing::new(ciphertext.to_vec());
        cipher(&shared, &sender, &self.public)?.decrypt(&NONCE, context, &mut plain, tag)?;
        Ok(plain)
    }
}

/// Public key of a receiver. Only the owner of the [`OpenKey`] can decrypt what it encrypts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealKey(PublicKey);

impl SealKey {
    /// The key in its wire format.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        self.0.as_bytes().to_vec()
    }

    /// Encrypts content in place, so that no plaintext remains, and returns the envelope.
    ///
    /// # Errors
    /// There are no random bytes, or the public key is weak, which gives [`Error::Unopened`].
    pub fn seal(self, context: &[u8], mut plain: Plain) -> Result<Vec<u8>, Error> {
        let bytes = Zeroizing::new(random::<KEY_LEN>()?);
        let secret = StaticSecret::from(*bytes);
        let sender = PublicKey::from(&secret);
        let shared = secret.diffie_hellman(&self.0);
        let tag = cipher(&shared, &sender, &self.0)?.encrypt(&NONCE, context, &mut plain)?;
        let mut envelope = std::mem::take(&mut *plain);
        envelope.extend_from_slice(&tag);
        envelope.extend_from_slice(sender.as_bytes());
        Ok(envelope)
    }
}

impl TryFrom<&[u8]> for SealKey {
    type Error = Error;

    fn try_from(bytes: &[u8]) -> Result<Self, Error> {
        let key: [u8; KEY_LEN] = bytes.try_into().map_err(|_| Error::Key(bytes.len()))?;
        Ok(Self(PublicKey::from(key)))
    }
}

fn cipher(
    shared: &SharedSecret,
    sender: &PublicKey,
    receiver: &PublicKey,
) -> Result<Cipher, Error> {
    // With a key of small order, anyone could compute the shared secret.
    if !shared.was_contributory() {
        return Err(Error::Unopened);
    }
    let mut digest = Sha256::new();
    digest.update(LABEL);
    digest.update(shared.as_bytes());
    digest.update(sender.as_bytes());
    digest.update(receiver.as_bytes());
    let mut key = Zeroizing::new([0; KEY_LEN]);
    digest.finalize_into((&mut *key).into());
    Ok(Cipher::new(&key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(text: &str) -> Plain {
        Zeroizing::new(text.as_bytes().to_vec())
    }

    #[test]
    fn envelope_opens_only_with_its_key_and_context() {
        let key = OpenKey::generate().unwrap();
        let other_key = OpenKey::generate().unwrap();
        let sealed = key.seal_key().seal(b"db", plain("hunter2")).unwrap();
        assert!(!sealed.windows(7).any(|window| window == b"hunter2"));
        assert_eq!(key.open(b"db", &sealed).unwrap().as_slice(), b"hunter2");
        assert_eq!(other_key.open(b"db", &sealed), Err(Error::Unopened));
        assert_eq!(key.open(b"web", &sealed), Err(Error::Unopened));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(key.open(b"db", &changed), Err(Error::Unopened), "byte {at}");
            assert_eq!(key.open(b"db", &sealed[..at]), Err(Error::Unopened));
        }
    }

    #[test]
    fn seal_key_roundtrips_and_rejects_weak_keys() {
        let key = OpenKey::generate().unwrap();
        let key_bytes = key.seal_key().to_bytes();
        let sealed = SealKey::try_from(&key_bytes[..]).unwrap().seal(b"", plain("x"));
        assert_eq!(key.open(b"", &sealed.unwrap()).unwrap().as_slice(), b"x");
        assert_eq!(SealKey::try_from(&key_bytes[1..]), Err(Error::Key(31)));
        // Zero is a point of small order.
        let weak = SealKey::try_from(&[0; 32][..]).unwrap();
        assert_eq!(weak.seal(b"", plain("x")), Err(Error::Unopened));
    }
}
