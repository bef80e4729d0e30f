//! Forwards the DNS queries of sandboxes (network namespaces of containers) to upstream servers.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use datapath_client::{Forwarding, QueryNamespace, SERVERS_MAX};
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::answer::{Transport, UDP_BYTES_MAX};
use crate::namespace;

/// Time limit for each server, as in Docker.
pub const SERVER_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of concurrent queries of all sandboxes, as in Docker.
const QUERIES_MAX: usize = 1024;
/// Maximum number of concurrent queries of one sandbox.
const SANDBOX_QUERIES_MAX: usize = 256;

/// How long a server is demoted after a timeout: queries then try all other servers first.
const DEMOTION: Duration = Duration::from_secs(5);

const HEADER_BYTES: usize = 12;
/// Position of the query's ID in the header.
const ID: Range<usize> = 0..2;
/// Position of the counts of answer, authority and additional records in the header.
const RECORD_COUNTS: Range<usize> = 6..HEADER_BYTES;

// Flags in byte 2 of the header.
const RESPONSE: u8 = 0x80;
const TRUNCATED: u8 = 0x02;

// Response codes, which are the low half of byte 3 of the header.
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

    /// Queries one server after the other, until one neither fails nor refuses; otherwise returns
    /// the last such response. `None` if no server responds or the query is malformed.
    ///
    /// Except for the ID, queries and responses are forwarded unchanged, so that the client and the
    /// server can use options unknown here.
    pub async fn forward(
        &self,
        query: &[u8],
        transport: Transport,
        random: &mut impl RngExt,
        _permit: &Permit,
    ) -> Option<Vec<u8>> {
        let question = question(query)?;
        let mut last_failure = None;
        for server in self.ordered(Instant::now()) {
            let mut upstream_query = query.to_vec();
            upstream_query[ID].copy_from_slice(&random.random::<[u8; 2]>());
            // A server that has timed out before is tried again here. Demote it for the duration of
            // this attempt, so that concurrent queries do not also wait for it.
            if server.demoted_until.get().is_some() {
                server.demote(Instant::now());
            }
            let exchange = self.query_server(server.address, &upstream_query, question, transport);
            let mut response = match timeout(SERVER_TIMEOUT, exchange).await {
                Ok(Ok(response)) => response,
                // Such an error usually arrives at once, so trying this server first costs little.
                Ok(Err(_io_error)) => continue,
                Err(_elapsed) => {
                    server.demote(Instant::now());
                    continue;
                }
            };
            server.demoted_until.set(None);
            response[ID].copy_from_slice(&query[ID]);
            let response_code = response[3] & 0xf;
            if !matches!(response_code, SERVER_FAILURE | REFUSED) {
                return Some(response);
            }
            last_failure = Some(response);
        }
        last_failure
    }

    /// The servers in their configured order, except that the demoted ones come last.
    fn ordered(&self, now: Instant) -> Vec<&Server> {
        let mut servers: Vec<&Server> = self.servers.iter().collect();
        servers.sort_by_key(|server| server.is_demoted(now));
        servers
    }

    async fn query_server(
        &self,
        server: SocketAddr,
        query: &[u8],
        question: &[u8],
        transport: Transport,
    ) -> io::Result<Vec<u8>> {
        match transport {
            Transport::Udp => self.query_udp(server, query, question).await,
            Transport::Tcp => self.query_tcp(server, query, question).await,
        }
    }

    async fn query_udp(
        &self,
        server: SocketAddr,
        query: &[u8],
        question: &[u8],
    ) -> io::Result<Vec<u8>> {
        // A separate socket per query: its random port makes spoofed responses harder.
        let open = move || {
            let socket = std::net::UdpSocket::bind((wildcard_address(server), 0))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let socket = UdpSocket::from_std(self.in_namespace(open)?)?;
        socket.connect(server).await?;
        socket.send(query).await?;
        // The additional byte reveals a response that exceeds the limit.
        let mut response = vec![0; UDP_BYTES_MAX + 1];
        loop {
            let count = socket.recv(&mut response).await?;
            if !is_response_to(&response[..count], query, question) {
                continue;
            }
            if count > UDP_BYTES_MAX {
                // Keep only header and question, and let the client repeat the query over TCP.
                response.truncate(HEADER_BYTES + question.len());
                response[2] |= TRUNCATED;
                response[RECORD_COUNTS].fill(0);
            } else {
                response.truncate(count);
            }
            return Ok(response);
        }
    }

    async fn query_tcp(
        &self,
        server: SocketAddr,
        query: &[u8],
        question: &[u8],
    ) -> io::Result<Vec<u8>> {
        let open = move || -> io::Result<std::net::TcpStream> {
            let domain = socket2::Domain::for_address(server);
            let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None)?;
            socket.set_nonblocking(true)?;
            Ok(socket.into())
        };
        let socket = self.in_namespace(open)?;
        let mut stream: TcpStream =
            tokio::net::TcpSocket::from_std_stream(socket).connect(server).await?;
        let query_length = u16::try_from(query.len()).map_err(|_| ErrorKind::InvalidInput)?;
        stream.write_all(&query_length.to_be_bytes()).await?;
        stream.write_all(query).await?;
        let response_length = stream.read_u16().await?;
        let mut response = vec![0; usize::from(response_length)];
        stream.read_exact(&mut response).await?;
        if is_response_to(&response, query, question) {
            Ok(response)
        } else {
            Err(ErrorKind::InvalidData.into())
        }
    }

    /// Opens a socket in the namespace from which queries are sent.
    fn in_namespace<T: Send>(&self, open: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        match &self.namespace {
            None => open(),
            Some(namespace) => namespace::within(namespace, open),
        }
    }
}

impl Server {
    fn demote(&self, now: Instant) {
        self.demoted_until.set(Some(now + DEMOTION));
    }

    fn is_demoted(&self, now: Instant) -> bool {
        self.demoted_until.get().is_some_and(|until| until > now)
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
    let mut offset = HEADER_BYTES;
    loop {
        match *packet.get(offset)? {
            0 => break,
            length @ 1..=63 => offset += 1 + usize::from(length),
            // The first name cannot contain a compression pointer.
            64.. => return None,
        }
    }
    // The zero byte that ends the name is followed by type and class, of two bytes each.
    packet.get(HEADER_BYTES..offset + 5)
}

/// Whether `response` has the ID of `query`, the response flag and the expected question.
fn is_response_to(response: &[u8], query: &[u8], expected: &[u8]) -> bool {
    response.len() >= HEADER_BYTES
        && response[ID] == query[ID]
        && response[2] & RESPONSE != 0
        && question(response).is_some_and(|question| question.eq_ignore_ascii_case(expected))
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
