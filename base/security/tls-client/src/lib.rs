//! TLS clients of servers outside of the cluster, such as container registries and log servers:
//! trusted certificates and certificates of the client. Also has the crypto providers for all TLS.

mod pem;
mod trust;

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::SingleCertAndKey;

pub use self::pem::{PemFile, PemFileError, certified_key, client_certificate};
pub use self::trust::TrustedCertificates;

use self::trust::Verifier;

/// Bundles of trusted CA certificates in Linux distributions. The first readable one is used.
const SYSTEM_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/ssl/cert.pem",
];

/// The certificates that the system trusts: those in `$SSL_CERT_FILE` if it is readable, or else
/// the bundle of the distribution. Without either, nothing is trusted.
#[must_use]
pub fn system_certificates() -> TrustedCertificates {
    let configured = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut candidates = configured.into_iter().chain(SYSTEM_BUNDLES.map(PathBuf::from));
    let bundle = candidates.find_map(|path| std::fs::read(path).ok());
    let mut trusted = TrustedCertificates::default();
    let parsed = CertificateDer::pem_slice_iter(bundle.as_deref().unwrap_or_default());
    // Certificates that are malformed, or that rustls does not support, are skipped.
    for certificate in parsed.filter_map(Result::ok) {
        let _ = trusted.add(certificate);
    }
    trusted
}

/// A TLS configuration with these trusted certificates and an optional client certificate. With
/// `skip_verify`, it accepts any certificate of the server.
pub fn config(
    trusted: Arc<TrustedCertificates>,
    client_certificate: Option<Arc<SingleCertAndKey>>,
    skip_verify: bool,
) -> Result<ClientConfig, rustls::Error> {
    let provider = crypto_provider();
    let verifier = Verifier {
        algorithms: provider.signature_verification_algorithms,
        trusted: if skip_verify { None } else { Some(trusted) },
    };
    // Unlike that of rustls, this verifier accepts the self-signed certificates that Docker does.
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match client_certificate {
        Some(certificate) => builder.with_client_cert_resolver(certificate),
        None => builder.with_no_client_auth(),
    })
}

/// The crypto provider of clients and of verifiers. The process-wide default is not changed.
#[must_use]
#[expect(deprecated, reason = "the post-quantum provider needs a second crypto library")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    // rustls prefers P-384, which makes a handshake several times as expensive.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() })
}

/// The crypto provider of servers. It lacks P-384, which rustls would select whenever a client knows
/// it, even at the cost of another round trip.
#[must_use]
pub fn server_crypto_provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    Arc::new(CryptoProvider { kx_groups, ..Arc::unwrap_or_clone(crypto_provider()) })
}
