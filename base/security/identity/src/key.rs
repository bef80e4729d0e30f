//! Private keys of nodes and root CAs, and signing requests.

use std::fmt;

use pkcs8::der::asn1::OctetStringRef;
use pkcs8::der::{AnyRef, Encode as _};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PublicKeyData, SigningKey};
use zeroize::{Zeroize, Zeroizing};

use crate::Error;

// The labels of PEM blocks, which the crate `pem` calls tags. The first two are PKCS #8, the others
// OpenSSL's traditional formats: SEC 1 for elliptic curves, and PKCS #1 for RSA.
pub(crate) const PLAIN_KEY_TAG: &str = "PRIVATE KEY";
pub(crate) const ENCRYPTED_KEY_TAG: &str = "ENCRYPTED PRIVATE KEY";
const EC_KEY_TAG: &str = "EC PRIVATE KEY";
const RSA_KEY_TAG: &str = "RSA PRIVATE KEY";
const EC_PARAMETERS_END: &str = "-----END EC PARAMETERS-----";

// Algorithms and curves (RFC 5480, RFC 8017).
const EC_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
const RSA_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

/// An ECDSA P-256 key, or any supported key of a user-provided root CA. Wiped from memory on drop.
#[derive(derive_more::Debug)]
#[debug("PrivateKey(redacted)")]
pub struct PrivateKey {
    pair: KeyPair,
}

impl PrivateKey {
    /// Generates an ECDSA P-256 key.
    pub fn generate() -> Result<Self, Error> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|source| Error::Key { doing: "generate", source })?;
        Ok(Self { pair })
    }

    /// Parses an unencrypted key: PKCS #8, or OpenSSL's traditional formats SEC 1 and PKCS #1.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        // `openssl ecparam -genkey` writes the curve before the key.
        let text = text.split_once(EC_PARAMETERS_END).map_or(text, |(_, key)| key);
        let block = pem::parse(text).map_err(unreadable)?;
        let tag = block.tag().to_owned();
        // OpenSSL's traditional formats name the cipher of an encrypted key in this header.
        let is_encrypted = block.headers().get("DEK-Info").is_some();
        let der = Zeroizing::new(block.into_contents());
        match tag.as_str() {
            PLAIN_KEY_TAG => Self::from_der(&der),
            ENCRYPTED_KEY_TAG => Err(Error::KeyEncrypted),
            EC_KEY_TAG | RSA_KEY_TAG if is_encrypted => Err(Error::KeyEncrypted),
            // The curve is not parsed from the key; both supported ones are tried.
            EC_KEY_TAG => Self::from_traditional(&der, EC_OID, AnyRef::from(&P256))
                .or_else(|_| Self::from_traditional(&der, EC_OID, AnyRef::from(&P384))),
            RSA_KEY_TAG => Self::from_traditional(&der, RSA_OID, AnyRef::NULL),
            other => Err(unreadable(format!(
                "it contains a {other}: use a {PLAIN_KEY_TAG}, {EC_KEY_TAG} or {RSA_KEY_TAG}"
            ))),
        }
    }

    /// Reads a SEC 1 or PKCS #1 key, by wrapping it in PKCS #8 with this algorithm.
    fn from_traditional(
        der: &[u8],
        oid: ObjectIdentifier,
        parameters: AnyRef<'_>,
    ) -> Result<Self, Error> {
        let algorithm = AlgorithmIdentifierRef { oid, parameters: Some(parameters) };
        let wrapped =
            PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(der).map_err(unreadable)?);
        Self::from_der(&Zeroizing::new(wrapped.to_der().map_err(unreadable)?))
    }

    fn from_der(der: &[u8]) -> Result<Self, Error> {
        let pair = KeyPair::try_from(der).map_err(|source| Error::Key { doing: "read", source })?;
        Ok(Self { pair })
    }

    /// The key as PKCS #8 PEM.
    pub fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.pair.serialize_pem())
    }

    /// The public key as it appears in the field `subjectPublicKey` of a certificate.
    pub(crate) fn public_key_bits(&self) -> &[u8] {
        self.pair.der_bytes()
    }

    /// A copy for rustls.
    pub fn to_rustls(&self) -> rustls::pki_types::PrivateKeyDer<'static> {
        rustls::pki_types::PrivatePkcs8KeyDer::from(self.pair.serialized_der().to_vec()).into()
    }

    /// Creates a certificate signing request for this key.
    ///
    /// The request contains no subject, because the signer decides on it.
    pub fn csr_pem(&self) -> Result<String, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .serialize_request(&self.pair)
            .and_then(|csr| csr.pem())
            .map_err(|source| Error::Key { doing: "sign a request with", source })
    }
}

fn unreadable(why: impl fmt::Display) -> Error {
    Error::Pem { what: "the private key", why: why.to_string() }
}

impl PublicKeyData for PrivateKey {
    fn der_bytes(&self) -> &[u8] {
        self.pair.der_bytes()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.pair.algorithm()
    }
}

impl SigningKey for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.pair.sign(message)
    }
}

impl Drop for PrivateKey {
    fn drop(&mut self) {
        self.pair.zeroize();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_in_the_format_of_openssl_are_read() {
        let curve = pem::encode(&pem::Pem::new("EC PARAMETERS", P256.to_der().unwrap()));
        for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
            let pair = KeyPair::generate_for(algorithm).unwrap();
            let wrapped = PrivateKeyInfoRef::try_from(pair.serialized_der()).unwrap();
            let traditional =
                pem::encode(&pem::Pem::new(EC_KEY_TAG, wrapped.private_key.as_bytes()));
            for text in [format!("{curve}{traditional}"), traditional] {
                let key = PrivateKey::from_pem(&text).unwrap();
                assert_eq!(key.public_key_bits(), pair.der_bytes());
                assert!(key.to_pem().starts_with("-----BEGIN PRIVATE KEY-----"));
            }
        }
    }
}
