//! Certificates for HTTPS.

use std::io;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

#[derive(Clone, Debug)]
pub struct Tls {
    /// Certificate and key of the registry.
    pub identity: Identity,
    /// If set, clients must present a certificate from this CA, which is in PEM format.
    pub client_ca: Option<String>,
}

/// A certificate with its key, both in PEM format.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate, followed by those of intermediate CAs.
    pub certificate: String,
    pub key: String,
}

impl Identity {
    /// A self-signed certificate, which is a CA certificate like those of `openssl req -x509`.
    ///
    /// # Panics
    /// If the name is invalid.
    #[must_use]
    pub fn self_signed(name: &str) -> Self {
        let mut params =
            CertificateParams::new([name.to_owned()]).expect("a test uses valid names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("the system has random numbers");
        let certificate = params.self_signed(&key).expect("the parameters are valid");
        Self { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

/// A CA that issues certificates for tests.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// Creates a CA.
    ///
    /// # Panics
    /// If the system has no random numbers.
    #[must_use]
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        let key = KeyPair::generate().expect("the system has random numbers");
        Self(CertifiedIssuer::self_signed(params, key).expect("the parameters are valid"))
    }

    /// The certificate of the CA in PEM format.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for these host names and IP addresses.
    ///
    /// # Panics
    /// If a name is invalid.
    pub fn issue(&self, names: &[&str]) -> Identity {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let params = CertificateParams::new(names).expect("a test uses valid names");
        let key = KeyPair::generate().expect("the system has random numbers");
        let certificate = params.signed_by(&key, &self.0);
        Identity {
            certificate: certificate.expect("the parameters are valid").pem(),
            key: key.serialize_pem(),
        }
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Tls {
    pub(crate) fn acceptor(&self) -> io::Result<TlsAcceptor> {
        self.config().map(TlsAcceptor::from)
    }

    /// The rustls configuration for a server with these certificates.
    pub fn config(&self) -> io::Result<Arc<ServerConfig>> {
        let invalid = |error: &dyn std::fmt::Display| {
            io::Error::new(io::ErrorKind::InvalidInput, error.to_string())
        };
        let certificates = |pem: &str| {
            CertificateDer::pem_slice_iter(pem.as_bytes())
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| invalid(&error))
        };
        let provider = Arc::new(default_provider());
        let config = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| invalid(&error))?;
        let config = if let Some(ca) = &self.client_ca {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates(ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            config.with_client_cert_verifier(verifier.build().map_err(|error| invalid(&error))?)
        } else {
            config.with_no_client_auth()
        };
        let key = PrivateKeyDer::from_pem_slice(self.identity.key.as_bytes())
            .map_err(|error| invalid(&error))?;
        let config = config.with_single_cert(certificates(&self.identity.certificate)?, key);
        Ok(Arc::new(config.map_err(|error| invalid(&error))?))
    }
}
