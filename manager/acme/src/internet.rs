//! Requests and name resolution outside of the cluster, which simulations replace.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use tls_client::{PemFile, PemFileError, TrustedCertificates};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::lookup_host;
use tokio_rustls::TlsConnector;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

#[boxed::future]
pub trait Internet: Send + Sync + 'static {
    /// Sends a request to its URL, without a time limit. Trusts the PEM certificates in `root`, or
    /// those of the system if it is empty.
    async fn request(&self, request: Request<Bytes>, root: String) -> io::Result<Response<Bytes>>;

    /// The addresses of a host; none if DNS fails.
    async fn resolve(&self, host: String) -> BTreeSet<IpAddr>;
}

/// Fails every request, and resolves no host.
pub struct Offline;

#[boxed::future]
impl Internet for Offline {
    async fn request(
        &self,
        _request: Request<Bytes>,
        _root: String,
    ) -> io::Result<Response<Bytes>> {
        Err(io::ErrorKind::NetworkUnreachable.into())
    }

    async fn resolve(&self, _host: String) -> BTreeSet<IpAddr> {
        BTreeSet::new()
    }
}

/// Uses the network and the resolver of this machine.
pub struct HostInternet;

#[boxed::future]
impl Internet for HostInternet {
    async fn request(&self, request: Request<Bytes>, root: String) -> io::Result<Response<Bytes>> {
        let url = request.uri().clone();
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let is_plain = url.scheme_str() == Some("http");
        let port = url.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let stream = background::dial_host(&host, port).await?;
        if is_plain {
            return exchange(Box::new(stream), request).await;
        }
        let trusted =
            background::blocking(move || trust_anchors(&root)).await.map_err(io::Error::other)?;
        let skip_verify = false;
        let config =
            tls_client::config(Arc::new(trusted), None, skip_verify).map_err(io::Error::other)?;
        let name = host.try_into().map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        exchange(Box::new(stream), request).await
    }

    async fn resolve(&self, host: String) -> BTreeSet<IpAddr> {
        match tokio::time::timeout(RESOLVE_TIMEOUT, lookup_host((host, 0))).await {
            Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
            Ok(Err(_)) | Err(_) => BTreeSet::new(),
        }
    }
}

/// The PEM certificates in `root`, or those of the system if it is empty.
pub(crate) fn trust_anchors(root: &str) -> Result<TrustedCertificates, PemFileError> {
    if root.is_empty() {
        return Ok(tls_client::system_certificates());
    }
    let mut trusted = TrustedCertificates::default();
    PemFile::new("root", root.as_bytes()).add_to(&mut trusted)?;
    Ok(trusted)
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Sends one HTTP/1 request over the stream. Host and port of its URL move to the `Host` header.
async fn exchange(
    stream: Box<dyn Stream>,
    mut request: Request<Bytes>,
) -> io::Result<Response<Bytes>> {
    let url = std::mem::take(request.uri_mut());
    *request.uri_mut() = url.path_and_query().cloned().map(Into::into).unwrap_or_default();
    let host = url
        .authority()
        .map_or("", |authority| authority.as_str())
        .try_into()
        .map_err(io::Error::other)?;
    request.headers_mut().entry(HOST).or_insert(host);
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let response = async move {
        let sent = sender.send_request(request.map(Full::new)).await;
        let (head, body) = sent.map_err(io::Error::other)?.into_parts();
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // The connection ends when the sender is dropped. Its errors also appear in the response.
    let (result, _) = tokio::join!(response, connection);
    result
}
