//! Encrypted values (envelopes) for the managers' store, under a key that all managers share.
//! `context` identifies the content: it is authenticated, but not part of the envelope.
//!
//! Layout: ciphertext, tag (16 bytes), nonce (24 bytes).

use std::fmt;

use zeroize::Zeroizing;

use crate::{Cipher, Error, KEY_LEN, NONCE_LEN, Plain, TAG_LEN, random};

/// Key that encrypts and decrypts content in the store.
pub struct StoreKey(Cipher);

impl StoreKey {
    /// Difference in length between an envelope and its content, in bytes.
    pub const OVERHEAD_BYTES: usize = TAG_LEN + NONCE_LEN;

    /// Generates the bytes of a new key, to be stored. `try_from` turns them into a `StoreKey`.
    pub fn generate() -> Result<Plain, Error> {
        let bytes = Zeroizing::new(random::<KEY_LEN>()?);
        Ok(Zeroizing::new(bytes.to_vec()))
    }

    /// Encrypts content in place.
    pub fn seal(&self, context: &[u8], mut plain: Plain) -> Result<Vec<u8>, Error> {
        let nonce = random::<NONCE_LEN>()?;
        let tag = self.0.encrypt(&nonce, context, &mut plain)?;
        let mut sealed = std::mem::take(&mut *plain);
        sealed.extend_from_slice(&tag);
        sealed.extend_from_slice(&nonce);
        Ok(sealed)
    }

    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Plain, Error> {
        let (rest, nonce) = sealed.split_last_chunk().ok_or(Error::Unopened)?;
        let (content, tag) = rest.split_last_chunk().ok_or(Error::Unopened)?;
        let mut plain = Zeroizing::new(content.to_vec());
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

impl fmt::Debug for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_opens_only_with_its_key_and_context() {
        let key = StoreKey::try_from(&StoreKey::generate().unwrap()[..]).unwrap();
        let other_key = StoreKey::try_from(&StoreKey::generate().unwrap()[..]).unwrap();
        let sealed = key.seal(b"secret x 1", Zeroizing::new(b"hunter2".to_vec())).unwrap();
        assert_eq!(sealed.len(), b"hunter2".len() + StoreKey::OVERHEAD_BYTES);
        assert_eq!(key.open(b"secret x 1", &sealed).unwrap().as_slice(), b"hunter2");
        assert_eq!(key.open(b"secret x 2", &sealed), Err(Error::Unopened));
        assert_eq!(other_key.open(b"secret x 1", &sealed), Err(Error::Unopened));
        assert_eq!(key.open(b"", &sealed[..5]), Err(Error::Unopened));
        assert_eq!(StoreKey::try_from(&[1, 2][..]).unwrap_err(), Error::Key(2));
    }
}
