//! Encryption of the log and snapshots.
//!
//! To *seal* a record is to encrypt and authenticate it, and to *open* it is the reverse. The
//! cipher is XChaCha20-Poly1305 with a random 24-byte nonce, so no counter has to survive a crash.
//! The name of the record is authenticated too: a record that was moved does not decrypt.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use seal::Cipher;
use zeroize::Zeroizing;

/// Length of the nonce before each record.
pub(crate) const NONCE_BYTES: usize = 24;
/// Length of the authentication tag after each record.
const TAG_BYTES: usize = 16;
const KEY_BYTES: usize = 32;

/// The key that encrypts log and snapshots. Wiped when dropped and never printed.
#[derive(Clone, derive_more::Debug)]
#[debug("DataKey(..)")]
pub struct DataKey(Zeroizing<[u8; KEY_BYTES]>);

impl DataKey {
    #[must_use]
    pub fn new(bytes: [u8; KEY_BYTES]) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

/// The record does not decrypt: the key is wrong or the record is corrupted.
#[derive(Debug, thiserror::Error)]
#[error("decryption failed")]
pub(crate) struct DecryptError;

/// Encrypts with one key, and decrypts with it and older ones.
pub(crate) struct Sealer {
    primary: Cipher,
    older: Vec<Cipher>,
}

impl Sealer {
    pub(crate) fn new(primary: &DataKey, older: &[DataKey]) -> Self {
        let cipher = |key: &DataKey| Cipher::new(&key.0);
        Self { primary: cipher(primary), older: older.iter().map(cipher).collect() }
    }

    /// A sealer without older keys.
    pub(crate) fn with_key(key: &DataKey) -> Self {
        Self::new(key, &[])
    }

    /// Encrypts `plain` as the record `name`: nonce, ciphertext, tag.
    pub(crate) fn seal(&self, name: &[u8], plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut sealed = Vec::with_capacity(NONCE_BYTES + plain.len() + TAG_BYTES);
        sealed.extend_from_slice(plain);
        let nonce = self.seal_in_place(name, &mut sealed)?;
        sealed.splice(..0, nonce);
        Ok(sealed)
    }

    /// Like [`Self::seal`] without a copy: `plain` becomes ciphertext and tag. Returns the nonce.
    pub(crate) fn seal_in_place(
        &self,
        name: &[u8],
        plain: &mut Vec<u8>,
    ) -> io::Result<[u8; NONCE_BYTES]> {
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce)
            .map_err(|error| io::Error::other(format!("random nonce: {error}")))?;
        let tag = self
            .primary
            .encrypt(&nonce, name, plain)
            .map_err(|_| io::Error::other("record too large to encrypt"))?;
        plain.extend_from_slice(&tag);
        Ok(nonce)
    }

    /// Decrypts the record `name`.
    pub(crate) fn open(&self, name: &[u8], sealed: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let (nonce, rest) = sealed.split_first_chunk().ok_or(DecryptError)?;
        let (ciphertext, tag) = rest.split_last_chunk().ok_or(DecryptError)?;
        let mut content = ciphertext.to_vec();
        // The tag is verified first, so a wrong key leaves `content` unchanged for the next one.
        for cipher in std::iter::once(&self.primary).chain(&self.older) {
            if cipher.decrypt(nonce, name, &mut content, tag).is_ok() {
                return Ok(content);
            }
        }
        Err(DecryptError)
    }
}

/// Holds the sealer with the current keys. Log and snapshots share it; a key rotation replaces it.
#[derive(Clone)]
pub(crate) struct Keyring(Arc<ArcSwap<Sealer>>);

impl Keyring {
    pub(crate) fn new(sealer: Sealer) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(sealer)))
    }

    pub(crate) fn sealer(&self) -> Arc<Sealer> {
        self.0.load_full()
    }

    pub(crate) fn replace(&self, sealer: Sealer) {
        self.0.store(Arc::new(sealer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> DataKey {
        DataKey::new([byte; KEY_BYTES])
    }

    #[test]
    fn record_is_authenticated_with_its_key_and_name() {
        let sealer = Sealer::with_key(&key(1));
        let plain = b"secret";
        let sealed = sealer.seal(b"l/1", plain).unwrap();
        assert!(!sealed.windows(plain.len()).any(|bytes| bytes == plain), "it is encrypted");

        assert_eq!(sealer.open(b"l/1", &sealed).unwrap(), plain);
        assert!(sealer.open(b"l/2", &sealed).is_err(), "the name must match");
        assert!(Sealer::with_key(&key(2)).open(b"l/1", &sealed).is_err(), "the key must match");
        for offset in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[offset] ^= 1;
            assert!(sealer.open(b"l/1", &flipped).is_err(), "byte {offset} must be intact");
        }
        assert!(sealer.open(b"l/1", &sealed[..NONCE_BYTES - 1]).is_err(), "it must be complete");
    }

    #[test]
    fn rotation_reads_both_keys_and_writes_the_new_one() {
        let old_record = Sealer::with_key(&key(1)).seal(b"m", b"x").unwrap();
        let with_both_keys = Sealer::new(&key(2), &[key(1)]);
        assert_eq!(with_both_keys.open(b"m", &old_record).unwrap(), b"x");
        let new_record = with_both_keys.seal(b"m", b"y").unwrap();
        assert_eq!(Sealer::with_key(&key(2)).open(b"m", &new_record).unwrap(), b"y");
    }

    #[test]
    fn equal_records_have_different_ciphertexts() {
        let sealer = Sealer::with_key(&key(1));
        assert_ne!(sealer.seal(b"m", b"x").unwrap(), sealer.seal(b"m", b"x").unwrap());
    }

    #[test]
    fn debug_output_omits_keys() {
        assert_eq!(format!("{:?}", key(7)), "DataKey(..)");
    }
}
