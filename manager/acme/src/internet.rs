//! Requests and name resolution outside of the cluster, which simulations replace.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use tls_client::{PemFile, PemFileError, TrustedCertificates};
use tokio_rustls::TlsConnector;
use types::certificate::{LegoCall, LegoOutcome};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

pub(crate) type HttpResult = io::Result<Response<Bytes>>;

/// The access of a manager to HTTP servers, to DNS, and through lego to DNS providers.
#[boxed::future]
pub trait Internet: Send + Sync + 'static {
    /// Sends a request to its URL, without a time limit. Trusts the certificates in `root_pem`, or
    /// else those of the system.
    async fn request(&self, request: Request<Bytes>, root_pem: Option<String>) -> HttpResult;

    /// The addresses of a host; none if DNS fails.
    async fn resolve(&self, host: String) -> BTreeSet<IpAddr>;

    /// Runs lego to its end, or until the future is dropped. Fails if its container does not start.
    async fn run_lego(&self, _call: LegoCall) -> Result<LegoOutcome, String> {
        Err("lego needs a manager that runs containers".to_owned())
    }
}

/// Fails every request, and resolves no host.
pub struct Offline;

#[boxed::future]
impl Internet for Offline {
    async fn request(&self, _request: Request<Bytes>, _root_pem: Option<String>) -> HttpResult {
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
    async fn request(&self, request: Request<Bytes>, root_pem: Option<String>) -> HttpResult {
        let url = request.uri().clone();
        // An IPv6 address has brackets in a URL. Without a host, dialing fails.
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let is_http = url.scheme_str() == Some("http");
        let port = url.port_u16().unwrap_or(if is_http { 80 } else { 443 });
        let stream = background::dial_host(&host, port).await?;
        if is_http {
            return http_once::send(Box::new(stream), request, RESPONSE_BYTES_MAX).await;
        }
        // Loading the certificates of the system reads files.
        let load_trusted = background::blocking(move || trust_anchors(root_pem.as_deref()));
        let trusted = Arc::new(load_trusted.await.map_err(io::Error::other)?);
        let client_certificate = None;
        let skip_verify = false;
        let config = tls_client::config(trusted, client_certificate, skip_verify)
            .map_err(io::Error::other)?;
        let server_name = host.try_into().map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::new(config)).connect(server_name, stream).await?;
        http_once::send(Box::new(stream), request, RESPONSE_BYTES_MAX).await
    }

    async fn resolve(&self, host: String) -> BTreeSet<IpAddr> {
        match tokio::time::timeout(RESOLVE_TIMEOUT, background::lookup_host(&host, 0)).await {
            Ok(Ok(addresses)) => addresses.iter().map(|address| address.ip()).collect(),
            Ok(Err(_)) | Err(_) => BTreeSet::new(),
        }
    }
}

/// The certificates in `root_pem`, or else those of the system. Errors call the text "root".
pub(crate) fn trust_anchors(root_pem: Option<&str>) -> Result<TrustedCertificates, PemFileError> {
    let Some(pem) = root_pem else { return Ok(tls_client::system_certificates()) };
    let mut trusted = TrustedCertificates::default();
    PemFile::new("root", pem.as_bytes()).add_to(&mut trusted)?;
    Ok(trusted)
}
