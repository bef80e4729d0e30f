//! XChaCha20-Poly1305 for callers that store nonce and tag themselves, instead of using the
//! envelopes of [`crate::StoreKey`] or [`crate::SealKey`], which contain them.

use chacha20poly1305::{AeadInOut as _, KeyInit as _, XChaCha20Poly1305};

use crate::{Error, KEY_LEN, NONCE_LEN, TAG_LEN};

/// The cipher with one key.
///
/// The library's code is generic, so it is compiled with the optimization level of its caller. This
/// wrapper keeps it in this crate, which is optimized even in debug builds; unoptimized, it
/// encrypts only about 2 MB per second.
pub struct Cipher(XChaCha20Poly1305);

impl Cipher {
    #[must_use]
    pub fn new(key: &[u8; KEY_LEN]) -> Self {
        Self(XChaCha20Poly1305::new(key.into()))
    }

    /// Encrypts content in place, and returns its tag, which also authenticates `context`. A nonce
    /// must only be used once. Fails only for content beyond the limit of the cipher, 256 GiB. That
    /// does not occur in practice, so it has no error of its own.
    pub fn encrypt(
        &self,
        nonce: &[u8; NONCE_LEN],
        context: &[u8],
        content: &mut [u8],
    ) -> Result<[u8; TAG_LEN], Error> {
        self.0
            .encrypt_inout_detached(nonce.into(), context, content.into())
            .map(Into::into)
            .map_err(|_| Error::Unopened)
    }

    /// Decrypts content in place. It remains unchanged if the tag or `context` does not match.
    pub fn decrypt(
        &self,
        nonce: &[u8; NONCE_LEN],
        context: &[u8],
        content: &mut [u8],
        tag: &[u8; TAG_LEN],
    ) -> Result<(), Error> {
        self.0
            .decrypt_inout_detached(nonce.into(), context, content.into(), tag.into())
            .map_err(|_| Error::Unopened)
    }
}
