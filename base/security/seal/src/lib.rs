//! Authenticated encryption of secret content. Plaintext stays in buffers that are wiped on drop.
//!
//! An *envelope* is encrypted content with its tag and the values needed to open it. Both kinds use
//! XChaCha20-Poly1305 and authenticate a `context`, which identifies the content:
//!
//! - [`SealKey`] and [`OpenKey`] encrypt for a single receiver across a connection. HTTP/2 and TLS
//!   copy data into buffers that are never wiped, so they must not see the plaintext.
//! - [`StoreKey`] encrypts for the managers' store, log and snapshots.
//!
//! A buffer for plaintext is allocated with its final size, because growing would leave an unwiped
//! copy. The daemon also locks all of its memory against swapping.
//!
//! An allocator that wipes freed memory could not replace the envelopes for connections: it is
//! slow, and open connections never free their buffers.

pub mod backup;
mod cipher;
mod receiver;
mod repository;
mod store;

pub use cipher::Cipher;
pub use receiver::{OpenKey, SealKey};
pub use repository::repository_password;
pub use store::StoreKey;
pub use zeroize::Zeroizing;

/// The `context` for registry credentials in a request. A secret uses its name as the `context`.
pub const CREDENTIALS_CONTEXT: &str = "registry credentials";

/// Plaintext in a buffer that is wiped on drop.
pub type Plain = Zeroizing<Vec<u8>>;

/// An error of encryption or decryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The envelope was truncated, modified, or sealed with another key or context.
    #[error("decryption failed: the content was modified or sealed for another receiver")]
    Unopened,
    /// The key has the wrong length.
    #[error("invalid key length: {0} bytes instead of 32")]
    Key(usize),
    /// The operating system returned no random bytes.
    #[error("failed to read random bytes from the operating system")]
    Randomness,
}

/// Length of every key in bytes.
const KEY_LEN: usize = 32;
/// Length of a nonce in bytes.
const NONCE_LEN: usize = 24;
/// Length of the authentication tag in bytes.
const TAG_LEN: usize = 16;

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| Error::Randomness)?;
    Ok(bytes)
}
