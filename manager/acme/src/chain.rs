//! Checks a certificate chain with its key, from the authority or from a user's secret.

use rustls::pki_types::CertificateDer;
use tls_client::PemFile;
use types::Timestamp;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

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
        // Chain and key are in one file. The first argument names that file in error messages.
        let file = PemFile::new("the same file", pem);
        let certified = tls_client::certified_key(&file, &file);
        let leaf = certified.map_err(|error| Error::Invalid(error.reason))?.cert.swap_remove(0);
        let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).map_err(Error::invalid)?;
        let extension = parsed.subject_alternative_name().map_err(Error::invalid)?;
        let names: Vec<String> = extension
            .iter()
            .flat_map(|extension| &extension.value.general_names)
            .filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            })
            .collect();
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        if !names.iter().any(|name| name == host || Some(name) == wildcard.as_ref()) {
            return Err(Error::Invalid(format!(
                "the certificate is not for {host}: its subject alternative names are {names:?}"
            )));
        }
        let time = |at: ASN1Time| from_unix(at.timestamp());
        let not_before = time(parsed.validity().not_before);
        let not_after = time(parsed.validity().not_after);
        Ok(Self { not_before, not_after, leaf })
    }

    /// Whether clients accept its dates at this time.
    #[must_use]
    pub fn is_valid_at(&self, time: Timestamp) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }
}

/// Converts Unix seconds, clamped to the range of a [`Timestamp`].
pub(crate) fn from_unix(secs: i64) -> Timestamp {
    Timestamp(u64::try_from(secs).unwrap_or(0).saturating_mul(1_000_000_000))
}
