//! Signed messages: cosign 2 signs a "simple signing" document, cosign 3 an in-toto statement.
//!
//! A *statement* is JSON that makes a claim, its predicate, about a digest. A *bundle* is the JSON
//! file that holds a statement and its signature in a "Dead Simple Signing Envelope" (DSSE).

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use oci::Digest;
use serde_json::{Value, json};
use types::image::Reference;
use types::trust::Signature;

use crate::PublicKey;

/// Media type of a layer with a message of cosign 2.
pub const SIMPLE_SIGNING: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
/// The annotation of such a layer that contains the signature.
pub const SIGNATURE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
/// Start of the media types of layers with a bundle of cosign 3.
pub const BUNDLE: &str = "application/vnd.dev.sigstore.bundle";
/// Media type of the bundles that are written.
pub const BUNDLE_V3: &str = "application/vnd.dev.sigstore.bundle.v0.3+json";

const SIMPLE_SIGNING_TYPE: &str = "cosign container image signature";
/// The predicate of a statement that approves an image. Others, such as a scan result, do not.
pub const SIGN_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
/// Start of DSSE's pre-authentication encoding of a statement, which is the signed message. 28 is
/// the length of the payload type. The length of the statement and the statement follow.
const STATEMENT_PREFIX: &str = "DSSEv1 28 application/vnd.in-toto+json ";

pub(crate) fn simple_signing(image: &Reference, digest: Digest) -> String {
    let message = json!({
        "critical": {
            "identity": {"docker-reference": format!("{}/{}", image.domain(), image.path())},
            "image": {"docker-manifest-digest": digest},
            "type": SIMPLE_SIGNING_TYPE,
        },
        "optional": null,
    });
    message.to_string()
}

/// The signature in a bundle. `None` if it contains something else.
#[must_use]
pub fn from_bundle(bundle: &[u8]) -> Option<Signature> {
    let bundle: Value = serde_json::from_slice(bundle).ok()?;
    let envelope = &bundle["dsseEnvelope"];
    let statement = BASE64_STANDARD.decode(envelope["payload"].as_str()?).ok()?;
    Some(Signature {
        message: encode_statement(std::str::from_utf8(&statement).ok()?),
        // A bundle has exactly one signature.
        value: envelope["signatures"][0]["sig"].as_str()?.to_owned(),
    })
}

/// The bundle with a signature. `None` if the signature has the format of cosign 2.
#[must_use]
pub fn to_bundle(signature: &Signature, key: &PublicKey) -> Option<Vec<u8>> {
    let rest = signature.message.strip_prefix(STATEMENT_PREFIX)?;
    let (_len, statement) = rest.split_once(' ')?;
    let bundle = json!({
        "mediaType": BUNDLE_V3,
        "verificationMaterial": {"publicKey": {"hint": key.hint()}},
        "dsseEnvelope": {
            "payload": BASE64_STANDARD.encode(statement),
            "payloadType": "application/vnd.in-toto+json",
            "signatures": [{"sig": signature.value}],
        },
    });
    Some(bundle.to_string().into_bytes())
}

/// The message with which cosign 3 approves a manifest or index.
pub(crate) fn approving_statement(digest: Digest) -> String {
    let statement = json!({
        "_type": "https://in-toto.io/Statement/v1",
        "subject": [{"digest": {"sha256": digest.hex()}, "annotations": {}}],
        "predicateType": SIGN_PREDICATE,
        "predicate": {},
    });
    encode_statement(&statement.to_string())
}

pub(crate) fn encode_statement(statement: &str) -> String {
    format!("{STATEMENT_PREFIX}{} {statement}", statement.len())
}

/// The manifest or index that a message signs. Statements of other kinds sign none.
pub(crate) fn signed_digest(message: &str) -> Option<Digest> {
    if let Some(rest) = message.strip_prefix(STATEMENT_PREFIX) {
        let (_len, json) = rest.split_once(' ')?;
        let statement: Value = serde_json::from_str(json).ok()?;
        if statement["predicateType"] != SIGN_PREDICATE {
            return None;
        }
        return Digest::from_hex(statement["subject"][0]["digest"]["sha256"].as_str()?);
    }
    let message: Value = serde_json::from_str(message).ok()?;
    let critical = &message["critical"];
    if critical["type"] != SIMPLE_SIGNING_TYPE {
        return None;
    }
    critical["image"]["docker-manifest-digest"].as_str()?.parse().ok()
}
