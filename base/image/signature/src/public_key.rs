//! Public keys: ECDSA for the curve P-256, which cosign creates.

use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use oci::Digest;
use pem::{EncodeConfig, LineEnding, Pem};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use types::trust::Signature;

use crate::{KeyError, pem_block};

const LABEL: &str = "PUBLIC KEY";
/// The part of a `SubjectPublicKeyInfo` before the point, which names algorithm and curve.
const DER_PREFIX: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
    \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
/// Size of an uncompressed point in bytes.
const POINT_BYTES: usize = 65;

/// A key that verifies signatures. It is parsed from PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    pub(crate) point: Vec<u8>,
}

impl PublicKey {
    /// A short name for messages: the first digits of the SHA-256 digest of the key in DER format.
    #[must_use]
    pub fn id(&self) -> String {
        Digest::of(&self.der()).short()
    }

    #[must_use]
    pub fn pem(&self) -> String {
        let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        pem::encode_config(&Pem::new(LABEL, self.der()), config)
    }

    /// Whether the signature is valid for this key. The content of its message is not checked.
    pub(crate) fn has_signed(&self, signature: &Signature) -> bool {
        let value = BASE64_STANDARD.decode(&signature.value);
        value.is_ok_and(|value| self.verifies(signature.message.as_bytes(), &value))
    }

    /// Whether `signature` is one of this key for `message`, as `openssl dgst -sha256` writes it.
    #[must_use]
    pub fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.point);
        key.verify(message, signature).is_ok()
    }

    /// Identifies the key in a Sigstore bundle: the SHA-256 digest of its DER form, in Base64.
    pub(crate) fn hint(&self) -> String {
        BASE64_STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, &self.der()))
    }

    fn der(&self) -> Vec<u8> {
        [DER_PREFIX, &self.point].concat()
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let block = pem_block(text, LABEL)?;
        if block.tag() != LABEL {
            return Err(KeyError::WrongKind {
                expected: "public key",
                found: oci::printable(block.tag().as_bytes()),
            });
        }
        match block.contents().strip_prefix(DER_PREFIX) {
            Some(point) if point.len() == POINT_BYTES => Ok(Self { point: point.to_vec() }),
            Some(_) | None => Err(KeyError::Unsupported),
        }
    }
}
