//! HTTP and SOCKS proxies. They are selected as by Go's `net/http`, and therefore as by Docker.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::url::Origin;

/// Proxy settings. The fields have the format of the environment variables `HTTP_PROXY`,
/// `HTTPS_PROXY` and `NO_PROXY`; empty ones are unset. `Debug` hides them: they can contain
/// passwords.
#[derive(Clone, Default, PartialEq, Eq)]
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

impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxies").finish_non_exhaustive()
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
    // For `::/0`, the shift by 128 bits overflows; the prefix is then empty.
    let prefix = |bits: u128, width: u32| bits.checked_shr(width - prefix_len).unwrap_or(0);
    let is_same_prefix = |first: u128, second: u128, width: u32| {
        prefix_len <= width && prefix(first, width) == prefix(second, width)
    };
    match (network, ip) {
        (IpAddr::V4(network), IpAddr::V4(ip)) => {
            is_same_prefix(network.to_bits().into(), ip.to_bits().into(), Ipv4Addr::BITS)
        }
        (IpAddr::V6(network), IpAddr::V6(ip)) => {
            is_same_prefix(network.to_bits(), ip.to_bits(), Ipv6Addr::BITS)
        }
        _ => false,
    }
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
        let login = login.map(|(name, password)| (percent_decode(name), percent_decode(password)));
        Some(Self { protocol, origin, login })
    }

    /// The value of `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<String> {
        let (name, password) = self.login.as_ref()?;
        let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
        Some(format!("Basic {encoded}"))
    }

    /// Makes the proxy connect `stream` to `target`.
    pub(crate) async fn tunnel<S>(&self, stream: &mut S, target: &Origin) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if self.protocol == Protocol::Socks5 {
            self.socks5(stream, target).await
        } else {
            self.http_connect(stream, target).await
        }
    }

    async fn http_connect<S>(&self, stream: &mut S, target: &Origin) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        const HEAD_BYTES_MAX: usize = 16 << 10;
        let host = target.host_and_port();
        let authorization =
            self.authorization().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        let request = format!(
            "CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n{}\r\n",
            authorization.unwrap_or_default()
        );
        stream.write_all(request.as_bytes()).await?;
        // The bytes after the headers belong to the tunnel, so read one byte at a time.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(io::Error::other("the proxy sent too long headers"));
            }
            head.push(stream.read_u8().await?);
        }
        let status_line = head.split(|&byte| byte == b'\r').next().unwrap_or_default();
        let status = status_line.splitn(2, |&byte| byte == b' ').nth(1).unwrap_or_default();
        if status.starts_with(b"2") {
            return Ok(());
        }
        let printable_status = oci::explanation(status);
        Err(io::Error::other(format!("the proxy responded with {printable_status}")))
    }

    /// The handshake of RFC 1928 and RFC 1929. The proxy resolves names.
    async fn socks5<S>(&self, stream: &mut S, target: &Origin) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        const VERSION: u8 = 5;
        const IPV4: u8 = 1;
        const HOST_NAME: u8 = 3;
        const IPV6: u8 = 4;
        let failed = |what: &str| Err(io::Error::other(format!("the SOCKS proxy {what}")));
        // One method is offered: 2 is user name and password, 0 is no authentication. The proxy
        // accepts by repeating version and method.
        let method = if self.login.is_some() { 2 } else { 0 };
        stream.write_all(&[VERSION, 1, method]).await?;
        if stream.read_u16().await?.to_be_bytes() != [VERSION, method] {
            return failed("does not accept the authentication method");
        }
        if let Some((name, password)) = &self.login {
            // Version 1 of the login, then both texts with their lengths. Status 0 is success.
            let mut request = vec![1];
            for text in [name, password] {
                request.push(text.len().try_into().map_err(io::Error::other)?);
                request.extend(text.as_bytes());
            }
            stream.write_all(&request).await?;
            let [_version, status] = stream.read_u16().await?.to_be_bytes();
            if status != 0 {
                return failed("refused the user name or password");
            }
        }
        // The command 1 is CONNECT. A reserved byte and the type of the address follow.
        let mut request = vec![VERSION, 1, 0];
        match target.ip() {
            Some(IpAddr::V4(ip)) => request.extend([&[IPV4], &ip.octets()[..]].concat()),
            Some(IpAddr::V6(ip)) => request.extend([&[IPV6], &ip.octets()[..]].concat()),
            None => {
                let length: u8 = target.host.len().try_into().map_err(io::Error::other)?;
                request.extend([HOST_NAME, length]);
                request.extend(target.host.as_bytes());
            }
        }
        request.extend(target.port.to_be_bytes());
        stream.write_all(&request).await?;
        let mut reply = [0; 4];
        stream.read_exact(&mut reply).await?;
        let [_version, code, _reserved, address_type] = reply;
        if code != 0 {
            return failed(&format!("cannot connect: code {code}"));
        }
        // The reply ends with an address and a port, which are skipped.
        let address_len = match address_type {
            IPV4 => 4,
            IPV6 => 16,
            _ => usize::from(stream.read_u8().await?),
        };
        stream.read_exact(&mut vec![0; address_len + size_of::<u16>()]).await?;
        Ok(())
    }
}

/// Decodes `%XX` sequences. Invalid ones stay as they are.
fn percent_decode(text: &str) -> String {
    let mut decoded = Vec::new();
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let hex = tail.get(..2).filter(|_| *first == b'%');
        let escaped = hex.and_then(|hex| u8::from_str_radix(str::from_utf8(hex).ok()?, 16).ok());
        decoded.push(escaped.unwrap_or(*first));
        rest = if escaped.is_some() { &tail[2..] } else { tail };
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

#[cfg(test)]
mod tests;
