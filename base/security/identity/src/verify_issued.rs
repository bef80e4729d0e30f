//! Verifies certificates from a CA outside of the cluster, and computes the digests of their keys.

use rcgen::PublicKeyData as _;
use types::NodeRole;
use types::node::KeyDigest;
use x509_parser::extensions::GeneralName;

use crate::bundle::sha256;
use crate::certificate::{
    NODE_CERTIFICATE, first_certificate, key_digest, parse, parse_node_certificate,
    parse_pem_certificates, public_key_of_csr,
};
use crate::identity::{CHAIN_LEN_MAX, check_issuer};
use crate::{Error, RootBundle, Subject, organizational_unit};

/// Checks that the first certificate of `chain_pem` matches the request and `subject`, and that the
/// chain was issued by one of the root CAs.
pub fn check_issued(
    chain_pem: &str,
    csr_pem: &str,
    subject: &Subject,
    roots: &RootBundle,
) -> Result<(), Error> {
    let refuse = |why: String| Error::Certificate { what: NODE_CERTIFICATE, why };
    let chain = parse_pem_certificates(NODE_CERTIFICATE, chain_pem.as_bytes())?;
    if chain.len() > CHAIN_LEN_MAX {
        return Err(refuse(format!("its chain has more than {CHAIN_LEN_MAX} certificates")));
    }
    // Parsing fails without a certificate, so the chain is not empty.
    let leaf_der = &chain[0];
    let leaf = parse_node_certificate(leaf_der)?;
    if leaf.subject != *subject {
        return Err(refuse("certificate is for a different node".to_owned()));
    }
    if key_digest(leaf_der)? != csr_key_digest(csr_pem)? {
        return Err(refuse("certificate is for a different public key".to_owned()));
    }
    // `leaf` does not contain the DNS names.
    let x509 = parse(leaf_der).map_err(refuse)?;
    let extension = x509.subject_alternative_name().map_err(|error| refuse(error.to_string()))?;
    let has_dns_name = |wanted: &str| {
        let mut names = extension.iter().flat_map(|extension| &extension.value.general_names);
        names.any(|name| matches!(name, GeneralName::DNSName(text) if *text == wanted))
    };
    // The name of the role, such as `swarm-worker`, is both in the subject and a DNS name.
    let role_name = organizational_unit(subject.role);
    if !has_dns_name(role_name) {
        return Err(refuse(format!("it does not contain the name {role_name:?}")));
    }
    // TLS clients recognize a manager by this DNS name, so a worker with it could pose as one.
    if subject.role == NodeRole::Worker && has_dns_name(organizational_unit(NodeRole::Manager)) {
        return Err(refuse("it contains the manager name".to_owned()));
    }
    check_issuer(&chain, &leaf, roots).map_err(Error::Untrusted)
}

/// Digest of the public key in a signing request.
///
/// # Errors
/// The request is damaged, not signed by its own key, or not for an ECDSA P-256 key.
pub fn csr_key_digest(csr_pem: &str) -> Result<KeyDigest, Error> {
    let key = public_key_of_csr(csr_pem)?;
    Ok(KeyDigest(sha256(key.der_bytes())))
}

/// Digest of the public key in the first certificate of a chain.
pub fn chain_key_digest(chain_pem: &str) -> Result<KeyDigest, Error> {
    key_digest(&first_certificate(NODE_CERTIFICATE, chain_pem.as_bytes())?)
}
