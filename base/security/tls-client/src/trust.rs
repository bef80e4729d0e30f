//! Verifies the certificates of servers.
//!
//! rustls refuses two kinds of server certificates that are common for private registries, and that
//! Go, and thus Docker, accepts: those marked as CA, which `openssl req -x509` creates, and those
//! that are listed as trusted themselves, although their issuer is not. This verifier accepts both.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{ASN1Time, X509Certificate, X509Version};

/// Certificates of CAs and of single servers.
#[derive(Clone, Debug)]
pub struct TrustedCertificates {
    /// The certificates that can issue other certificates.
    authorities: RootCertStore,
    /// Every added certificate, including those that only identify one server.
    all: Vec<CertificateDer<'static>>,
}

impl Default for TrustedCertificates {
    fn default() -> Self {
        Self { authorities: RootCertStore::empty(), all: Vec::new() }
    }
}

impl TrustedCertificates {
    /// Trusts a certificate, and those that it has issued if it may issue any.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let is_only_for_server = parse(&certificate).is_some_and(|certificate| {
            let constraints = certificate.basic_constraints().ok().flatten();
            constraints.is_some_and(|constraints| !constraints.value.ca)
        });
        if !is_only_for_server {
            self.authorities.add(certificate.clone())?;
        }
        self.all.push(certificate);
        Ok(())
    }

    /// Whether a server may use a certificate that is itself trusted, or a CA certificate that a
    /// trusted CA has issued.
    fn accepts_as_exception(&self, der: &CertificateDer<'_>, now: UnixTime) -> bool {
        let Some(certificate) = parse(der) else { return false };
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let is_current = ASN1Time::from_timestamp(seconds)
            .is_ok_and(|at| certificate.validity().is_valid_at(at));
        let is_for_servers = match certificate.extended_key_usage() {
            Ok(usage) => usage.is_none_or(|usage| usage.value.any || usage.value.server_auth),
            Err(_) => false,
        };
        let is_trusted = || {
            let mut issuers = self.all.iter().filter_map(parse);
            self.all.contains(der) || issuers.any(|issuer| has_issued(&issuer, &certificate))
        };
        is_current && is_for_servers && is_trusted()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// Whether `issuer` is a CA that has signed the certificate. CAs with name constraints never count,
/// because the constraints are not evaluated here; nor do signatures with SHA-1.
fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let algorithm = &certificate.signature_algorithm.algorithm;
    let may_issue = || match (issuer.key_usage(), issuer.name_constraints()) {
        (Ok(usage), Ok(None)) => usage.is_none_or(|usage| usage.value.key_cert_sign()),
        _invalid_or_constrained => false,
    };
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && issuer.is_ca()
        && may_issue()
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(algorithm)
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// With `None`, any certificate is accepted, even one that rustls cannot read.
    pub(crate) trusted: Option<Arc<TrustedCertificates>>,
}

impl Verifier {
    fn verify(
        &self,
        trusted: &TrustedCertificates,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let issued = verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &trusted.authorities,
            intermediates,
            now,
            self.algorithms.all,
        );
        if let Err(error) = issued
            && !trusted.accepts_as_exception(certificate, now)
        {
            return Err(error);
        }
        verify_server_name(&parsed, name)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trusted) = &self.trusted {
            let verified = self.verify(trusted, end_entity, intermediates, now, server_name);
            verified.map_err(|error| explain(error, end_entity, server_name))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.trusted.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, cert, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.trusted.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, cert, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Replaces errors about the kind of a certificate, such as `CaUsedAsEndEntity`, by the reason why
/// it is not trusted.
fn explain(error: Error, certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Error {
    if error == CertificateError::BadSignature.into() {
        // A trusted CA has the issuer's name but another key, usually because it was regenerated.
        return CertificateError::UnknownIssuer.into();
    }
    if !matches!(error, Error::InvalidCertificate(CertificateError::Other(_))) {
        return error;
    }
    match parse(certificate) {
        Some(certificate) if certificate.version() != X509Version::V3 => {
            // Before version 3, certificates have no subject alternative names, so no host matches.
            Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                expected: name.to_owned(),
                presented: Vec::new(),
            })
        }
        Some(certificate) if certificate.is_ca() => CertificateError::UnknownIssuer.into(),
        _other => error,
    }
}

#[cfg(test)]
mod tests;
