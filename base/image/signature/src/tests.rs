//! Tests of signing and verifying, with files that cosign 2.6, cosign 3.0 and OpenSSL have written.

use oci::Digest;
use types::trust::Signature;

use super::*;

const PASSWORD: &str = "secret";
const COSIGN_PUBLIC: &str = include_str!("tests/cosign.pub");
/// The key of cosign, encrypted again with fast parameters.
const COSIGN_PRIVATE: &str = include_str!("tests/cosign.key");
const OPENSSL_PRIVATE: &str = include_str!("tests/openssl.key");
/// The digest that `tests/message.json` and `tests/bundle.json` approve.
const SIGNED_DIGEST: &str =
    "sha256:8cfb339eaaf0a7f6fdad6a626c70151cfd54172ba95d7909624c8a623c4fa33a";

fn open(text: &str, password: &str) -> Result<PrivateKey, KeyError> {
    text.parse::<KeyFile>()?.open(password)
}

fn check(digest: Digest, signature: &Signature, key: &PublicKey) -> Result<Digest, Unverified> {
    let signatures = [signature.clone()];
    let keys = [key.clone()];
    verify(&[digest], &signatures, &keys).map(|verified| verified.digest)
}

#[test]
fn signatures_are_valid_only_for_their_image_and_key() {
    let cosign_public: PublicKey = COSIGN_PUBLIC.parse().unwrap();
    let digest: Digest = SIGNED_DIGEST.parse().unwrap();
    let openssl_public = open(OPENSSL_PRIVATE, PASSWORD).unwrap().public_key();
    let cosign_private = open(COSIGN_PRIVATE, PASSWORD).unwrap();
    let cosign_2 = Signature {
        message: include_str!("tests/message.json").trim_end().to_owned(),
        value: include_str!("tests/message.sig").trim_end().to_owned(),
    };
    let cosign_3 = from_bundle(include_bytes!("tests/bundle.json")).unwrap();
    // This is the repository that `tests/message.json` names.
    let own_signature = cosign_private.sign(&"127.0.0.1:5000/aa:1".parse().unwrap(), digest);
    assert_eq!(own_signature.message, cosign_2.message);
    for signature in [cosign_2, cosign_3, own_signature] {
        assert_eq!(check(digest, &signature, &cosign_public), Ok(digest));
        let other_digest = Digest::of(b"other");
        assert_eq!(check(other_digest, &signature, &cosign_public), Err(Unverified::Unsigned));
        let untrusted = Err(Unverified::OtherKeys);
        assert_eq!(check(digest, &signature, &openssl_public), untrusted);
        // A changed message no longer matches its signature, so it looks as if another key signed.
        let changed = Signature {
            message: signature.message.replace(&digest.hex(), &other_digest.hex()),
            ..signature
        };
        assert_eq!(check(other_digest, &changed, &cosign_public), untrusted);
    }
}

#[test]
fn bundles_are_written_as_by_cosign() {
    let cosign_bundle = include_bytes!("tests/bundle.json");
    let key: PublicKey = COSIGN_PUBLIC.parse().unwrap();
    let written = to_bundle(&from_bundle(cosign_bundle).unwrap(), &key).unwrap();
    let parse = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
    assert_eq!(parse(&written), parse(cosign_bundle));
}

#[test]
fn other_statements_of_a_trusted_key_approve_nothing() {
    let private_key = open(OPENSSL_PRIVATE, PASSWORD).unwrap();
    let digest = Digest::of(b"image");
    let statement = |predicate: &str| {
        let subject = serde_json::json!([{"digest": {"sha256": digest.hex()}}]);
        let json = serde_json::json!({"subject": subject, "predicateType": predicate});
        message::encode_statement(&json.to_string())
    };
    let cosign_2_message = message::simple_signing(&"web".parse().unwrap(), digest);
    for (message, approves) in [
        (statement("https://sigstore.dev/cosign/sign/v1"), true),
        (statement("https://spdx.dev/Document"), false), // An SBOM.
        (cosign_2_message.replace("cosign container", "other"), false), // Another type.
        (cosign_2_message + &" ".repeat(BYTES_MAX), false), // Too large.
        ("[]".to_owned(), false),                        // Not an object.
    ] {
        let signature = private_key.sign_message(message);
        let checked = check(digest, &signature, &private_key.public_key());
        assert_eq!(checked.is_ok(), approves, "{}", signature.message);
    }
}

#[test]
fn keys_may_have_a_byte_order_mark_and_crlf() {
    let on_windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let key: PublicKey = on_windows(COSIGN_PUBLIC).parse().unwrap();
    assert_eq!(key.pem(), COSIGN_PUBLIC);
    let private = open(&on_windows(COSIGN_PRIVATE), PASSWORD).unwrap();
    assert_eq!(private.public_key(), key);
}

#[test]
fn wrong_keys_and_passwords_are_explained() {
    let public_error = |text: &str| text.parse::<PublicKey>().unwrap_err().to_string();
    let private_error = |text: &str, password| open(text, password).err().unwrap().to_string();
    // Raises the parameter N of scrypt from 16 to 2^30, beyond the limit.
    let costly = {
        let block = pem::parse(COSIGN_PRIVATE).unwrap();
        let json = String::from_utf8_lossy(block.contents()).replace(":16,", ":1073741824,");
        pem::encode(&pem::Pem::new(block.tag(), json))
    };
    for (error, expected) in [
        (public_error(""), "expected one key in PEM format"),
        (public_error(&COSIGN_PUBLIC.repeat(2)), "expected one key"),
        (public_error(COSIGN_PRIVATE), "expected a public key, but found"),
        // Changes a length in the DER prefix, which then no longer describes a P-256 key.
        (public_error(&COSIGN_PUBLIC.replace("MFkw", "MFow")), "P-256"),
        (private_error(COSIGN_PUBLIC, ""), "expected a private key"),
        (private_error(COSIGN_PRIVATE, "other"), "the password is wrong"),
        (private_error(OPENSSL_PRIVATE, "other"), "the password is wrong"),
        (private_error(&costly, PASSWORD), "damaged"),
    ] {
        assert!(error.contains(expected), "{error}");
    }
}
