//! The container images at the end of a backup file, which need not fit into memory.
//!
//! Like the state of the swarm before them, they are encrypted in chunks, with the same key but
//! other nonces. Their size is not known in advance: the first chunk that is not full is the last.

use std::io::Read;

use aead_stream::{DecryptorBE32, EncryptorBE32};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::Payload;

use super::header::{Header, Keys, NONCE_PREFIX_BYTES};
use super::{CHUNK_BYTES, Error, TAG_BYTES};

/// Encrypts the images of a file.
pub struct ImageEncryptor {
    cipher: EncryptorBE32<XChaCha20Poly1305>,
    /// The encoded header of the file, which each chunk authenticates.
    header: Vec<u8>,
    /// Plaintext that does not fill a chunk yet.
    pending: Vec<u8>,
}

impl ImageEncryptor {
    pub(super) fn new(header: &Header, keys: &Keys) -> Self {
        let nonce = nonce_prefix(header);
        Self {
            cipher: EncryptorBE32::<XChaCha20Poly1305>::new(
                (&*keys.cipher_key).into(),
                &nonce.into(),
            ),
            header: header.encode(),
            pending: Vec::new(),
        }
    }

    /// Adds data, and returns the next bytes of the file.
    pub fn push(&mut self, data: &[u8]) -> Result<Vec<u8>, Error> {
        self.pending.extend_from_slice(data);
        let mut encrypted = Vec::new();
        while self.pending.len() >= CHUNK_BYTES {
            let payload = Payload { msg: &self.pending[..CHUNK_BYTES], aad: &self.header };
            let chunk = self.cipher.encrypt_next(payload);
            encrypted.extend(chunk.map_err(|_| too_large())?);
            self.pending.drain(..CHUNK_BYTES);
        }
        Ok(encrypted)
    }

    /// Returns the last bytes of the file.
    pub fn finish(self) -> Result<Vec<u8>, Error> {
        let payload = Payload { msg: &self.pending, aad: &self.header };
        self.cipher.encrypt_last(payload).map_err(|_| too_large())
    }
}

/// Reads the images of a file.
pub struct ImageDecryptor<R> {
    file: R,
    /// `None` after the last chunk.
    cipher: Option<DecryptorBE32<XChaCha20Poly1305>>,
    /// The encoded header of the file, which each chunk authenticates.
    header: Vec<u8>,
}

impl<R: Read> ImageDecryptor<R> {
    pub(super) fn new(file: R, header: &Header, keys: &Keys) -> Self {
        let nonce = nonce_prefix(header);
        Self {
            file,
            cipher: Some(DecryptorBE32::<XChaCha20Poly1305>::new(
                (&*keys.cipher_key).into(),
                &nonce.into(),
            )),
            header: header.encode(),
        }
    }

    /// The next authenticated chunk. Calls after the last chunk or after an error return `None`.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(mut cipher) = self.cipher.take() else { return Ok(None) };
        let full_chunk_bytes = CHUNK_BYTES + TAG_BYTES;
        let mut encrypted = Vec::with_capacity(full_chunk_bytes);
        self.file.by_ref().take(full_chunk_bytes as u64).read_to_end(&mut encrypted)?;
        let payload = Payload { msg: &encrypted, aad: &self.header };
        let damaged = || Error::Damaged("its images are incomplete or have changed");
        if encrypted.len() < full_chunk_bytes {
            return cipher.decrypt_last(payload).map(Some).map_err(|_| damaged());
        }
        let chunk = cipher.decrypt_next(payload).map_err(|_| damaged())?;
        self.cipher = Some(cipher);
        Ok(Some(chunk))
    }

    /// Checks all remaining chunks.
    pub fn verify(mut self) -> Result<(), Error> {
        while self.next_chunk()?.is_some() {}
        Ok(())
    }
}

/// The nonce prefix of the images: the inverse of that in the header, so that no nonce repeats
/// under the key. Other files cannot collide, because each has its own key.
fn nonce_prefix(header: &Header) -> [u8; NONCE_PREFIX_BYTES] {
    header.nonce_prefix.map(|byte| !byte)
}

/// Encryption fails only if the 32-bit counter of the chunks overflows.
fn too_large() -> Error {
    Error::Key("the images are too large".to_owned())
}
