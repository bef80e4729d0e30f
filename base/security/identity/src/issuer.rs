//! Issuer of a certificate, identified by name and public key. Nodes report it, so that managers
//! see which nodes still need a new certificate while the root CA is replaced.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::X509Certificate;

use crate::certificate::{ROOT_CERTIFICATE, first_certificate, parse, parse_authority};
use crate::{Error, RootBundle};

/// Subject and public key in the certificate of an issuer, each as base64-encoded DER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    pub subject: String,
    pub public_key: String,
}

impl Issuer {
    /// The issuer that nodes report after this root CA issued their certificates.
    pub fn of_root(pem: &str) -> Result<Self, Error> {
        let der = first_certificate(ROOT_CERTIFICATE, pem.as_bytes())?;
        // Fails unless this is a CA certificate.
        parse_authority(&der)?;
        let root = parse(&der).map_err(|why| Error::Certificate { what: ROOT_CERTIFICATE, why })?;
        Ok(Self::new(&root))
    }

    /// The root CA that issued `chain`: the first issuer in the chain whose name and key match one
    /// of the root CAs. Skips the intermediate certificates of an external CA, and ignores those
    /// that cannot be parsed. `None` if the chain leads to none of `roots`.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>], roots: &RootBundle) -> Option<Self> {
        let trusted: Vec<_> = roots.certs().iter().filter_map(|cert| parse(cert).ok()).collect();
        let intermediates: Vec<_> =
            chain.get(1..)?.iter().filter_map(|cert| parse(cert).ok()).collect();
        let mut current_cert = parse(chain.first()?).ok()?;
        // Walks from the leaf toward the root. The bound ends cycles in the chain.
        for _ in 0..=intermediates.len() {
            let mut candidates = trusted.iter().chain(&intermediates);
            let issuer_cert = candidates.find(|candidate| has_signed(candidate, &current_cert))?;
            let issuer = Self::new(issuer_cert);
            if trusted.iter().any(|root| Self::new(root) == issuer) {
                return Some(issuer);
            }
            current_cert = issuer_cert.clone();
        }
        None
    }

    fn new(cert: &X509Certificate<'_>) -> Self {
        Self {
            subject: STANDARD.encode(cert.subject().as_raw()),
            public_key: STANDARD.encode(cert.public_key().raw),
        }
    }
}

/// True if `issuer` is the issuer named in `cert`, and its key signed `cert`.
pub(crate) fn has_signed(issuer: &X509Certificate<'_>, cert: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == cert.issuer().as_raw()
        && cert.verify_signature(Some(issuer.public_key())).is_ok()
}
