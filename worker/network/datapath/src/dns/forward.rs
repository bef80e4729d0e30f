//! Forwards the DNS queries of sandboxes (network namespaces of containers) to upstream servers.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use datapath_client::{Forwarding, QueryNamespace, SERVERS_MAX};
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::answer::{Transport, UDP_BYTES_MAX};
use crate::namespace;

/// Time limit for each server, as in Docker.
pub const SERVER_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of concurrent queries, as in Docker, in total and per sandbox.
const QUERIES_MAX: usize = 1024;
const SANDBOX_QUERIES_MAX: usize = 256;

/// How long a server is demoted after a timeout: queries then try all other servers first.
const DEMOTION: Duration = Duration::from_secs(5);

/// Length of a DNS header. Its first two bytes are the ID of the query.
const HEADER_BYTES: usize = 12;
/// The truncation flag, in byte 2 of the header.
const TRUNCATED: u8 = 0x02;

/// Response codes after which the next server is tried. They are the low half of byte 3 of the
/// header.
const SERVER_FAILURE: u8 = 2;
const REFUSED: u8 = 5;

/// Limits concurrent queries of all sandboxes.
#[derive(Debug, Clone)]
pub struct Limits {
    all: Arc<Semaphore>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(QUERIES_MAX)) }
    }
}

/// Forwards the queries of one sandbox.
#[derive(Debug)]
pub struct Forwarder {
    /// In the order of `resolv.conf`, because only the first server may know internal names.
    servers: Vec<Server>,
    /// The namespace from which queries are sent, if not the node's.
    namespace: Option<Rc<OwnedFd>>,
    limits: Limits,
    sandbox_permits: Arc<Semaphore>,
}

#[derive(Debug)]
struct Server {
    address: SocketAddr,
    /// While the server does not respond: the time until which other servers are tried first.
    demoted_until: Cell<Option<Instant>>,
}

/// Permission for one concurrent query. It counts against both limits until it is dropped.
#[derive(Debug)]
pub struct Permit {
    _all: OwnedSemaphorePermit,
    _sandbox: OwnedSemaphorePermit,
}

impl Forwarder {
    /// Creates the forwarder for a sandbox with this namespace.
    #[must_use]
    pub fn new(forwarding: &Forwarding, namespace: &Rc<OwnedFd>, limits: &Limits) -> Self {
        let servers = forwarding.servers.iter().take(SERVERS_MAX);
        let server =
            |address: &SocketAddr| Server { address: *address, demoted_until: Cell::new(None) };
        Self {
            servers: servers.map(server).collect(),
            namespace: match forwarding.origin {
                QueryNamespace::Node => None,
                QueryNamespace::Sandbox => Some(Rc::clone(namespace)),
            },
            limits: limits.clone(),
            sandbox_permits: Arc::new(Semaphore::new(SANDBOX_QUERIES_MAX)),
        }
    }

    /// Reserves a query; `None` without servers or above the limits.
    pub fn admit(&self) -> Option<Permit> {
        if self.servers.is_empty() {
            return None;
        }
        Some(Permit {
            _sandbox: Arc::clone(&self.sandbox_permits).try_acquire_owned().ok()?,
            _all: Arc::clone(&self.limits.all).try_acquire_owned().ok()?,
        })
    }

    /// Queries one server after the other. `None` if none responds.
    ///
    /// Except for the ID, queries and responses are forwarded unchanged, so that the client and the
    /// server can use options unknown here.
    pub async fn forward(
        &self,
        packet: &[u8],
        transport: Transport,
        random: &mut impl RngExt,
        _permit: &Permit,
    ) -> Option<Vec<u8>> {
        let question = question(packet)?;
        let mut last_failure = None;
        for server in self.ordered(Instant::now()) {
            let mut upstream_query = packet.to_vec();
            upstream_query[..2].copy_from_slice(&random.random::<[u8; 2]>());
            // Renew a demotion first, so that concurrent queries do not also wait for this server.
            if server.demoted_until.get().is_some() {
                server.demote(Instant::now());
            }
            let exchange = self.query_server(server.address, &upstream_query, question, transport);
            let mut reply = match timeout_at(Instant::now() + SERVER_TIMEOUT, exchange).await {
                Ok(Ok(reply)) => reply,
                Ok(Err(_)) => continue,
                Err(_) => {
                    server.demote(Instant::now());
                    continue;
                }
            };
            server.demoted_until.set(None);
            reply[..2].copy_from_slice(&packet[..2]);
            if !matches!(reply[3] & 0xf, SERVER_FAILURE | REFUSED) {
                return Some(reply);
            }
            last_failure = Some(reply);
        }
        last_failure
    }

    /// The servers in the order in which a new query tries them.
    fn ordered(&self, now: Instant) -> Vec<&Server> {
        let mut servers: Vec<&Server> = self.servers.iter().collect();
        servers.sort_by_key(|server| server.demoted_until.get().is_some_and(|until| until > now));
        servers
    }

    async fn query_server(
        &self,
        server: SocketAddr,
        packet: &[u8],
        question: &[u8],
        transport: Transport,
    ) -> io::Result<Vec<u8>> {
        match transport {
            Transport::Udp => self.query_udp(server, packet, question).await,
            Transport::Tcp => self.query_tcp(server, packet, question).await,
        }
    }

    async fn query_udp(
        &self,
        server: SocketAddr,
        packet: &[u8],
        question: &[u8],
    ) -> io::Result<Vec<u8>> {
        // A separate socket per query: its random port makes spoofed responses harder.
        let open = move || {
            let socket = std::net::UdpSocket::bind((wildcard_address(server), 0))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let socket = match &self.namespace {
            None => open()?,
            Some(namespace) => namespace::within(namespace, open)?,
        };
        let socket = UdpSocket::from_std(socket)?;
        socket.connect(server).await?;
        socket.send(packet).await?;
        // The additional byte reveals a response that exceeds the limit.
        let mut reply = vec![0; UDP_BYTES_MAX + 1];
        loop {
            let count = socket.recv(&mut reply).await?;
            if !is_answer(&reply[..count], packet, question) {
                continue;
            }
            if count > UDP_BYTES_MAX {
                // Keep only header and question, and let the client repeat the query over TCP.
                reply.truncate(HEADER_BYTES + question.len());
                reply[2] |= TRUNCATED;
                // The counts of answer, authority and additional records.
                reply[6..HEADER_BYTES].fill(0);
            } else {
                reply.truncate(count);
            }
            return Ok(reply);
        }
    }

    async fn query_tcp(
        &self,
        server: SocketAddr,
        packet: &[u8],
        question: &[u8],
    ) -> io::Result<Vec<u8>> {
        let open = move || -> io::Result<std::net::TcpStream> {
            let domain = socket2::Domain::for_address(server);
            let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None)?;
            socket.set_nonblocking(true)?;
            Ok(socket.into())
        };
        let socket = match &self.namespace {
            None => open()?,
            Some(namespace) => namespace::within(namespace, open)?,
        };
        let mut stream: TcpStream =
            tokio::net::TcpSocket::from_std_stream(socket).connect(server).await?;
        let length = u16::try_from(packet.len()).map_err(|_| ErrorKind::InvalidInput)?;
        stream.write_all(&length.to_be_bytes()).await?;
        stream.write_all(packet).await?;
        let length = stream.read_u16().await?;
        let mut reply = vec![0; usize::from(length)];
        stream.read_exact(&mut reply).await?;
        if is_answer(&reply, packet, question) {
            Ok(reply)
        } else {
            Err(ErrorKind::InvalidData.into())
        }
    }
}

impl Server {
    fn demote(&self, now: Instant) {
        self.demoted_until.set(Some(now + DEMOTION));
    }
}

fn wildcard_address(server: SocketAddr) -> IpAddr {
    match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Returns the bytes of a packet's first question.
fn question(packet: &[u8]) -> Option<&[u8]> {
    let mut at = HEADER_BYTES;
    loop {
        match *packet.get(at)? {
            0 => break,
            length @ 1..=63 => at += 1 + usize::from(length),
            // The first name cannot contain a compression pointer.
            64.. => return None,
        }
    }
    // The zero byte that ends the name is followed by type and class, of two bytes each.
    packet.get(HEADER_BYTES..at + 5)
}

/// Whether `reply` has the ID of `packet`, the response flag (0x80) and the expected question.
fn is_answer(reply: &[u8], packet: &[u8], expected: &[u8]) -> bool {
    reply.len() >= HEADER_BYTES
        && reply[..2] == packet[..2]
        && reply[2] & 0x80 != 0
        && question(reply).is_some_and(|question| question.eq_ignore_ascii_case(expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_server_is_preferred_again_after_a_pause() {
        let servers = [1, 2, 3].map(|last| SocketAddr::from(([192, 0, 2, last], 53)));
        let forwarding = Forwarding { servers: servers.to_vec(), ..Forwarding::default() };
        let namespace = std::fs::File::open("/proc/self/ns/net").expect("a namespace");
        let forwarder = Forwarder::new(&forwarding, &Rc::new(namespace.into()), &Limits::default());
        let now = Instant::now();
        let order = |now| -> Vec<SocketAddr> {
            let ordered = forwarder.ordered(now);
            ordered.iter().map(|server| server.address).collect()
        };
        assert_eq!(order(now), servers);
        forwarder.servers[0].demote(now);
        assert_eq!(order(now), [servers[1], servers[2], servers[0]]);
        assert_eq!(order(now + DEMOTION), servers);
    }
}
