//! TLS settings of connections to registries.

use std::sync::Arc;

use oci::{Digest, Hasher};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use tls_client::{PemFile, TrustedCertificates};

use crate::Error;

/// Trusted certificates and the certificate of the client.
#[derive(Clone)]
pub(crate) struct Tls {
    /// A hash of the settings. Requests only share a connection if their IDs are equal.
    pub(crate) id: Digest,
    trusted: Arc<TrustedCertificates>,
    /// The client's certificate with its key.
    identity: Option<Arc<SingleCertAndKey>>,
    /// Whether any certificate of a server is accepted.
    skip_verify: bool,
}

impl Tls {
    /// Trusts the certificates of the system.
    pub(crate) fn system(system: &Arc<TrustedCertificates>) -> Self {
        let trusted = system.clone();
        Self { id: Digest::of(b"system"), trusted, identity: None, skip_verify: false }
    }

    /// Trusts `ca` besides the system's CAs. `client` has the files of a certificate and its key.
    pub(crate) fn new(
        system: &Arc<TrustedCertificates>,
        ca: &[PemFile],
        client: Option<&(PemFile, PemFile)>,
        skip_verify: bool,
    ) -> Result<Self, Error> {
        // The ID hashes digests, whose fixed size keeps files apart. A certificate implies its key.
        let mut hasher = Hasher::default();
        let mut trusted = system.clone();
        for file in ca {
            hasher.update(Digest::of(file.content()).hex().as_bytes());
            file.add_to(Arc::make_mut(&mut trusted))?;
        }
        let mut identity = None;
        if let Some((certificates, key)) = client {
            hasher.update(b"client");
            hasher.update(Digest::of(certificates.content()).hex().as_bytes());
            identity = Some(tls_client::client_certificate(certificates, key)?);
        }
        hasher.update(&[u8::from(skip_verify)]);
        let (id, _len) = hasher.finish();
        Ok(Self { id, trusted, identity, skip_verify })
    }

    /// The settings for other servers that a registry names, such as the target of a redirect.
    pub(crate) fn without_client_certificate(&self) -> Self {
        // A different ID keeps these requests off connections that have sent the certificate.
        let id = Digest::of(self.id.hex().as_bytes());
        Self { id, identity: None, ..self.clone() }
    }

    /// Settings for one connection. As in Docker, a server on loopback is not verified.
    pub(crate) fn config(&self, is_loopback: bool) -> Result<Arc<ClientConfig>, rustls::Error> {
        let skip_verify = self.skip_verify || is_loopback;
        let mut config =
            tls_client::config(self.trusted.clone(), self.identity.clone(), skip_verify)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}
