//! Replacing the root CA: validation of the new one, and its cross-signing by the old one.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyUsagePurpose,
    SubjectPublicKeyInfo,
};
use time::OffsetDateTime;
use types::Timestamp;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{X509Certificate, X509Name};

use super::{RootCa, random_serial};
use crate::certificate::{ROOT, certificates, parse, parse_authority};
use crate::{BACKDATE, Error, PrivateKey};

/// Minimum remaining validity period of a new root CA, as in Docker's swarm mode.
pub const ROOT_VALIDITY_LEFT_MIN: Duration = Duration::from_secs(365 * 24 * 3600);

/// Validates a new root CA: a single self-signed CA certificate that is valid now and for at least
/// a year, and its key. `key_pem` is empty if only a CA outside of the cluster has the key.
pub fn check_next_root(cert_pem: &str, key_pem: &str, now: Timestamp) -> Result<(), Error> {
    let refuse = |why: String| Error::Certificate { what: ROOT, why };
    let certs = certificates(ROOT, cert_pem.as_bytes())?;
    let [der] = certs.as_slice() else {
        return Err(refuse(format!("expected a single certificate, found {}", certs.len())));
    };
    let authority = parse_authority(der)?;
    let cert = parse(der).map_err(refuse)?;
    if cert.subject().as_raw() != cert.issuer().as_raw() || cert.verify_signature(None).is_err() {
        return Err(refuse("it is not signed by its own key".to_owned()));
    }
    if now.plus(ROOT_VALIDITY_LEFT_MIN) > authority.not_after {
        return Err(refuse(format!(
            "it is valid until {}, but must be valid for at least a year",
            authority.not_after
        )));
    }
    let now_seconds = i64::try_from(Duration::from_nanos(now.0).as_secs()).unwrap_or(0);
    if cert.validity().not_before.timestamp() > now_seconds {
        return Err(refuse(format!("it is not valid before {}", cert.validity().not_before)));
    }
    if !key_pem.is_empty() {
        let key = PrivateKey::from_pem(key_pem)?;
        if authority.public_key_bits != key.public_key_bits() {
            return Err(Error::KeyMismatch { what: ROOT });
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
        let refuse = |why: String| Error::Certificate { what: ROOT, why };
        let certs = certificates(ROOT, next_pem.as_bytes())?;
        let authority = parse_authority(&certs[0])?;
        let next_root = parse(&certs[0]).map_err(refuse)?;
        let key = SubjectPublicKeyInfo::from_der(next_root.public_key().raw)
            .map_err(|error| refuse(format!("unsupported key type: {error}")))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name_of(&next_root).map_err(refuse)?;
        params.serial_number = Some(random_serial()?);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let begin = Duration::from_nanos(now.0).saturating_sub(BACKDATE);
        params.not_before = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(begin.as_secs());
        let end = Duration::from_nanos(authority.not_after.min(self.not_after).0);
        params.not_after = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(end.as_secs());
        let cross = params.signed_by(&key, &self.issuer).map_err(Error::Sign)?;
        // Verifiers compare names byte by byte, so a name that was encoded differently is useless.
        let written = parse(cross.der()).map_err(refuse)?;
        if written.subject().as_raw() == next_root.subject().as_raw() {
            Ok(cross.pem())
        } else {
            Err(refuse("failed to encode its name".to_owned()))
        }
    }

    /// Creates a request for cross-signing this root CA by another one.
    pub fn request_pem(&self) -> Result<String, Error> {
        let root =
            parse(&self.bundle.certs()[0]).map_err(|why| Error::Certificate { what: ROOT, why })?;
        let mut params = CertificateParams::default();
        params.distinguished_name =
            name_of(&root).map_err(|why| Error::Certificate { what: ROOT, why })?;
        let request = params.serialize_request(self.issuer.key());
        request.and_then(|request| request.pem()).map_err(Error::Sign)
    }
}

/// Copies the subject with the same attributes and string types.
fn name_of(cert: &X509Certificate<'_>) -> Result<DistinguishedName, String> {
    let name: &X509Name<'_> = cert.subject();
    let mut copy = DistinguishedName::new();
    for attribute in name.iter_attributes() {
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
