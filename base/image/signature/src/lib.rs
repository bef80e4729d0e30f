//! Keys and signatures of images, in the formats of cosign, the signing tool of Sigstore. Its
//! public log of signatures (the transparency log) is not used.

mod cosign_key;
mod message;
mod private_key;
mod public_key;
mod verify;

pub use message::{
    BUNDLE, BUNDLE_V3, SIGN_PREDICATE, SIGNATURE_ANNOTATION, SIMPLE_SIGNING, from_bundle, to_bundle,
};
pub use private_key::{KeyFile, PrivateKey};
pub use public_key::PublicKey;
pub use verify::{Unverified, Verified, verify};

/// Maximum size of a signed message, or of a bundle with it. Real ones have less than 1 KiB.
pub const BYTES_MAX: usize = 16 << 10;

/// A key cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("expected one key in PEM format, which starts with `-----BEGIN {label}-----`")]
    NotPem { label: &'static str },
    #[error("expected a {expected}, but found {found:?}")]
    WrongKind { expected: &'static str, found: String },
    #[error("the key is damaged, or is not an ECDSA key for the curve P-256")]
    Unsupported,
    #[error("the password is wrong, or the key is damaged")]
    WrongPassword,
}

/// The PEM block of a file that must have exactly one. `label` is only shown in the error.
fn pem_block(text: &str, label: &'static str) -> Result<pem::Pem, KeyError> {
    match pem::parse_many(text).map(<[pem::Pem; 1]>::try_from) {
        Ok(Ok([block])) => Ok(block),
        _ => Err(KeyError::NotPem { label }),
    }
}

#[cfg(test)]
mod tests;
