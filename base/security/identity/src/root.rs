//! The cluster's root CA, which signs node certificates.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyUsagePurpose, SanType, SerialNumber,
};
use time::OffsetDateTime;
use types::{NodeRole, Timestamp};
use zeroize::Zeroizing;

use crate::certificate::{ROOT_CERTIFICATE, parse_authority, public_key_of_csr};
use crate::{CA_NAME, Error, PrivateKey, RootBundle, Subject, organizational_unit};

mod client;
mod cross;
mod server;

pub use cross::{ROOT_VALIDITY_LEFT_MIN, check_next_root};
pub use server::ServerCredential;

/// Validity period of a root CA: 20 years of 365 days, as in SwarmKit, Docker's swarm mode.
pub const ROOT_VALIDITY: Duration = Duration::from_hours(20 * 365 * 24);
/// Default validity period of node certificates: 90 days, as in SwarmKit.
pub const NODE_VALIDITY_DEFAULT: Duration = Duration::from_hours(90 * 24);
/// Minimum validity period. If a shorter one is requested, the default applies, as in SwarmKit.
pub const NODE_VALIDITY_MIN: Duration = Duration::from_hours(1);
/// How long before its issue a certificate becomes valid, so that peers whose clocks are slow
/// accept it (SwarmKit's `CertBackdate`).
pub const BACKDATE: Duration = Duration::from_hours(1);

/// The effective validity period for a requested one. `min` is [`NODE_VALIDITY_MIN`], except in
/// tests, which cannot wait that long.
#[must_use]
pub fn effective_validity(requested: Duration, min: Duration) -> Duration {
    if requested < min { NODE_VALIDITY_DEFAULT } else { requested }
}

/// A root CA certificate with its key.
#[derive(derive_more::Debug)]
pub struct RootCa {
    #[debug(skip)]
    issuer: Issuer<'static, PrivateKey>,
    #[debug(skip)]
    bundle: RootBundle,
    not_after: Timestamp,
}

impl RootCa {
    /// Generates a self-signed root CA with an ECDSA P-256 key and the common name `swarm-ca`.
    pub fn generate(now: Timestamp) -> Result<Self, Error> {
        let key = PrivateKey::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, CA_NAME);
        params.serial_number = Some(random_serial()?);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let no_limit = Timestamp(u64::MAX);
        (params.not_before, params.not_after) = validity_period(now, ROOT_VALIDITY, no_limit);
        let cert = params.self_signed(&key).map_err(Error::Sign)?;
        Self::new(cert.pem(), key)
    }

    /// Creates a root CA from a single certificate and its key.
    ///
    /// # Errors
    /// Either is invalid, the certificate is not a CA certificate, or they do not match.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, Error> {
        Self::new(certificate_pem.to_owned(), PrivateKey::from_pem(key_pem)?)
    }

    fn new(certificate_pem: String, key: PrivateKey) -> Result<Self, Error> {
        let bundle = RootBundle::from_pem(certificate_pem)?;
        let [root] = bundle.certs() else {
            return Err(Error::Certificate {
                what: ROOT_CERTIFICATE,
                why: format!("expected a single certificate, found {}", bundle.certs().len()),
            });
        };
        let authority = parse_authority(root)?;
        if authority.public_key_bits != key.public_key_bits() {
            return Err(Error::KeyMismatch { what: ROOT_CERTIFICATE });
        }
        let issuer = Issuer::from_ca_cert_der(root, key).map_err(|error| Error::Certificate {
            what: ROOT_CERTIFICATE,
            why: error.to_string(),
        })?;
        Ok(Self { issuer, bundle, not_after: authority.not_after })
    }

    /// The root CA certificate as a bundle of trusted root CAs.
    pub fn bundle(&self) -> &RootBundle {
        &self.bundle
    }

    /// The key as PEM. It must not be written anywhere except to the encrypted store.
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.issuer.key().to_pem()
    }

    /// Issues a certificate for `subject` and the public key in the request.
    ///
    /// Ignores everything else in the request, including names, extensions and CA flags. Returns
    /// the certificate chain as PEM, starting with the node certificate.
    ///
    /// The certificate is valid for `validity`, but not longer than the root CA.
    ///
    /// # Errors
    /// The request is damaged, not signed by its own key, or not for an ECDSA P-256 key.
    pub fn issue(
        &self,
        csr_pem: &str,
        subject: &Subject,
        validity: Duration,
        now: Timestamp,
    ) -> Result<String, Error> {
        let public_key = public_key_of_csr(csr_pem)?;
        let mut params = node_params(subject)?;
        params.serial_number = Some(random_serial()?);
        (params.not_before, params.not_after) = validity_period(now, validity, self.not_after);
        let cert = params.signed_by(&public_key, &self.issuer).map_err(Error::Sign)?;
        Ok(cert.pem())
    }
}

/// The fields of a node certificate, except for serial number, validity period and key. They are
/// the same as in SwarmKit, which also gives managers the DNS name of the CA.
fn node_params(subject: &Subject) -> Result<CertificateParams, Error> {
    let role = organizational_unit(subject.role);
    let node_id = subject.node_id.to_string();
    let mut names = vec![role, &node_id];
    if subject.role == NodeRole::Manager {
        names.push(CA_NAME);
    }
    let mut params = CertificateParams::default();
    params.subject_alt_names = names
        .into_iter()
        .map(|name| Ok(SanType::DnsName(name.try_into()?)))
        .collect::<Result<_, rcgen::Error>>()
        .map_err(Error::Sign)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, subject.cluster_id.to_string());
    params.distinguished_name.push(DnType::OrganizationalUnitName, role);
    params.distinguished_name.push(DnType::CommonName, node_id);
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// From [`BACKDATE`] before `now` until `now + validity`, but not beyond `latest`; whole seconds.
fn validity_period(
    now: Timestamp,
    validity: Duration,
    latest: Timestamp,
) -> (OffsetDateTime, OffsetDateTime) {
    let in_whole_seconds = |since_epoch: Duration| {
        OffsetDateTime::UNIX_EPOCH + Duration::from_secs(since_epoch.as_secs())
    };
    let begin = Duration::from_nanos(now.0).saturating_sub(BACKDATE);
    let end = Duration::from_nanos(now.plus(validity).min(latest).0);
    (in_whole_seconds(begin), in_whole_seconds(end))
}

/// 126 random bits, so that no two certificates of an issuer have the same serial number.
fn random_serial() -> Result<SerialNumber, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Error::Random)?;
    // Serial numbers are positive and have no leading zero bytes (RFC 5280, 4.1.2.2), so the sign
    // bit is cleared and the next bit is set.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

#[cfg(test)]
mod tests;
