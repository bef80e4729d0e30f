//! Files with certificates and keys.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::{Error, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::parse_x509_certificate;
use zeroize::Zeroizing;

use crate::TrustedCertificates;

/// A file with certificates or a key.
#[derive(Debug)]
pub struct PemFile {
    path: PathBuf,
    content: Zeroizing<Vec<u8>>,
}

/// A [`PemFile`] that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct PemFileError {
    pub path: PathBuf,
    pub reason: String,
}

impl PemFile {
    pub fn read(path: &Path) -> Result<Self, PemFileError> {
        let content = std::fs::read(path).map_err(|error| PemFileError {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        Ok(Self::new(path, &content))
    }

    /// A file that is already in memory. Errors call it `name`.
    pub fn new(name: impl Into<PathBuf>, content: &[u8]) -> Self {
        Self {
            path: name.into(),
            content: Zeroizing::new(on_own_lines(content)),
        }
    }

    /// The text of the file.
    pub fn content(&self) -> &[u8] {
        &self.content
    }

    /// Trusts the certificates in this file.
    pub fn add_to(&self, trusted: &mut TrustedCertificates) -> Result<(), PemFileError> {
        for certificate in self.certificates()? {
            let added = trusted.add(certificate);
            added.map_err(|error| self.invalid(&error))?;
        }
        Ok(())
    }

    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
        let certificates: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&self.content).collect();
        let certificates = certificates.map_err(|error| self.invalid(&error))?;
        if certificates.is_empty() {
            return Err(self.invalid(&"the file contains no certificate in PEM format"));
        }
        Ok(certificates)
    }

    fn invalid(&self, error: &dyn std::fmt::Display) -> PemFileError {
        PemFileError {
            path: self.path.clone(),
            reason: format!("invalid certificate or key: {error}"),
        }
    }
}

/// Starts a line at the beginning of each certificate and key. Editors on Windows write a byte
/// order mark before the first one, and `cat` joins files that do not end with a line break.
fn on_own_lines(content: &[u8]) -> Vec<u8> {
    // Growing would leave copies of keys behind.
    let mut lines = Vec::with_capacity(content.len() + content.len() / 10);
    for (at, byte) in content.iter().enumerate() {
        if content[at..].starts_with(b"-----BEGIN ") {
            lines.push(b'\n');
        }
        lines.push(*byte);
    }
    lines
}

/// Combines the certificate of a client, followed by those of intermediate CAs, with its key.
pub fn client_certificate(
    certificates: &PemFile,
    key: &PemFile,
) -> Result<Arc<SingleCertAndKey>, PemFileError> {
    let chain = certificates.certificates()?;
    let der = PrivateKeyDer::from_pem_slice(&key.content).map_err(|error| match error {
        Error::NoItemsFound => key.invalid(&"the file contains no unencrypted key in PEM format"),
        error => key.invalid(&error),
    })?;
    let private = default_provider().key_provider.load_private_key(der);
    let private = private.map_err(|error| key.invalid(&error))?;
    // rustls only compares keys with certificates of version 3. `openssl x509 -req` writes version
    // 1 by default.
    let (_, certificate) =
        parse_x509_certificate(&chain[0]).map_err(|error| certificates.invalid(&error))?;
    let public = private.public_key();
    if public.is_some_and(|public| public.as_ref() != certificate.public_key().raw) {
        let reason = format!("it does not belong to the key in {}", key.path.display());
        return Err(certificates.invalid(&reason));
    }
    Ok(Arc::new(CertifiedKey::new(chain, private).into()))
}
