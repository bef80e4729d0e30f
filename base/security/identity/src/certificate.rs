//! Parsing of X.509 certificates and signing requests. The subject of a certificate holds the
//! cluster ID in the attribute O, the role in OU, and the ID of the node or client in CN.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use types::node::KeyDigest;
use types::{ClusterId, Timestamp};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_SIG_ECDSA_WITH_SHA256,
};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};
use x509_parser::time::ASN1Time;

use crate::bundle::sha256;
use crate::subject::{client_role_of, node_role_of};
use crate::{ClientIdentity, Error, NodeIdentity, PeerCertificate, Subject};

/// Maximum size of a signing request (CSR) as PEM. Those of nodes have about 400 bytes.
pub(crate) const CSR_BYTES_MAX: usize = 16 * 1024;

// Names of certificates in error messages.
pub(crate) const NODE_CERTIFICATE: &str = "the node certificate";
pub(crate) const CLIENT_CERTIFICATE: &str = "the client certificate";
pub(crate) const ROOT_CERTIFICATE: &str = "the root certificate";

/// Parsed fields of a node certificate.
#[derive(Clone, Debug)]
pub(crate) struct NodeCertificate {
    pub(crate) subject: Subject,
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    pub(crate) public_key_bits: Vec<u8>,
}

impl NodeCertificate {
    pub(crate) fn node_identity(&self) -> NodeIdentity {
        NodeIdentity {
            node_id: self.subject.node_id,
            role: self.subject.role,
            cluster_id: self.subject.cluster_id,
            cert_not_before: self.not_before,
            cert_not_after: self.not_after,
        }
    }
}

/// Parses a node certificate. Does not verify its signature.
pub(crate) fn parse_node_certificate(der: &[u8]) -> Result<NodeCertificate, Error> {
    let refuse = |why: String| Error::Certificate { what: NODE_CERTIFICATE, why };
    let cert = parse(der).map_err(refuse)?;
    let name = cert.subject();
    let cluster_id = cluster_id_of(name).map_err(refuse)?;
    let role = single_value(name, "OU", name.iter_organizational_unit())
        .and_then(|text| node_role_of(text).ok_or_else(|| format!("invalid role in OU: {text:?}")))
        .map_err(refuse)?;
    let node_id = single_value(name, "CN", name.iter_common_name())
        .and_then(|text| text.parse().map_err(|error| format!("invalid node ID in CN: {error}")))
        .map_err(refuse)?;
    check_not_ca(&cert).map_err(refuse)?;
    Ok(NodeCertificate {
        subject: Subject { cluster_id, role, node_id },
        not_before: timestamp(cert.validity().not_before),
        not_after: timestamp(cert.validity().not_after),
        public_key_bits: public_key_bits(&cert),
    })
}

impl NodeIdentity {
    /// Parses a node certificate. Does not verify its signature.
    pub fn from_certificate(der: &[u8]) -> Result<Self, Error> {
        parse_node_certificate(der).map(|leaf| leaf.node_identity())
    }
}

impl PeerCertificate {
    /// Parses the certificate of a connection's peer, which is a node or a remote client. Does not
    /// verify its signature. Until the role is known, errors call it a client certificate.
    pub fn from_certificate(der: &[u8]) -> Result<Self, Error> {
        let refuse = |why: String| Error::Certificate { what: CLIENT_CERTIFICATE, why };
        let cert = parse(der).map_err(refuse)?;
        let name = cert.subject();
        let unit = single_value(name, "OU", name.iter_organizational_unit()).map_err(refuse)?;
        let Some(role) = client_role_of(unit) else {
            return Ok(Self::Node(parse_node_certificate(der)?.node_identity()));
        };
        let cluster_id = cluster_id_of(name).map_err(refuse)?;
        let common_name = single_value(name, "CN", name.iter_common_name()).map_err(refuse)?;
        let client_id = common_name
            .parse()
            .map_err(|error| refuse(format!("invalid client ID in CN: {error}")))?;
        check_not_ca(&cert).map_err(refuse)?;
        Ok(Self::Client(ClientIdentity {
            client_id,
            role,
            cluster_id,
            cert_not_after: timestamp(cert.validity().not_after),
        }))
    }
}

/// Digest of a certificate's public key.
pub fn key_digest(der: &[u8]) -> Result<KeyDigest, Error> {
    let cert = parse(der).map_err(|why| Error::Certificate { what: NODE_CERTIFICATE, why })?;
    Ok(KeyDigest(sha256(&public_key_bits(&cert))))
}

pub(crate) fn public_key_bits(cert: &X509Certificate<'_>) -> Vec<u8> {
    cert.public_key().subject_public_key.data.to_vec()
}

fn cluster_id_of(name: &X509Name<'_>) -> Result<ClusterId, String> {
    let text = single_value(name, "O", name.iter_organization())?;
    text.parse().map_err(|error| format!("invalid cluster ID in O: {error}"))
}

fn check_not_ca(cert: &X509Certificate<'_>) -> Result<(), String> {
    if cert.is_ca() { Err("it is a CA certificate".to_owned()) } else { Ok(()) }
}

/// Fields of a CA certificate that are needed for signing.
pub(crate) struct Authority {
    pub(crate) not_after: Timestamp,
    pub(crate) public_key_bits: Vec<u8>,
}

/// Parses a CA certificate and checks that it may sign others.
pub(crate) fn parse_authority(der: &[u8]) -> Result<Authority, Error> {
    let refuse = |why: String| Error::Certificate { what: ROOT_CERTIFICATE, why };
    let cert = parse(der).map_err(refuse)?;
    if !cert.is_ca() {
        return Err(refuse("it is not a CA certificate".to_owned()));
    }
    let usage = cert.key_usage().map_err(|error| refuse(error.to_string()))?;
    if usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(refuse("its key usage does not allow signing certificates".to_owned()));
    }
    Ok(Authority {
        not_after: timestamp(cert.validity().not_after),
        public_key_bits: public_key_bits(&cert),
    })
}

/// Extracts the public key from a signing request. Verifies that the request is signed by this key,
/// and ignores all other fields.
pub(crate) fn public_key_of_csr(pem_text: &str) -> Result<rcgen::SubjectPublicKeyInfo, Error> {
    let refuse = |why: String| Error::Request { why };
    if pem_text.len() > CSR_BYTES_MAX {
        return Err(refuse(format!("it is longer than {CSR_BYTES_MAX} bytes")));
    }
    let block = pem::parse(pem_text).map_err(|error| refuse(error.to_string()))?;
    if block.tag() != "CERTIFICATE REQUEST" {
        return Err(refuse(format!("it is a {}, not a CERTIFICATE REQUEST", block.tag())));
    }
    let (rest, csr) = X509CertificationRequest::from_der(block.contents())
        .map_err(|error| refuse(format!("failed to parse it: {error}")))?;
    if !rest.is_empty() {
        return Err(refuse("trailing bytes".to_owned()));
    }
    let public_key = &csr.certification_request_info.subject_pki;
    let curve = public_key.algorithm.parameters.as_ref().and_then(|value| value.as_oid().ok());
    if public_key.algorithm.algorithm != OID_KEY_TYPE_EC_PUBLIC_KEY || curve != Some(OID_EC_P256) {
        return Err(refuse("its key is not ECDSA P-256".to_owned()));
    }
    if csr.signature_algorithm.algorithm != OID_SIG_ECDSA_WITH_SHA256 {
        return Err(refuse("it is not signed with ECDSA and SHA-256".to_owned()));
    }
    csr.verify_signature().map_err(|_| refuse("it is not signed by its own key".to_owned()))?;
    rcgen::SubjectPublicKeyInfo::from_der(public_key.raw).map_err(|error| refuse(error.to_string()))
}

/// Parses the certificates in a PEM text, in order: at least one. `what` names the text in errors.
pub(crate) fn parse_pem_certificates(
    what: &'static str,
    text: &[u8],
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certs = CertificateDer::pem_slice_iter(text)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| Error::Pem { what, why: error.to_string() })?;
    if certs.is_empty() {
        return Err(Error::Pem { what, why: "it contains no certificate".to_owned() });
    }
    Ok(certs)
}

/// Like [`parse_pem_certificates`], but returns only the first certificate.
pub(crate) fn first_certificate(
    what: &'static str,
    text: &[u8],
) -> Result<CertificateDer<'static>, Error> {
    Ok(parse_pem_certificates(what, text)?.swap_remove(0))
}

/// Parses exactly one certificate, without verifying it. The error is the reason for a message.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let (rest, cert) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
    if rest.is_empty() { Ok(cert) } else { Err("trailing bytes".to_owned()) }
}

/// Returns the value of an attribute that must occur exactly once.
///
/// With two values, the signer and the verifier could each evaluate a different one.
fn single_value<'a>(
    name: &X509Name<'_>,
    attribute: &str,
    mut values: impl Iterator<Item = &'a x509_parser::x509::AttributeTypeAndValue<'a>>,
) -> Result<&'a str, String> {
    let value = values.next().ok_or_else(|| format!("{name:?} has no {attribute}"))?;
    if values.next().is_some() {
        return Err(format!("it has more than one {attribute}"));
    }
    value.as_str().map_err(|error| format!("its {attribute} is not text: {error}"))
}

/// Converts a time of a certificate, which has whole seconds. A time before 1970 becomes zero.
fn timestamp(at: ASN1Time) -> Timestamp {
    Timestamp::from_secs(u64::try_from(at.timestamp()).unwrap_or(0))
}
