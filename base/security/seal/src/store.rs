//! Encrypted values (envelopes) for the managers' store, under a key that all managers share.
//! `context` identifies the content: it is authenticated, but not part of the envelope.
//!
//! Layout: ciphertext, tag (16 bytes), nonce (24 bytes).

use zeroize::Zeroizing;

use crate::{Cipher, Error, KEY_LEN, NONCE_LEN, Plain, TAG_LEN, random};

/// Key that encrypts and decrypts content in the store.
#[derive(derive_more::Debug)]
#[debug("StoreKey(..)")]
pub struct StoreKey(Cipher);

impl StoreKey {
    /// Difference in length between an envelope and its content, in bytes.
    pub const OVERHEAD_BYTES: usize = TAG_LEN + NONCE_LEN;

    /// Generates the bytes of a new key, to be stored. `try_from` turns them into a `StoreKey`.
    pub fn generate() -> Result<Plain, Error> {
        let bytes = Zeroizing::new(random::<KEY_LEN>()?);
        Ok(Zeroizing::new(bytes.to_vec()))
    }

    /// Encrypts content in place, so that no plaintext remains, and returns the envelope.
    pub fn seal(&self, context: &[u8], mut plain: Plain) -> Result<Vec<u8>, Error> {
        let nonce = random::<NONCE_LEN>()?;
        let tag = self.0.encrypt(&nonce, context, &mut plain)?;
        // The buffer now holds ciphertext, which needs no wiping.
        let mut envelope = std::mem::take(&mut *plain);
        envelope.extend_from_slice(&tag);
        envelope.extend_from_slice(&nonce);
        Ok(envelope)
    }

    /// Decrypts an envelope. Fails if it is damaged, or was sealed with another key or context.
    pub fn open(&self, context: &[u8], envelope: &[u8]) -> Result<Plain, Error> {
        let (rest, nonce) = envelope.split_last_chunk().ok_or(Error::Unopened)?;
        let (ciphertext, tag) = rest.split_last_chunk().ok_or(Error::Unopened)?;
        let mut plain = Zeroizing::new(ciphertext.to_vec());
        self.0.decrypt(nonce, context, &mut plain, tag)?;
        Ok(plain)
    }
}

impl TryFrom<&[u8]> for StoreKey {
    type Error = Error;

    fn try_from(bytes: &[u8]) -> Result<Self, Error> {
        let key = bytes.try_into().map_err(|_| Error::Key(bytes.len()))?;
        Ok(Self(Cipher::new(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_opens_only_with_its_key_and_context() {
        let new_key = || StoreKey::try_from(&StoreKey::generate().unwrap()[..]).unwrap();
        let key = new_key();
        let other_key = new_key();
        let envelope = key.seal(b"secret x 1", Zeroizing::new(b"hunter2".to_vec())).unwrap();
        assert_eq!(envelope.len(), b"hunter2".len() + StoreKey::OVERHEAD_BYTES);
        assert_eq!(key.open(b"secret x 1", &envelope).unwrap().as_slice(), b"hunter2");
        assert_eq!(key.open(b"secret x 2", &envelope), Err(Error::Unopened));
        assert_eq!(other_key.open(b"secret x 1", &envelope), Err(Error::Unopened));
        assert_eq!(key.open(b"", &envelope[..5]), Err(Error::Unopened));
        assert_eq!(StoreKey::try_from(&[1, 2][..]).unwrap_err(), Error::Key(2));
    }
}
