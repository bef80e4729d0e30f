//! HTTP and SOCKS proxies. They are selected as by Go's `net/http`, and therefore as by Docker.

use std::future::{Ready, ready};
use std::io;
use std::net::IpAddr;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Uri;
use hyper_client::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy as hyper_client;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tower_service::Service;

use super::connect::Io;
use super::url::Origin;

/// Proxy settings. The fields have the format of the environment variables `HTTP_PROXY`,
/// `HTTPS_PROXY` and `NO_PROXY`; empty ones are unset. `Debug` hides them: they can contain
/// passwords.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
#[debug("Proxies {{ .. }}")]
pub struct Proxies {
    /// The proxy for servers with plain HTTP.
    pub http: String,
    /// The proxy for servers with HTTPS.
    pub https: String,
    /// Hosts that are reached directly, separated by commas.
    pub exceptions: String,
}

impl Proxies {
    /// Reads the environment variables. Upper case comes first, as in Go.
    #[must_use]
    pub fn from_env() -> Self {
        let read = |name: &str| {
            let names = [name.to_owned(), name.to_lowercase()];
            let mut values = names.iter().filter_map(|name| std::env::var(name).ok());
            values.find(|value| !value.is_empty()).unwrap_or_default()
        };
        Self { http: read("HTTP_PROXY"), https: read("HTTPS_PROXY"), exceptions: read("NO_PROXY") }
    }

    /// The proxy for `target`, or `None` for a direct connection. Fails if the setting is invalid.
    pub(crate) fn select(&self, target: &Origin) -> Result<Option<Proxy>, &'static str> {
        let value = if target.https { &self.https } else { &self.http };
        let is_loopback = target.host == "localhost"
            || target.ip().is_some_and(|ip| ip.to_canonical().is_loopback());
        let mut entries = self.exceptions.split(',').map(str::trim);
        let is_exempt = entries.any(|entry| !entry.is_empty() && entry_matches(entry, target));
        if value.is_empty() || is_loopback || is_exempt {
            return Ok(None);
        }
        Proxy::parse(value).map(Some).ok_or(
            "the proxy setting is invalid: it must be a URL with `http`, `https` or `socks5`, \
             or a host with a port",
        )
    }
}

/// Whether an entry of `NO_PROXY` covers the target.
fn entry_matches(entry: &str, target: &Origin) -> bool {
    if entry == "*" {
        return true;
    }
    let ip = target.ip().map(|ip| ip.to_canonical());
    if let Some((network, prefix_len)) = entry.split_once('/') {
        return match (network.parse(), prefix_len.parse(), ip) {
            (Ok(network), Ok(prefix_len), Some(ip)) => network_contains(network, prefix_len, ip),
            _ => false,
        };
    }
    // An IPv6 address has several colons, and a port only after brackets.
    let (host, port) = match entry.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        _ => (entry, None),
    };
    if port.is_some_and(|port| port.parse() != Ok(target.port)) {
        return false;
    }
    let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
    if ip.is_some() {
        return host.parse().ok() == ip;
    }
    // `.example.com` and `*.example.com` match subdomains; `example.com` also matches itself.
    let wildcard_parent = host.trim_start_matches('*').strip_prefix('.');
    let parent = wildcard_parent.unwrap_or(&host);
    let is_subdomain = target.host.strip_suffix(parent).is_some_and(|start| start.ends_with('.'));
    is_subdomain || (wildcard_parent.is_none() && target.host == host)
}

/// Whether `network/prefix_len` contains `ip`.
pub(crate) fn network_contains(network: IpAddr, prefix_len: u32, ip: IpAddr) -> bool {
    let network = u8::try_from(prefix_len).ok().and_then(|len| IpNet::new(network, len).ok());
    network.is_some_and(|network| network.contains(&ip))
}

/// How a proxy is contacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Https,
    Socks5,
}

#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) protocol: Protocol,
    pub(crate) origin: Origin,
    /// User name and password.
    login: Option<(String, String)>,
}

impl Proxy {
    fn parse(value: &str) -> Option<Self> {
        let (scheme, rest) = value.split_once("://").unwrap_or(("http", value));
        let (protocol, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (Protocol::Http, 80),
            "https" => (Protocol::Https, 443),
            "socks5" | "socks5h" => (Protocol::Socks5, 1080),
            _ => return None,
        };
        let authority = rest.split(['/', '?', '#']).next()?;
        let (login, host_and_port) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user.split_once(':').unwrap_or((user, ""))), host),
            None => (None, authority),
        };
        let is_https = protocol == Protocol::Https;
        let mut origin = Origin::parse(is_https, host_and_port)?;
        // Without an explicit port, use the protocol's default: `Origin` does not know SOCKS.
        if !host_and_port.ends_with(&format!(":{}", origin.port)) {
            origin.port = default_port;
        }
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = login.map(|(name, password)| (decode(name), decode(password)));
        Some(Self { protocol, origin, login })
    }

    /// The value of `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<String> {
        let (name, password) = self.login.as_ref()?;
        let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
        Some(format!("Basic {encoded}"))
    }

    /// Makes the proxy connect `stream` to `target`. The proxy resolves names.
    pub(crate) async fn tunnel(
        &self,
        stream: Box<dyn Io>,
        target: &Origin,
    ) -> io::Result<Box<dyn Io>> {
        let target: Uri = target.host_and_port().parse().map_err(io::Error::other)?;
        let connector = Established(Some(stream));
        let failed = |error: &(dyn std::error::Error + 'static)| {
            io::Error::other(format!("the proxy does not connect: {}", failure::chain(error)))
        };
        let tunneled = if self.protocol == Protocol::Socks5 {
            let mut socks = SocksV5::new(Uri::default(), connector);
            if let Some((name, password)) = self.login.clone() {
                socks = socks.with_auth(name, password);
            }
            socks.call(target).await.map_err(|error| failed(&error))?
        } else {
            let mut tunnel = Tunnel::new(Uri::default(), connector);
            if let Some(authorization) = self.authorization() {
                tunnel = tunnel.with_auth(authorization.try_into().map_err(io::Error::other)?);
            }
            tunnel.call(target).await.map_err(|error| failed(&error))?
        };
        Ok(tunneled.into_inner())
    }
}

/// hyper-util wants to open the connection to a proxy itself. This gives it one that is open
/// already, whatever address it asks for.
struct Established(Option<Box<dyn Io>>);

impl Service<Uri> for Established {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _proxy: Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or(io::ErrorKind::NotConnected.into()))
    }
}

#[cfg(test)]
mod tests;
