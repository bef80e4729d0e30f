//! Requests to the host of a route, from the calling thread's network namespace.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned};

use crate::http::{self, Response};
use crate::{Lab, eventually};

const IO_TIMEOUT: Duration = Duration::from_secs(5);
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// A host name that the proxies of the nodes serve. Each request has a connection of its own.
#[derive(Clone)]
pub struct Site {
    host: String,
    tls: Option<Arc<ClientConfig>>,
    https_port: u16,
}

impl Site {
    #[must_use]
    pub fn http(host: &str) -> Self {
        Self { host: host.to_owned(), tls: None, https_port: HTTPS_PORT }
    }

    /// Trusts only the certificate in this file.
    pub fn https(host: &str, root: &Path) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(root)?)?;
        let mut config = ClientConfig::builder_with_provider(tls_client::crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        // A resumed session would not show the certificate that the node presents now.
        config.resumption = Resumption::disabled();
        Ok(Self { tls: Some(Arc::new(config)), ..Self::http(host) })
    }

    /// The same host behind another proxy.
    #[must_use]
    pub fn with_https_port(&self, https_port: u16) -> Self {
        Self { https_port, ..self.clone() }
    }

    /// Sends a request such as `GET /`, with headers such as `Cookie: a=1`.
    pub fn request(&self, node: IpAddr, call: &str, headers: &[&str]) -> Result<Response> {
        self.send(node, call, headers, &[], IO_TIMEOUT)
    }

    /// Sends a request with a body, and waits up to [`crate::TIMEOUT`] for the response.
    pub fn upload(
        &self,
        node: IpAddr,
        call: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Result<Response> {
        let length = format!("Content-Length: {}", body.len());
        let all_headers = [headers, &[&length]].concat();
        self.send(node, call, &all_headers, body, crate::TIMEOUT)
    }

    /// Returns the text of a successful response.
    pub fn get(&self, node: IpAddr, path: &str, headers: &[&str]) -> Result<String> {
        let response = self.request(node, &format!("GET {path}"), headers)?;
        ensure!(response.status == 200, "{node}: {} {}", response.status, response.text());
        Ok(response.text())
    }

    /// Waits until these nodes serve the host. The requests come from outside of the cluster.
    pub fn wait(&self, lab: &Lab, nodes: impl IntoIterator<Item = usize>) -> Result<()> {
        for node in nodes.into_iter().map(|index| lab.node(index).address()) {
            lab.outside(|| eventually(&self.host, || self.get(node, "/", &[]).map(|_page| true)))?;
        }
        Ok(())
    }

    /// The verified certificate that a node presents.
    pub fn certificate(&self, node: IpAddr) -> Result<Vec<u8>> {
        let stream = self.handshake(node)?;
        let chain = stream.conn.peer_certificates().context("no certificate")?;
        Ok(chain[0].to_vec())
    }

    /// Sends a request whose `headers` have the length of its body.
    pub fn send(
        &self,
        node: IpAddr,
        call: &str,
        headers: &[&str],
        body: &[u8],
        read_timeout: Duration,
    ) -> Result<Response> {
        let request = http::encode(call, &self.host, headers, body);
        if self.tls.is_none() {
            return http::send(connect(node, HTTP_PORT, read_timeout)?, &request);
        }
        let stream = self.handshake(node)?;
        stream.sock.set_read_timeout(Some(read_timeout))?;
        http::send(stream, &request)
    }

    fn handshake(&self, node: IpAddr) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        let config = self.tls.clone().context("the site has no TLS")?;
        let connection = ClientConnection::new(config, self.host.clone().try_into()?)?;
        let mut stream = StreamOwned::new(connection, connect(node, self.https_port, IO_TIMEOUT)?);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        let kind = stream.conn.handshake_kind();
        ensure!(
            kind != Some(HandshakeKind::FullWithHelloRetryRequest),
            "the server asks for another key"
        );
        Ok(stream)
    }

    /// Opens a TLS connection, and leaves it idle after the first byte of a response.
    pub fn idle(&self, node: IpAddr) -> Result<TcpStream> {
        self.idle_after(node, "/", &[])
    }

    /// Like [`Self::idle`], after a request for this path with further headers.
    pub fn idle_after(&self, node: IpAddr, path: &str, headers: &[&str]) -> Result<TcpStream> {
        let mut stream = self.handshake(node)?;
        let fields = [headers, &[""]].concat().join("\r\n");
        // A request from `http::encode` would make the proxy close the connection.
        stream.write_all(
            format!("GET {path} HTTP/1.1\r\nHost: {}\r\n{fields}\r\n", self.host).as_bytes(),
        )?;
        stream.read_exact(&mut [0])?;
        Ok(stream.sock)
    }
}

fn connect(node: IpAddr, port: u16, read_timeout: Duration) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(node, port).into(), IO_TIMEOUT)?;
    stream.set_read_timeout(Some(read_timeout))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
