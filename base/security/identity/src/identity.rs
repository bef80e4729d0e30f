//! The identity of this node: key, certificate chain and trusted root CAs, validated together.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use types::node::TlsInfo;
use types::{ClusterId, NodeId, NodeRole, Timestamp};

use crate::certificate::{
    NODE_CERTIFICATE, NodeCertificate, parse_node_certificate, parse_pem_certificates,
};
use crate::{
    BACKDATE, Error, Issuer, NodeIdentity, PrivateKey, RootBundle, Subject, crypto_provider,
};

/// Maximum length of a chain: the leaf, a cross-signed root CA, and two more intermediate CAs.
pub(crate) const CHAIN_LEN_MAX: usize = 4;

// As in Docker, a certificate is renewed after 50% of its lifetime, plus a random part of 30%.
const RENEWAL_SHARE_MIN: f64 = 0.5;
const RENEWAL_SHARE_SPREAD: f64 = 0.3;

/// A matching set of key, certificate chain and root CAs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Identity {
    key: Arc<PrivateKey>,
    chain: Arc<[CertificateDer<'static>]>,
    chain_pem: Arc<str>,
    roots: RootBundle,
    /// The parsed node certificate, which is the first of the chain.
    leaf: Arc<NodeCertificate>,
}

impl Identity {
    /// Creates an identity and checks that its parts match.
    ///
    /// Accepts an expired certificate, so that a node that was offline for too long can still
    /// identify itself.
    ///
    /// # Errors
    /// The chain is damaged, does not match the key, or was not issued by a root CA of the bundle.
    pub fn new(key: PrivateKey, chain_pem: &str, roots: RootBundle) -> Result<Self, Error> {
        Self::from_parts(Arc::new(key), chain_pem, roots)
    }

    fn from_parts(key: Arc<PrivateKey>, chain_pem: &str, roots: RootBundle) -> Result<Self, Error> {
        let chain = parse_pem_certificates(NODE_CERTIFICATE, chain_pem.as_bytes())?;
        if chain.len() > CHAIN_LEN_MAX {
            let why = format!("its chain has more than {CHAIN_LEN_MAX} certificates");
            return Err(Error::Certificate { what: NODE_CERTIFICATE, why });
        }
        // Parsing fails without a certificate, so the chain is not empty.
        let leaf = parse_node_certificate(&chain[0])?;
        if leaf.public_key_bits != key.public_key_bits() {
            return Err(Error::KeyMismatch { what: NODE_CERTIFICATE });
        }
        check_issuer(&chain, &leaf, &roots).map_err(Error::Untrusted)?;
        Ok(Self {
            key,
            chain: chain.into(),
            chain_pem: chain_pem.into(),
            roots,
            leaf: Arc::new(leaf),
        })
    }

    /// The same identity with other trusted root CAs, for a root rotation.
    pub fn with_roots(&self, roots: RootBundle) -> Result<Self, Error> {
        Self::from_parts(Arc::clone(&self.key), &self.chain_pem, roots)
    }

    /// The same node and key with a new certificate.
    pub fn with_certificate(&self, chain_pem: &str, roots: RootBundle) -> Result<Self, Error> {
        Self::from_parts(Arc::clone(&self.key), chain_pem, roots)
    }

    pub fn subject(&self) -> Subject {
        self.leaf.subject
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.leaf.subject.cluster_id
    }

    pub fn role(&self) -> NodeRole {
        self.leaf.subject.role
    }

    pub fn node_id(&self) -> NodeId {
        self.leaf.subject.node_id
    }

    /// The subject and validity period of this node, as its peers read them from the certificate.
    pub fn peer(&self) -> NodeIdentity {
        self.leaf.node_identity()
    }

    /// Start of the certificate's validity period.
    pub fn not_before(&self) -> Timestamp {
        self.leaf.not_before
    }

    /// End of the certificate's validity period.
    pub fn not_after(&self) -> Timestamp {
        self.leaf.not_after
    }

    pub fn is_expired(&self, now: Timestamp) -> bool {
        now >= self.leaf.not_after
    }

    /// Time at which to renew the certificate: after 50 to 80% of its lifetime. That counts from
    /// the time of issue, which is [`BACKDATE`] after the start of the validity period.
    ///
    /// `random` spreads the times, so that nodes that joined together do not renew together.
    pub fn renew_at(&self, random: u32) -> Timestamp {
        let backdated = self.leaf.not_before.plus(BACKDATE);
        // A certificate of an external CA can be valid for less than `BACKDATE`.
        let issued = if backdated < self.leaf.not_after { backdated } else { self.leaf.not_before };
        let lifetime = self.leaf.not_after.since(issued);
        let fraction = f64::from(random) / f64::from(u32::MAX);
        let share = RENEWAL_SHARE_MIN + RENEWAL_SHARE_SPREAD * fraction;
        issued.plus(lifetime.mul_f64(share))
    }

    /// The trusted root CA and the certificate issuer, as reported to the managers. The fields of
    /// the issuer are empty if it cannot be determined.
    pub fn tls_info(&self) -> TlsInfo {
        let issuer = Issuer::of_chain(&self.chain, &self.roots);
        let (cert_issuer_subject, cert_issuer_public_key) =
            issuer.map(|issuer| (issuer.subject, issuer.public_key)).unwrap_or_default();
        TlsInfo {
            trust_root_digest: self.roots.digest_text(),
            cert_issuer_subject,
            cert_issuer_public_key,
        }
    }

    /// The certificate chain, starting with the node certificate.
    pub fn chain_pem(&self) -> &str {
        &self.chain_pem
    }

    pub fn roots(&self) -> &RootBundle {
        &self.roots
    }

    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// The certificate chain for TLS, starting with the node certificate.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }
}

/// Verifies that a root CA has issued the chain, which must start with `leaf`. The check runs as of
/// the last second of the leaf's validity, so that an expired certificate passes.
pub(crate) fn check_issuer(
    chain: &[CertificateDer<'static>],
    leaf: &NodeCertificate,
    roots: &RootBundle,
) -> Result<(), rustls::Error> {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.cert_store()?, crypto_provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
    let last_second = Duration::from_nanos(leaf.not_after.0).saturating_sub(Duration::from_secs(1));
    verifier
        .verify_client_cert(&chain[0], &chain[1..], UnixTime::since_unix_epoch(last_second))
        .map(drop)
}

#[cfg(test)]
mod tests;
