//! Connections: name resolution, proxies, TLS, and plain HTTP where it is allowed.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use super::failure::{Failure, Kind};
use super::proxy::{Protocol, Proxies, Proxy, network_contains};
use super::tls::Tls;
use super::url::{HTTPS_PORT, Origin};

/// The kind of network that an address is in, ordered from farthest to closest. A registry can
/// name other servers, in a redirect or for tokens. Callers limit how close those may be, so that a
/// remote registry cannot reach internal services through this client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Zone {
    Public,
    Private,
    /// This host, or its link: metadata services of clouds use link-local addresses.
    Host,
}

impl Zone {
    pub(crate) fn of(ip: IpAddr) -> Self {
        const PRIVATE: [(IpAddr, u32); 5] = [
            (IpAddr::V4(Ipv4Addr::new(10, 0, 0, 0)), 8),
            (IpAddr::V4(Ipv4Addr::new(100, 64, 0, 0)), 10),
            (IpAddr::V4(Ipv4Addr::new(172, 16, 0, 0)), 12),
            (IpAddr::V4(Ipv4Addr::new(192, 168, 0, 0)), 16),
            (IpAddr::V6(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0)), 7),
        ];
        const HOST: [(IpAddr, u32); 5] = [
            (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8),
            (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
            (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
            // The prefix covers `::` and `::1`.
            (IpAddr::V6(Ipv6Addr::UNSPECIFIED), 127),
            (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
        ];
        let ip = ip.to_canonical();
        let is_in = |networks: &[(IpAddr, u32)]| {
            networks.iter().any(|(network, len)| network_contains(*network, *len, ip))
        };
        if is_in(&HOST) {
            Self::Host
        } else if is_in(&PRIVATE) {
            Self::Private
        } else {
            Self::Public
        }
    }
}

/// Whether plain HTTP may replace HTTPS if the server does not use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PlainHttp {
    /// Never: for servers to which a registry refers.
    Never,
    /// If the server is on this host.
    OnLoopback,
    /// Always: the registry is configured as insecure.
    Allowed,
}

/// The conditions of a connection.
#[derive(Clone)]
pub(crate) struct Rules {
    pub(crate) tls: Tls,
    pub(crate) plain_http: PlainHttp,
    /// The closest zone that the server may be in.
    pub(crate) closest: Zone,
    pub(crate) timeout: Duration,
    /// Maximum time to wait if the server limits the rate of requests.
    pub(crate) pause_max: Duration,
}

impl Rules {
    /// Rules for another server that a registry names, such as the target of a redirect.
    pub(crate) fn for_referred(&self, closest: Zone) -> Self {
        Self {
            tls: self.tls.without_client_certificate(),
            plain_http: PlainHttp::Never,
            closest,
            timeout: self.timeout,
            pause_max: self.pause_max,
        }
    }
}

/// A connection that can carry HTTP.
pub(crate) trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

pub(crate) struct Connected {
    pub(crate) stream: Box<dyn Io>,
    /// The server, without `https` if plain HTTP replaced it.
    pub(crate) origin: Origin,
    pub(crate) zone: Zone,
    /// The HTTP proxy at the other end of `stream`, if requests must carry absolute URLs for it.
    pub(crate) forwarder: Option<Proxy>,
}

enum Route {
    Direct(Vec<IpAddr>),
    Proxy(Proxy),
}

/// Opens connections, and remembers registries that only use plain HTTP.
pub(crate) struct Connector {
    pub(crate) proxies: Proxies,
    pub(crate) system_tls: Tls,
    /// Returns the advice for an error on how to allow plain HTTP for a registry.
    insecure_advice: fn(&str) -> String,
    /// HTTPS origins for which plain HTTP has worked. Further connections skip the TLS attempt.
    plain_origins: Mutex<HashSet<Origin>>,
}

impl Connector {
    pub(crate) fn new(
        proxies: Proxies,
        system_tls: Tls,
        insecure_advice: fn(&str) -> String,
    ) -> Self {
        Self { proxies, system_tls, insecure_advice, plain_origins: Mutex::default() }
    }

    /// Connects to a server. Falls back from HTTPS to plain HTTP if the rules allow it.
    pub(crate) async fn connect(
        &self,
        target: &Origin,
        rules: &Rules,
    ) -> Result<Connected, Failure> {
        let (route, zone) = self.route(target, rules.closest).await?;
        let is_loopback = matches!(&route, Route::Direct(ips) if ips.iter().all(is_loopback_ip));
        let may_be_plain = match rules.plain_http {
            PlainHttp::Never => false,
            PlainHttp::OnLoopback => is_loopback,
            PlainHttp::Allowed => true,
        };
        let mut tls_failure = None;
        let is_known_plain = may_be_plain && self.plain_origins.lock().contains(target);
        if target.https && !is_known_plain {
            let is_default_port = target.port == HTTPS_PORT;
            match self.connect_tls(&route, target, &rules.tls, is_loopback).await {
                // A server with plain HTTP on port 80 does not listen on port 443, so any failure
                // there leads to the fallback.
                Err(failure)
                    if may_be_plain && (failure.kind == Kind::NotTls || is_default_port) =>
                {
                    tls_failure = Some(failure);
                }
                Err(mut failure) => {
                    if failure.kind == Kind::NotTls && rules.plain_http == PlainHttp::OnLoopback {
                        let advice = (self.insecure_advice)(&target.to_string());
                        failure.text += &format!(": to allow plain HTTP, {advice}");
                    }
                    return Err(failure);
                }
                Ok(stream) => {
                    return Ok(Connected { stream, origin: target.clone(), zone, forwarder: None });
                }
            }
        }
        let origin = if target.https { target.without_tls() } else { target.clone() };
        let (stream, forwarder) = match self.open(&route, &origin).await {
            Ok(opened) => opened,
            Err(failure) => return Err(tls_failure.unwrap_or(failure)),
        };
        if target.https {
            self.plain_origins.lock().insert(target.clone());
        }
        Ok(Connected { stream, origin, zone, forwarder })
    }

    /// Forgets that a registry uses plain HTTP, because a request failed.
    pub(crate) fn forget_plain(&self, origin: &Origin) {
        self.plain_origins.lock().remove(origin);
    }

    /// Resolves the name, unless a proxy does, and drops addresses that are closer than `closest`.
    /// Also returns the farthest zone among the remaining ones.
    async fn route(&self, target: &Origin, closest: Zone) -> Result<(Route, Zone), Failure> {
        let too_close = || Failure {
            text: format!("{target} is an internal address"),
            kind: Kind::InternalAddress,
        };
        let proxy = self.proxies.select(target).map_err(Failure::permanent)?;
        if let Some(proxy) = proxy {
            let zone = target.ip().map_or(Zone::Public, Zone::of);
            return if zone <= closest {
                Ok((Route::Proxy(proxy), zone))
            } else {
                Err(too_close())
            };
        }
        let mut ips = resolve(&target.host).await?;
        ips.retain(|ip| Zone::of(*ip) <= closest);
        let zone = ips.iter().copied().map(Zone::of).min();
        Ok((Route::Direct(ips), zone.ok_or_else(too_close)?))
    }

    async fn connect_tls(
        &self,
        route: &Route,
        target: &Origin,
        tls: &Tls,
        is_loopback: bool,
    ) -> Result<Box<dyn Io>, Failure> {
        let (mut stream, forwarder) = self.open(route, target).await?;
        if let Some(proxy) = forwarder {
            proxy.tunnel(&mut stream, target).await?;
        }
        encrypt(stream, &target.host, tls, is_loopback).await
    }

    /// Connects to the server or its proxy. The proxy is returned if it needs complete URLs or a
    /// `CONNECT` request.
    async fn open(
        &self,
        route: &Route,
        target: &Origin,
    ) -> Result<(Box<dyn Io>, Option<Proxy>), Failure> {
        let proxy = match route {
            Route::Direct(ips) => {
                return Ok((Box::new(background::dial(ips, target.port).await?), None));
            }
            Route::Proxy(proxy) => proxy,
        };
        let failed = |failure: Failure| failure.of_proxy(&proxy.origin);
        let ips = resolve(&proxy.origin.host).await.map_err(failed)?;
        let stream = background::dial(&ips, proxy.origin.port).await;
        let mut stream: Box<dyn Io> = Box::new(stream.map_err(|e| failed(e.into()))?);
        match proxy.protocol {
            Protocol::Http => Ok((stream, Some(proxy.clone()))),
            Protocol::Https => {
                // The certificate of a proxy is verified even on a loopback address.
                let is_loopback = false;
                let stream = encrypt(stream, &proxy.origin.host, &self.system_tls, is_loopback);
                Ok((stream.await.map_err(failed)?, Some(proxy.clone())))
            }
            Protocol::Socks5 => {
                proxy.tunnel(&mut stream, target).await?;
                Ok((stream, None))
            }
        }
    }
}

fn is_loopback_ip(ip: &IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

async fn resolve(host: &str) -> Result<Vec<IpAddr>, Failure> {
    let found = tokio::net::lookup_host((host, 0))
        .await
        .map_err(|e| Failure::temporary(format!("cannot resolve {host}: {e}")))?;
    Ok(found.map(|address| address.ip()).collect())
}

/// Performs the TLS handshake. With `is_loopback`, the certificate of the server is not verified.
async fn encrypt(
    stream: Box<dyn Io>,
    host: &str,
    tls: &Tls,
    is_loopback: bool,
) -> Result<Box<dyn Io>, Failure> {
    let config = tls.config(is_loopback).map_err(|e| Failure::permanent(e.to_string()))?;
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| Failure::permanent(format!("`{host}` is not a host name")))?;
    let stream = TlsConnector::from(config).connect(name, stream).await;
    Ok(Box::new(stream.map_err(Failure::from_tls)?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn addresses_have_zones() {
        for (ip, zone) in [
            ("1.1.1.1", Zone::Public),
            ("172.32.0.1", Zone::Public),
            ("2606:4700::1", Zone::Public),
            ("10.1.2.3", Zone::Private),
            ("172.31.0.1", Zone::Private),
            ("192.168.1.1", Zone::Private),
            ("100.100.1.1", Zone::Private),
            ("fd00:ec2::254", Zone::Private),
            ("0.0.0.0", Zone::Host),
            ("127.0.0.2", Zone::Host),
            ("169.254.169.254", Zone::Host),
            ("::", Zone::Host),
            ("::1", Zone::Host),
            ("fe80::1", Zone::Host),
            ("::ffff:127.0.0.1", Zone::Host),
        ] {
            assert_eq!(Zone::of(ip.parse().expect("an address")), zone, "{ip}");
        }
    }

    #[tokio::test]
    async fn servers_must_not_refer_to_closer_ones() {
        let tls = Tls::system(&Arc::new(tls_client::TrustedCertificates::default()));
        let insecure_advice = str::to_owned;
        let connector = Connector::new(Proxies::default(), tls.clone(), insecure_advice);
        let rules = Rules {
            tls,
            plain_http: PlainHttp::Allowed,
            closest: Zone::Host,
            timeout: Duration::from_secs(1),
            pause_max: Duration::ZERO,
        };
        // Nothing listens on the port, so "refused" shows that the zone check let the attempt pass.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        drop(listener);
        let connect = async |host: &str, closest| {
            let target = Origin::parse_https(&format!("{host}:{port}")).expect("valid");
            let result = connector.connect(&target, &rules.for_referred(closest)).await;
            result.err().map(|failure| failure.text).unwrap_or_default()
        };
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "0.0.0.0"] {
            for closest in [Zone::Public, Zone::Private] {
                let error = connect(host, closest).await;
                assert!(error.ends_with("is an internal address"), "{host}: {error}");
            }
        }
        let error = connect("127.0.0.1", Zone::Host).await;
        assert!(error.contains("refused"), "{error}");
    }
}
