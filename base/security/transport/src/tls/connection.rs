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
    /// Digest of the certificate's public key.
    pub key: Option<KeyDigest>,
    state: Arc<ConnectionState>,
}

impl ConnInfo {
    /// Records that a request has started. Connections without requests are closed.
    pub(crate) fn note_request(&self) {
        self.state.note_request();
    }
}

/// A TLS connection after its handshake.
pub type TlsConn = Connection<TlsStream<BufReader<TcpStream>>, ConnInfo>;

impl TlsConn {
    /// Parses the certificate, which rustls has verified, once per connection.
    pub(super) fn new(
        stream: TlsStream<BufReader<TcpStream>>,
        remote_addr: SocketAddr,
        connections: &Connections,
    ) -> Result<Self, Error> {
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let peer = leaf.map(|der| PeerCertificate::from_certificate(der)).transpose()?;
        let key = leaf.map(|der| key_digest(der)).transpose()?;
        let guard = connections.enter(peer, remote_addr.ip(), Instant::now());
        let state = Arc::clone(guard.state());
        Ok(Self { stream, info: ConnInfo { remote_addr, peer, key, state }, guard: Some(guard) })
    }
}
