//! Verification of certificates that were signed by a CA outside of the cluster.

use types::NodeRole;
use types::node::KeyDigest;
use x509_parser::extensions::GeneralName;

use crate::bundle::digest;
use crate::certificate::{NODE, certificates, key_digest, parse, parse_leaf, public_key_of_csr};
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
    let refuse = |why: String| Error::Certificate { what: NODE, why };
    let chain = certificates(NODE, chain_pem.as_bytes())?;
    if chain.len() > CHAIN_LEN_MAX {
        return Err(refuse(format!("its chain has more than {CHAIN_LEN_MAX} certificates")));
    }
    let leaf = parse_leaf(&chain[0])?;
    if leaf.subject != *subject {
        return Err(refuse("certificate is for a different node".to_owned()));
    }
    if key_digest(&chain[0])? != csr_key_digest(csr_pem)? {
        return Err(refuse("certificate is for a different public key".to_owned()));
    }
    let cert = parse(&chain[0]).map_err(refuse)?;
    let names = cert.subject_alternative_name().map_err(|error| refuse(error.to_string()))?;
    let has_dns_name = |wanted: &str| {
        names.as_ref().is_some_and(|names| {
            let mut names = names.value.general_names.iter();
            names.any(|name| matches!(name, GeneralName::DNSName(name) if *name == wanted))
        })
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
    use rcgen::PublicKeyData as _;
    let key = public_key_of_csr(csr_pem)?;
    Ok(KeyDigest(digest(key.der_bytes())))
}

/// Digest of the public key in the first certificate of a chain.
pub fn chain_key_digest(chain_pem: &str) -> Result<KeyDigest, Error> {
    let chain = certificates(NODE, chain_pem.as_bytes())?;
    key_digest(&chain[0])
}
