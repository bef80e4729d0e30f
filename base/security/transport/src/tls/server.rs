//! The TLS settings with which a listener accepts each connection.

use std::net::IpAddr;
use std::sync::Arc;

use identity::ServerCredential;
use tokio_rustls::TlsAcceptor;

use super::{Error, Tls, config};

/// A source of settings for [`super::incoming`].
pub trait ServerTls: Clone + Send + Sync + 'static {
    /// The acceptor for a connection that arrived at this address of the machine.
    fn acceptor_at(&self, local_address: IpAddr) -> Result<TlsAcceptor, Error>;
}

impl ServerTls for Tls {
    fn acceptor_at(&self, _: IpAddr) -> Result<TlsAcceptor, Error> {
        self.acceptor().ok_or(Error::NoIdentity)
    }
}

/// TLS for clients that verify the host name or address, such as Docker's. Node certificates
/// contain neither, so this presents a separate certificate. Each client must present one that a
/// root CA of the cluster has signed.
#[derive(Clone)]
pub struct NamedTls {
    /// The node's own TLS settings, of which only the trusted root CAs are used.
    pub node: Tls,
    /// Issues a certificate for the local address of a connection. `None` rejects the connection.
    pub issue: Arc<dyn Fn(IpAddr) -> Option<ServerCredential> + Send + Sync>,
}

impl ServerTls for NamedTls {
    fn acceptor_at(&self, local_address: IpAddr) -> Result<TlsAcceptor, Error> {
        let identity = self.node.identity().ok_or(Error::NoIdentity)?;
        let credential = (self.issue)(local_address).ok_or(Error::NoIdentity)?;
        let server_config =
            config::docker_api_server(&credential, identity.roots()).map_err(Error::Config)?;
        Ok(server_config.into())
    }
}
