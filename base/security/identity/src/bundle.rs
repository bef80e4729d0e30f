//! Bundle of trusted root CA certificates. A bundle keeps its exact bytes, because join tokens
//! contain their digest.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};

use types::node::KeyDigest;

use crate::Error;
use crate::certificate::{key_digest, parse_authority, parse_pem_certificates};

/// Maximum number of certificates in a bundle. Two are in use during a root rotation.
pub(crate) const ROOTS_MAX: usize = 8;
/// Maximum size of a bundle in bytes. A joining node receives it from an unauthenticated peer.
pub(crate) const BUNDLE_BYTES_MAX: usize = 64 * 1024;

const NAME_IN_ERRORS: &str = "the root certificate bundle";

/// The trusted root CA certificates: one, or two while the root CA is replaced (a root rotation).
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("RootBundle {{ roots: {}, .. }}", certs.len())]
pub struct RootBundle {
    pem: Arc<[u8]>,
    certs: Arc<[CertificateDer<'static>]>,
}

impl RootBundle {
    /// Parses a bundle.
    ///
    /// # Errors
    /// The bundle is too large, or has no certificate, too many, or one that is not that of a CA.
    pub fn from_pem(pem: impl Into<Vec<u8>>) -> Result<Self, Error> {
        let pem = pem.into();
        let refuse = |why: String| Error::Certificate { what: NAME_IN_ERRORS, why };
        if pem.len() > BUNDLE_BYTES_MAX {
            return Err(refuse(format!("it is longer than {BUNDLE_BYTES_MAX} bytes")));
        }
        let certs = parse_pem_certificates(NAME_IN_ERRORS, &pem)?;
        if certs.len() > ROOTS_MAX {
            return Err(refuse(format!("it contains more than {ROOTS_MAX} certificates")));
        }
        for cert in &certs {
            // Fails unless this is a CA certificate.
            parse_authority(cert)?;
        }
        Ok(Self { pem: pem.into(), certs: certs.into() })
    }

    /// The exact PEM bytes.
    pub fn pem(&self) -> &[u8] {
        &self.pem
    }

    /// Number of certificates in the bundle.
    pub fn roots(&self) -> usize {
        self.certs.len()
    }

    /// SHA-256 digest of the exact PEM bytes, as contained in join tokens. It covers the whole
    /// bundle, so that an attacker cannot add another root CA.
    pub fn digest(&self) -> [u8; 32] {
        sha256(&self.pem)
    }

    /// The digest as reported by nodes: `sha256:` and hexadecimal digits, which `KeyDigest` prints.
    pub fn digest_text(&self) -> String {
        format!("sha256:{}", KeyDigest(self.digest()))
    }

    /// True if both bundles contain the same certificates in the same order, in any formatting.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.certs == other.certs
    }

    /// True if both bundles contain a certificate for the same public key.
    pub fn has_key_of(&self, other: &Self) -> bool {
        // `from_pem` has validated all certificates, so `key_digest` succeeds.
        let keys = |bundle: &Self| -> Vec<_> {
            bundle.certs.iter().filter_map(|cert| key_digest(cert).ok()).collect()
        };
        let other_keys = keys(other);
        keys(self).iter().any(|key| other_keys.contains(key))
    }

    pub(crate) fn certs(&self) -> &[CertificateDer<'static>] {
        &self.certs
    }

    /// The certificates as trust anchors for rustls.
    pub fn cert_store(&self) -> Result<Arc<RootCertStore>, rustls::Error> {
        let mut store = RootCertStore::empty();
        for cert in self.certs.iter() {
            store.add(cert.clone())?;
        }
        Ok(Arc::new(store))
    }
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}
