//! Replacing the root CA: validation of the new one, and its cross-signing by the old one.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyUsagePurpose,
    SubjectPublicKeyInfo,
};
use types::Timestamp;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::X509Certificate;

use super::{RootCa, random_serial, validity_period};
use crate::certificate::{
    ROOT_CERTIFICATE, first_certificate, parse, parse_authority, parse_pem_certificates,
};
use crate::{Error, PrivateKey};

/// Minimum remaining validity period of a new root CA, as in Docker's swarm mode.
pub const ROOT_VALIDITY_LEFT_MIN: Duration = Duration::from_hours(365 * 24);

/// Validates a new root CA: a single self-signed CA certificate that is valid now and for at least
/// a year, and its key. `key_pem` is empty if only a CA outside of the cluster has the key.
pub fn check_next_root(cert_pem: &str, key_pem: &str, now: Timestamp) -> Result<(), Error> {
    let certs = parse_pem_certificates(ROOT_CERTIFICATE, cert_pem.as_bytes())?;
    let [der] = certs.as_slice() else {
        return Err(invalid_root(format!("expected a single certificate, found {}", certs.len())));
    };
    // `parse_authority` checks that it is a CA certificate, but returns only a few of its fields.
    let authority = parse_authority(der)?;
    let cert = parse(der).map_err(invalid_root)?;
    let is_self_signed =
        cert.subject().as_raw() == cert.issuer().as_raw() && cert.verify_signature(None).is_ok();
    if !is_self_signed {
        return Err(invalid_root("it is not signed by its own key".to_owned()));
    }
    if now.plus(ROOT_VALIDITY_LEFT_MIN) > authority.not_after {
        return Err(invalid_root(format!(
            "it is valid until {}, but must be valid for at least a year",
            authority.not_after
        )));
    }
    let now_seconds = Duration::from_nanos(now.0).as_secs().cast_signed();
    if cert.validity().not_before.timestamp() > now_seconds {
        return Err(invalid_root(format!("it is not valid before {}", cert.validity().not_before)));
    }
    if !key_pem.is_empty() {
        let key = PrivateKey::from_pem(key_pem)?;
        if authority.public_key_bits != key.public_key_bits() {
            return Err(Error::KeyMismatch { what: ROOT_CERTIFICATE });
        }
    }
    Ok(())
}

impl RootCa {
    /// Issues a certificate for the name and key of another root CA. With it in the chain, peers
    /// that trust this root CA accept certificates issued by the other one.
    ///
    /// # Errors
    /// The other certificate is not a CA certificate, or its name or key cannot be encoded.
    pub fn cross_sign(&self, next_pem: &str, now: Timestamp) -> Result<String, Error> {
        let der = first_certificate(ROOT_CERTIFICATE, next_pem.as_bytes())?;
        let authority = parse_authority(&der)?;
        let next_root = parse(&der).map_err(invalid_root)?;
        let key = SubjectPublicKeyInfo::from_der(next_root.public_key().raw)
            .map_err(|error| invalid_root(format!("unsupported key type: {error}")))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_subject(&next_root).map_err(invalid_root)?;
        params.serial_number = Some(random_serial()?);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let earlier_expiry = authority.not_after.min(self.not_after);
        (params.not_before, params.not_after) = validity_period(now, Duration::MAX, earlier_expiry);
        let cross_signed = params.signed_by(&key, &self.issuer).map_err(Error::Sign)?;
        // Verifiers compare names byte by byte, so a name that was encoded differently is useless.
        let parsed = parse(cross_signed.der()).map_err(invalid_root)?;
        if parsed.subject().as_raw() == next_root.subject().as_raw() {
            Ok(cross_signed.pem())
        } else {
            Err(invalid_root("failed to encode its name".to_owned()))
        }
    }

    /// Creates a request for cross-signing this root CA by another one.
    pub fn request_pem(&self) -> Result<String, Error> {
        // The bundle of a `RootCa` has exactly one certificate.
        let root = parse(&self.bundle.certs()[0]).map_err(invalid_root)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_subject(&root).map_err(invalid_root)?;
        let request = params.serialize_request(self.issuer.key()).map_err(Error::Sign)?;
        request.pem().map_err(Error::Sign)
    }
}

fn invalid_root(why: String) -> Error {
    Error::Certificate { what: ROOT_CERTIFICATE, why }
}

/// Copies the subject with the same attributes and string types.
fn copy_subject(cert: &X509Certificate<'_>) -> Result<DistinguishedName, String> {
    let mut copy = DistinguishedName::new();
    for attribute in cert.subject().iter_attributes() {
        let oid: Vec<u64> = attribute
            .attr_type()
            .iter()
            .ok_or("failed to parse an attribute of its name")?
            .collect();
        let text = attribute.as_str().map_err(|error| format!("its name is not text: {error}"))?;
        let invalid =
            |_| format!("its name contains {text:?}, which is invalid for its string type");
        let value = match attribute.attr_value().tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().map_err(invalid)?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().map_err(invalid)?),
            // Other string types change here. `cross_sign` detects that, and fails.
            _ => DnValue::Utf8String(text.to_owned()),
        };
        copy.push(DnType::from_oid(&oid), value);
    }
    Ok(copy)
}
