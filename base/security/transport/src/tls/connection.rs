//! TLS connections after their handshake, and the identity of their peer.

use std::net::SocketAddr;
use std::sync::Arc;

use identity::{Error, PeerCertificate, key_digest};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::server::TlsStream;
use types::node::KeyDigest;

use super::connections::{ConnectionState, Connections};
use crate::connection::Connection;

/// Address and identity of a connection's peer, available in the extensions of every request.
#[derive(Clone, Debug)]
pub struct ConnInfo {
    /// Address of the peer.
    pub remote_addr: SocketAddr,
    /// Identity in the verified certificate; `None` without a certificate.
    pub peer: Option<PeerCertificate>,
    /// Digest of the certificate's public key; `None` without a certificate.
    pub key: Option<KeyDigest>,
    /// Shared with the entry in [`Connections`], which closes unused connections.
    state: Arc<ConnectionState>,
}

impl ConnInfo {
    /// Records that a request has started, so that the connection is not closed as unused after
    /// [`super::FIRST_REQUEST_MAX`].
    pub(crate) fn note_request(&self) {
        self.state.note_request();
    }
}

/// A TLS connection after its handshake.
pub type TlsConn = Connection<TlsStream<BufReader<TcpStream>>, ConnInfo>;

impl TlsConn {
    /// Parses the peer's certificate, which rustls has verified, and registers the connection in
    /// `connections`.
    pub(super) fn new(
        stream: TlsStream<BufReader<TcpStream>>,
        remote_addr: SocketAddr,
        connections: &Connections,
    ) -> Result<Self, Error> {
        let (_, session) = stream.get_ref();
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        let peer = leaf.map(|der| PeerCertificate::from_certificate(der)).transpose()?;
        let key = leaf.map(|der| key_digest(der)).transpose()?;
        let guard = connections.register(peer, remote_addr.ip(), Instant::now());
        let state = Arc::clone(guard.state());
        Ok(Self { stream, info: ConnInfo { remote_addr, peer, key, state }, guard: Some(guard) })
    }
}
