//! Decides whether an image is signed.

use oci::Digest;
use types::trust::Signature;

use crate::{BYTES_MAX as MESSAGE_BYTES_MAX, PublicKey, message};

/// A valid signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub signature: Signature,
    pub key: PublicKey,
    /// The manifest or index that is signed.
    pub digest: Digest,
}

/// The reason why an image has no valid signature. Each message completes a sentence that starts
/// with the name of the image. `Ord` ranks them from least to most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Unverified {
    #[error("is not signed")]
    Unsigned,
    #[error("is not signed by a trusted key")]
    OtherKeys,
}

/// Finds a signature of one of the keys for one of an image's digests: of its manifest or an index.
///
/// As in cosign, the repository named in a signature is ignored, so that an image stays signed when
/// it is copied to another registry.
pub fn verify(
    digests: &[Digest],
    signatures: &[Signature],
    keys: &[PublicKey],
) -> Result<Verified, Unverified> {
    let mut reason = Unverified::Unsigned;
    // Registries are not trusted, so messages far larger than real ones are not parsed.
    let is_small = |signature: &&Signature| signature.message.len() <= MESSAGE_BYTES_MAX;
    for signature in signatures.iter().filter(is_small) {
        let signed = message::signed_digest(&signature.message);
        let Some(digest) = signed.filter(|digest| digests.contains(digest)) else { continue };
        if let Some(key) = keys.iter().find(|key| key.has_signed(signature)) {
            return Ok(Verified { signature: signature.clone(), key: key.clone(), digest });
        }
        reason = Unverified::OtherKeys;
    }
    Err(reason)
}
