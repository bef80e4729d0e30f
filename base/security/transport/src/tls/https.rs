//! HTTPS connections to external servers, with this node's certificate.

use std::sync::Arc;

use identity::{RootBundle, crypto_provider};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{Error, Tls, socket};

impl Tls {
    /// Connects to `host`, whose certificate must be valid for that name and issued by one of
    /// `roots`. Unlike connections between nodes, which require TLS 1.3, this accepts TLS 1.2 too.
    pub async fn connect_https(
        &self,
        host: &str,
        port: u16,
        roots: &RootBundle,
    ) -> Result<TlsStream<TcpStream>, Error> {
        let identity = self.identity().ok_or(Error::NoIdentity)?;
        // A URL encloses an IPv6 address in brackets.
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let addr = || format!("{host}:{port}");
        let config = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder
                    .with_root_certificates(roots.cert_store()?)
                    .with_client_auth_cert(identity.chain().to_vec(), identity.key().to_rustls())
            })
            .map_err(Error::Config)?;
        let connect_error = |source| Error::Connect { addr: addr(), source };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| connect_error(std::io::ErrorKind::InvalidInput.into()))?;
        let stream = background::dial_host(host, port).await.map_err(connect_error)?;
        socket::tune(&stream).map_err(connect_error)?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        handshake.await.map_err(|source| Error::Handshake { addr: addr(), source })
    }
}
