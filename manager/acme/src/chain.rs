//! Checks a certificate chain with its key, from the authority or from a user's secret.

use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair};
use rustls::pki_types::CertificateDer;
use tls_client::PemFile;
use types::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::Error;

/// Maximum size of a chain with its key. Every handshake sends the chain.
const BYTES_MAX: usize = 32 << 10;

/// The leaf certificate of a checked chain, with its validity period.
#[derive(Debug)]
pub struct Chain {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub(crate) leaf: CertificateDer<'static>,
}

impl Chain {
    /// Fails unless the certificate that belongs to the key is for this host.
    pub fn check(pem: &[u8], host: &str) -> Result<Self, Error> {
        if pem.len() > BYTES_MAX {
            return Err(Error::Invalid(format!(
                "chain and key can have at most {BYTES_MAX} bytes"
            )));
        }
        // One file provides both the chain and the key. Its name completes messages such as "it
        // does not belong to the key in the same file".
        let file = PemFile::new("the same file", pem);
        let mut certified = tls_client::certified_key(&file, &file)
            .map_err(|error| Error::Invalid(error.reason))?;
        // A checked chain is never empty, and starts with the leaf.
        let leaf = certified.cert.swap_remove(0);
        let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).map_err(Error::invalid)?;
        let names = dns_names(&parsed)?;
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        if !names.iter().any(|name| name == host || Some(name) == wildcard.as_ref()) {
            return Err(Error::Invalid(format!(
                "the certificate is not for {host}: its subject alternative names are {names:?}"
            )));
        }
        let not_before = from_unix(parsed.validity().not_before.timestamp());
        let not_after = from_unix(parsed.validity().not_after.timestamp());
        Ok(Self { not_before, not_after, leaf })
    }

    /// Whether clients accept its dates at this time.
    #[must_use]
    pub fn is_valid_at(&self, time: Timestamp) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }
}

/// The DNS names among the subject alternative names, in lower case.
fn dns_names(certificate: &X509Certificate<'_>) -> Result<Vec<String>, Error> {
    let extension = certificate.subject_alternative_name().map_err(Error::invalid)?;
    let all_names = extension.iter().flat_map(|present| &present.value.general_names);
    let names = all_names.filter_map(|general_name| match general_name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    Ok(names.collect())
}

/// Converts Unix seconds, clamped to the range of a [`Timestamp`].
pub(crate) fn from_unix(secs: i64) -> Timestamp {
    Timestamp::from_secs(u64::try_from(secs).unwrap_or(0))
}

/// The request for a certificate with only this name.
pub(crate) fn certificate_request(
    host: &str,
    key: &KeyPair,
) -> Result<CertificateSigningRequest, Error> {
    let mut request = CertificateParams::new([host.to_owned()])?;
    // By default, `rcgen` adds a common name that is not the host.
    request.distinguished_name = DistinguishedName::new();
    Ok(request.serialize_request(key)?)
}
