//! Settings of rustls for each kind of server and client: TLS 1.3 without session resumption.

use std::sync::Arc;

use identity::{Identity, PrivateKey, RootBundle, ServerCredential, crypto_provider};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{
    ClientCertVerifierBuilder, NoServerSessionStorage, WantsServerCert, WebPkiClientVerifier,
};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, ServerConfig,
    SignatureScheme, WantsVerifier,
};

const ALPN_HTTP2: &[u8] = b"h2";

/// For servers: presents the identity, and verifies a client certificate if there is one.
pub(super) fn server(identity: &Identity) -> Result<Arc<ServerConfig>, Error> {
    // Joining nodes have no certificate yet.
    let verifier = client_verifier(identity.roots())?.allow_unauthenticated();
    let mut config = server_builder(verifier)?
        .with_single_cert(identity.chain().to_vec(), identity.key().to_rustls())?;
    config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
    Ok(without_resumption(config))
}

/// For the HTTP/1.1 server of Docker's API, whose clients verify the host name: presents the
/// credential, and requires a client certificate.
pub(super) fn docker_api_server(
    credential: &ServerCredential,
    roots: &RootBundle,
) -> Result<Arc<ServerConfig>, Error> {
    let chain = vec![credential.certificate.clone()];
    let config = server_builder(client_verifier(roots)?)?
        .with_single_cert(chain, credential.key.to_rustls())?;
    Ok(without_resumption(config))
}

fn client_verifier(roots: &RootBundle) -> Result<ClientCertVerifierBuilder, Error> {
    Ok(WebPkiClientVerifier::builder_with_provider(roots.cert_store()?, crypto_provider()))
}

fn server_builder(
    verifier: ClientCertVerifierBuilder,
) -> Result<ConfigBuilder<ServerConfig, WantsServerCert>, Error> {
    let built = verifier.build().map_err(|error| Error::General(error.to_string()))?;
    Ok(ServerConfig::builder_with_provider(identity::server_crypto_provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(built))
}

fn without_resumption(mut config: ServerConfig) -> Arc<ServerConfig> {
    // A resumed session would extend the use of an identity that has been replaced.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Arc::new(config)
}

/// For nodes and remote clients: presents the certificate and trusts these root CAs.
pub(super) fn client(
    key: &PrivateKey,
    chain: &[CertificateDer<'static>],
    roots: &RootBundle,
) -> Result<Arc<ClientConfig>, Error> {
    let config = client_builder()?
        .with_root_certificates(roots.cert_store()?)
        .with_client_auth_cert(chain.to_vec(), key.to_rustls())?;
    Ok(finish_client(config))
}

/// For joining nodes: presents no certificate and trusts these root CAs.
pub(super) fn client_without_certificate(roots: &RootBundle) -> Result<Arc<ClientConfig>, Error> {
    let config =
        client_builder()?.with_root_certificates(roots.cert_store()?).with_no_client_auth();
    Ok(finish_client(config))
}

/// For fetching the root CA bundle: presents no certificate, and accepts any certificate if the
/// server proves that it has the private key.
pub(super) fn bootstrap_client() -> Result<Arc<ClientConfig>, Error> {
    let config = client_builder()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAny { provider: crypto_provider() }))
        .with_no_client_auth();
    Ok(finish_client(config))
}

fn client_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(crypto_provider()).with_protocol_versions(&[&TLS13])
}

/// Selects HTTP/2, and disables session resumption.
fn finish_client(mut config: ClientConfig) -> Arc<ClientConfig> {
    config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// Accepts any certificate. Only used to fetch the root CA bundle, which is then verified with the
/// join token.
#[derive(Debug)]
struct AcceptAny {
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Only TLS 1.3 is enabled, so a signature of TLS 1.2 is never valid.
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
