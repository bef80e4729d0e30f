//! Files with certificates and keys.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::{Error as PemError, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::parse_x509_certificate;
use zeroize::Zeroizing;

use crate::TrustedCertificates;

const BLOCK_START: &[u8] = b"-----BEGIN ";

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
        let content = std::fs::read(path)
            .map_err(|error| PemFileError { path: path.to_owned(), reason: error.to_string() })?;
        Ok(Self::new(path, encoding_rs::UTF_8.decode(&content).0.as_bytes()))
    }

    /// A file that is already in memory. Errors call it `name`.
    pub fn new(name: impl Into<PathBuf>, content: &[u8]) -> Self {
        Self { path: name.into(), content: Zeroizing::new(normalize_lines(content)) }
    }

    /// The content without indentation, and with each block starting on a new line.
    pub fn content(&self) -> &[u8] {
        &self.content
    }

    /// Trusts the certificates in this file.
    pub fn add_to(&self, trusted: &mut TrustedCertificates) -> Result<(), PemFileError> {
        for certificate in self.certificates()? {
            trusted.add(certificate).map_err(|error| self.invalid(error))?;
        }
        Ok(())
    }

    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
        let certificates = CertificateDer::pem_slice_iter(&self.content)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| self.parse_error(&error))?;
        if certificates.is_empty() {
            return Err(self.invalid("the file contains no certificate in PEM format"));
        }
        Ok(certificates)
    }

    /// Describes an error of the parser without its message, which can quote bytes of a key.
    fn parse_error(&self, error: &PemError) -> PemFileError {
        let has = |text: &[u8]| self.content.windows(text.len()).any(|part| part == text);
        if has(b"Proc-Type: 4,ENCRYPTED") || has(b"BEGIN ENCRYPTED PRIVATE KEY") {
            return self.invalid(
                "the file contains no unencrypted key: remove the passphrase with \
                 `openssl pkey -in FILE`",
            );
        }
        self.invalid(match error {
            PemError::NoItemsFound => "the file contains no unencrypted key in PEM format",
            PemError::MissingSectionEnd { .. } => {
                "the file is incomplete: a line with -----END is missing"
            }
            _ => "the text between -----BEGIN and -----END is damaged",
        })
    }

    fn invalid(&self, reason: impl std::fmt::Display) -> PemFileError {
        PemFileError {
            path: self.path.clone(),
            reason: format!("invalid certificate or key: {reason}"),
        }
    }
}

/// Puts each `-----BEGIN` on a new line, and removes all indentation, as the parser requires.
/// Windows editors write a byte order mark before the first block, `cat` joins files that lack a
/// final line break, and texts from YAML files are indented.
fn normalize_lines(content: &[u8]) -> Vec<u8> {
    // A reallocation would leave an unwiped copy of a key, so there is room for all added breaks.
    let mut normalized = Vec::with_capacity(content.len() + content.len() / BLOCK_START.len());
    for (at, byte) in content.iter().enumerate() {
        if content[at..].starts_with(BLOCK_START) {
            normalized.push(b'\n');
        }
        let begins_line = normalized.last().is_none_or(|last| b"\r\n".contains(last));
        if !(begins_line && b" \t".contains(byte)) {
            normalized.push(*byte);
        }
    }
    normalized
}

/// Combines a key with its certificate and those of intermediate CAs, which can have any order.
pub fn certified_key(certificates: &PemFile, key: &PemFile) -> Result<CertifiedKey, PemFileError> {
    let mut chain = certificates.certificates()?;
    let key_der =
        PrivateKeyDer::from_pem_slice(&key.content).map_err(|error| key.parse_error(&error))?;
    let private_key =
        crate::crypto_provider().key_provider.load_private_key(key_der).map_err(|_| {
            key.invalid(
                "the key is damaged, or has another type than RSA with 2048 to 4096 bits, P-256, \
             P-384 or Ed25519",
            )
        })?;
    // The leaf is the certificate with this key, or the first one if the public key is unavailable.
    let public_key = private_key.public_key();
    // rustls only compares keys in X.509 version 3, but `openssl x509 -req` defaults to version 1.
    let has_key = |der: &CertificateDer<'_>| {
        parse_x509_certificate(der).is_ok_and(|(_, certificate)| {
            public_key.as_ref().is_none_or(|own| own.as_ref() == certificate.public_key().raw)
        })
    };
    let Some(leaf) = chain.iter().position(has_key) else {
        let reason = format!("it does not belong to the key in {}", key.path.display());
        return Err(certificates.invalid(reason));
    };
    // TLS requires the leaf first.
    chain[..=leaf].rotate_right(1);
    Ok(CertifiedKey::new(chain, private_key))
}

/// Like [`certified_key`], for the configuration of a client.
pub fn client_certificate(
    certificates: &PemFile,
    key: &PemFile,
) -> Result<Arc<SingleCertAndKey>, PemFileError> {
    Ok(Arc::new(certified_key(certificates, key)?.into()))
}
