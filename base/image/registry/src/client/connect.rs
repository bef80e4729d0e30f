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

/// The kind of network that an address is in; a greater zone is closer to this host. A registry can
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
    /// The closest zone that a server in this zone may redirect to: `Host` only from `Host`.
    pub(crate) fn redirect_limit(self) -> Self {
        self.max(Self::Private)
    }

    /// The tables have networks with their prefix lengths. 100.64/10 is for carrier-grade NAT.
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
            networks.iter().any(|(network, prefix_len)| network_contains(*network, *prefix_len, ip))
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
    pub(crate) closest_allowed: Zone,
    /// Time limit for connecting, including TLS.
    pub(crate) timeout: Duration,
    /// Maximum time to wait if the server limits the rate of requests.
    pub(crate) pause_max: Duration,
}

impl Rules {
    /// Rules for another server that a registry names, such as the target of a redirect.
    pub(crate) fn for_referred_server(&self, closest_allowed: Zone) -> Self {
        Self {
            tls: self.tls.without_client_certificate(),
            plain_http: PlainHttp::Never,
            closest_allowed,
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
    /// The server. Its field `https` is false after a fallback to plain HTTP.
    pub(crate) origin: Origin,
    pub(crate) zone: Zone,
    /// The HTTP proxy at the other end of `stream`, if requests must carry absolute URLs for it.
    pub(crate) forwarder: Option<Proxy>,
}

enum Reach {
    Direct(Vec<IpAddr>),
    Proxy(Proxy),
}

/// Opens connections, and remembers registries that only use plain HTTP.
pub(crate) struct Connector {
    pub(crate) proxies: Proxies,
    pub(crate) system_tls: Tls,
    /// Takes the name of a registry, and explains how the user can allow plain HTTP for it.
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
        let (reach, zone) = self.reach(target, rules.closest_allowed).await?;
        let is_loopback = matches!(&reach, Reach::Direct(ips) if ips.iter().all(is_loopback_ip));
        let may_be_plain = match rules.plain_http {
            PlainHttp::Never => false,
            PlainHttp::OnLoopback => is_loopback,
            PlainHttp::Allowed => true,
        };
        let mut tls_failure = None;
        let is_known_plain = may_be_plain && self.plain_origins.lock().contains(target);
        if target.https && !is_known_plain {
            let is_default_port = target.port == HTTPS_PORT;
            match self.connect_tls(&reach, target, &rules.tls, is_loopback).await {
                // A server with plain HTTP on port 80 does not listen on port 443, so any failure
                // there leads to the fallback.
                Err(failure)
                    if may_be_plain && (failure.kind == Kind::NotTls || is_default_port) =>
                {
                    tls_failure = Some(failure);
                }
                Err(mut failure) => {
                    // The advice only helps for a registry itself, not for servers that it names.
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
        // If the fallback fails too, the error is that of the requested protocol.
        let (stream, forwarder) =
            self.open(&reach, &origin).await.map_err(|failure| tls_failure.unwrap_or(failure))?;
        if target.https {
            self.plain_origins.lock().insert(target.clone());
        }
        Ok(Connected { stream, origin, zone, forwarder })
    }

    /// Forgets that a registry uses plain HTTP, because a request failed.
    pub(crate) fn forget_plain(&self, origin: &Origin) {
        self.plain_origins.lock().remove(origin);
    }

    /// Resolves the name and drops addresses closer than `closest`. Returns the farthest remaining
    /// zone, which grants the least. A name that a proxy resolves counts as public.
    async fn reach(&self, target: &Origin, closest: Zone) -> Result<(Reach, Zone), Failure> {
        let too_close = || Failure {
            text: format!("{target} is an internal address"),
            kind: Kind::InternalAddress,
        };
        let proxy = self.proxies.select(target).map_err(Failure::permanent)?;
        if let Some(proxy) = proxy {
            let zone = target.ip().map_or(Zone::Public, Zone::of);
            let is_allowed = zone <= closest;
            return is_allowed.then_some((Reach::Proxy(proxy), zone)).ok_or_else(too_close);
        }
        let mut ips = resolve(&target.host).await?;
        ips.retain(|ip| Zone::of(*ip) <= closest);
        let zone = ips.iter().copied().map(Zone::of).min();
        Ok((Reach::Direct(ips), zone.ok_or_else(too_close)?))
    }

    async fn connect_tls(
        &self,
        reach: &Reach,
        target: &Origin,
        tls: &Tls,
        skip_verify: bool,
    ) -> Result<Box<dyn Io>, Failure> {
        let (mut stream, forwarder) = self.open(reach, target).await?;
        if let Some(proxy) = forwarder {
            stream = proxy.tunnel(stream, target).await?;
        }
        start_tls(stream, &target.host, tls, skip_verify).await
    }

    /// Connects to the server or its proxy. The proxy is returned if it needs complete URLs or a
    /// `CONNECT` request.
    async fn open(
        &self,
        reach: &Reach,
        target: &Origin,
    ) -> Result<(Box<dyn Io>, Option<Proxy>), Failure> {
        let proxy = match reach {
            Reach::Direct(ips) => {
                return Ok((Box::new(background::dial(ips, target.port).await?), None));
            }
            Reach::Proxy(proxy) => proxy,
        };
        let failed = |failure: Failure| failure.of_proxy(&proxy.origin);
        let ips = resolve(&proxy.origin.host).await.map_err(failed)?;
        let dialed = background::dial(&ips, proxy.origin.port).await;
        let stream: Box<dyn Io> = Box::new(dialed.map_err(|error| failed(error.into()))?);
        match proxy.protocol {
            Protocol::Http => Ok((stream, Some(proxy.clone()))),
            Protocol::Https => {
                // The certificate of a proxy is verified even on a loopback address.
                let skip_verify = false;
                let handshake =
                    start_tls(stream, &proxy.origin.host, &self.system_tls, skip_verify);
                Ok((handshake.await.map_err(failed)?, Some(proxy.clone())))
            }
            Protocol::Socks5 => Ok((proxy.tunnel(stream, target).await?, None)),
        }
    }
}

fn is_loopback_ip(ip: &IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

async fn resolve(host: &str) -> Result<Vec<IpAddr>, Failure> {
    let found = background::lookup_host(host, 0)
        .await
        .map_err(|error| Failure::temporary(format!("cannot resolve {host}: {error}")))?;
    Ok(found.iter().map(|address| address.ip()).collect())
}

/// Performs the TLS handshake. With `skip_verify`, any certificate of the server is accepted.
async fn start_tls(
    stream: Box<dyn Io>,
    host: &str,
    tls: &Tls,
    skip_verify: bool,
) -> Result<Box<dyn Io>, Failure> {
    let config = tls.config(skip_verify).map_err(|error| Failure::permanent(error.to_string()))?;
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| Failure::permanent(format!("`{host}` is not a host name")))?;
    let handshake = TlsConnector::from(config).connect(name, stream);
    Ok(Box::new(handshake.await.map_err(Failure::from_tls)?))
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
        let unused_advice = str::to_owned;
        let connector = Connector::new(Proxies::default(), tls.clone(), unused_advice);
        let rules = Rules {
            tls,
            plain_http: PlainHttp::Allowed,
            closest_allowed: Zone::Host,
            timeout: Duration::from_secs(1),
            pause_max: Duration::ZERO,
        };
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        drop(listener);
        let connect = async |host: &str, closest| {
            let target = Origin::parse_https(&format!("{host}:{port}")).expect("valid");
            let result = connector.connect(&target, &rules.for_referred_server(closest)).await;
            result.err().expect("nothing listens on the port").text
        };
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "0.0.0.0"] {
            for closest in [Zone::Public, Zone::Private] {
                let error = connect(host, closest).await;
                assert!(error.ends_with("is an internal address"), "{host}: {error}");
            }
        }
        // "refused" shows that the zone check has let the attempt pass.
        let error = connect("127.0.0.1", Zone::Host).await;
        assert!(error.contains("refused"), "{error}");
    }
}
