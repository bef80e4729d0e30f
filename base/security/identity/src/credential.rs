//! Credentials of a user's client that reaches managers over TLS: key, certificate and root CAs.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;

use crate::certificate::{CLIENT_CERTIFICATE, parse, parse_pem_certificates, public_key_bits};
use crate::{ClientIdentity, Error, PeerCertificate, PrivateKey, RootBundle};

/// A client certificate with its key, for connections to managers.
#[derive(Clone, derive_more::Debug)]
#[debug("ClientCredential({identity:?})")]
pub struct ClientCredential {
    identity: ClientIdentity,
    key: Arc<PrivateKey>,
    chain: Arc<[CertificateDer<'static>]>,
    roots: RootBundle,
}

impl ClientCredential {
    /// Checks that the certificate is a client's and matches the key. Its issuer is not verified.
    pub fn new(key: PrivateKey, certificate_pem: &str, roots: RootBundle) -> Result<Self, Error> {
        let chain = parse_pem_certificates(CLIENT_CERTIFICATE, certificate_pem.as_bytes())?;
        let refuse = |why: String| Error::Certificate { what: CLIENT_CERTIFICATE, why };
        // Parsing fails without a certificate, so the chain is not empty.
        let leaf_der = &chain[0];
        let PeerCertificate::Client(identity) = PeerCertificate::from_certificate(leaf_der)? else {
            return Err(refuse("it is a node certificate".to_owned()));
        };
        let certified_key = public_key_bits(&parse(leaf_der).map_err(refuse)?);
        if certified_key != key.public_key_bits() {
            return Err(Error::KeyMismatch { what: CLIENT_CERTIFICATE });
        }
        Ok(Self { identity, key: Arc::new(key), chain: chain.into(), roots })
    }

    pub fn identity(&self) -> ClientIdentity {
        self.identity
    }

    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// The certificate chain for TLS, starting with the client certificate.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    pub fn roots(&self) -> &RootBundle {
        &self.roots
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::access::ClientRole;
    use types::{ClientId, ClusterId, Timestamp};

    use super::*;
    use crate::{ClientSubject, RootCa};

    #[test]
    fn credential_has_the_issued_identity_and_requires_its_key() {
        let now = Timestamp::now();
        let root = RootCa::generate(now).unwrap();
        let subject = ClientSubject {
            cluster_id: ClusterId::from_number(1),
            role: ClientRole::Operator,
            client_id: ClientId::from_number(2),
        };
        let key = PrivateKey::generate().unwrap();
        let day = Duration::from_hours(24);
        let cert = root.issue_client(&key.csr_pem().unwrap(), &subject, day, now).unwrap();
        let credential = ClientCredential::new(key, &cert, root.bundle().clone()).unwrap();
        let identity = credential.identity();
        assert_eq!(identity.client_id, subject.client_id);
        assert_eq!(identity.role, subject.role);
        let remaining = identity.cert_not_after.since(now);
        // Certificates store whole seconds, so the end is rounded down.
        assert!(remaining > day - Duration::from_secs(2) && remaining <= day, "{remaining:?}");
        let other_key = PrivateKey::generate().unwrap();
        let error = ClientCredential::new(other_key, &cert, root.bundle().clone()).unwrap_err();
        assert!(matches!(error, Error::KeyMismatch { .. }), "{error}");
    }
}
