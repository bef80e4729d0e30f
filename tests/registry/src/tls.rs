//! Certificates for HTTPS.

use std::io;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

/// The HTTPS settings of a registry.
#[derive(Clone, Debug)]
pub struct Tls {
    pub identity: Identity,
    /// A CA certificate in PEM format. If it is set, clients must present a certificate from it.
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
        let key = new_key();
        let certificate = params.self_signed(&key).expect("the parameters are valid");
        Self { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

/// A key of the kind that most sites have.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("the system has random numbers")
}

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
        let key = new_key();
        Self(CertifiedIssuer::self_signed(params, key).expect("the parameters are valid"))
    }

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
        let key = new_key();
        let certificate = params.signed_by(&key, &self.0).expect("the parameters are valid");
        Identity { certificate: certificate.pem(), key: key.serialize_pem() }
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
        #[expect(deprecated, reason = "the post-quantum provider needs a second crypto library")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(invalid)?;
        let with_client_auth = if let Some(ca) = &self.client_ca {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(parse_certificates(ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            builder.with_client_cert_verifier(verifier.build().map_err(invalid)?)
        } else {
            builder.with_no_client_auth()
        };
        let key = PrivateKeyDer::from_pem_slice(self.identity.key.as_bytes()).map_err(invalid)?;
        let chain = parse_certificates(&self.identity.certificate)?;
        Ok(Arc::new(with_client_auth.with_single_cert(chain, key).map_err(invalid)?))
    }
}

fn parse_certificates(pem: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().map_err(invalid)
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error.to_string())
}
