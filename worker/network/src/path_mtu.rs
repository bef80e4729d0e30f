//! Lets the kernel learn the MTU of the paths to other nodes, and notices when it has.
//!
//! A router that cannot forward a packet answers with ICMP, and the kernel remembers the smaller
//! MTU for ten minutes, without a notification. VXLAN packets over IPv4 cause no such answer,
//! because routers may fragment them. Two nodes would then use different MTUs, and the one with the
//! smaller would drop large datagrams of the other. Each node therefore sends probes that must not
//! be fragmented, and watches the answers to all its packets.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery};
use rustix::net::{RecvFlags, recv};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use types::network::GOSSIP_PORT;

/// Number of other nodes that are probed. The kernel learns the MTU of the paths to further nodes
/// only when a router rejects a regular packet.
const PEERS_MAX: usize = 100;

/// Opcodes of classic BPF. `SockFilter::new` adds the jumps for true and false, and an operand.
const LOAD_IPV4_HEADER_LENGTH: u16 = 0xb1;
const LOAD_SHORT_AFTER_HEADER: u16 = 0x48;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// Type and code of "fragmentation needed" in ICMP, and of "packet too big" in ICMPv6.
const TOO_BIG_V4: u32 = 0x0304;
const TOO_BIG_V6: u32 = 0x0200;

/// The sockets for one network namespace.
#[derive(Default)]
pub(crate) struct PathMtu {
    /// Receive the answers of routers. Poll them for reading.
    pub(crate) answers: Vec<OwnedFd>,
    /// The probe socket of each local address. It stays open, because the kernel ignores ICMP
    /// answers for a closed socket.
    senders: Vec<(IpAddr, UdpSocket)>,
}

impl PathMtu {
    /// Opens the ICMP sockets. If that fails for an address family, as without `CAP_NET_RAW`, a
    /// change of the MTU is only noticed by the next periodic check of the kernel state.
    pub(crate) fn open() -> Self {
        // A raw socket sees the IP header only for IPv4.
        let skip_header = SockFilter::new(LOAD_IPV4_HEADER_LENGTH, 0, 0, 0);
        let ipv4 = watch(Domain::IPV4, Protocol::ICMPV4, Some(skip_header), TOO_BIG_V4);
        let ipv6 = watch(Domain::IPV6, Protocol::ICMPV6, None, TOO_BIG_V6);
        Self { answers: ipv4.into_iter().chain(ipv6).collect(), ..Self::default() }
    }

    /// Discards the answers. Returns whether there were any.
    pub(crate) fn drain(&self) -> bool {
        let mut has_answers = false;
        for socket in &self.answers {
            while recv(socket, &mut [0; 1], RecvFlags::DONTWAIT).is_ok() {
                has_answers = true;
            }
        }
        has_answers
    }

    /// Sends a packet of `mtu` bytes on each path, which is a local and a remote address. The port
    /// of gossip is open in every swarm, and gossip ignores packets that it cannot decrypt.
    pub(crate) fn probe(&mut self, paths: &[(IpAddr, IpAddr)], mtu: u32) {
        let is_used = |address| paths.iter().any(|(own, _)| *own == address);
        self.senders.retain(|(own, _)| is_used(*own));
        let zeros = vec![0; mtu as usize];
        for &(own, remote) in paths.iter().take(PEERS_MAX) {
            if !self.senders.iter().any(|(address, _)| *address == own) {
                self.senders.extend(sender(own).map(|sender| (own, sender)));
            }
            // The headers of IP and UDP.
            let headers = if own.is_ipv4() { 28 } else { 48 };
            let payload = zeros.get(headers..).unwrap_or_default();
            for (_, socket) in self.senders.iter().filter(|(address, _)| *address == own) {
                // An error is ignored: a path that does not work has no MTU to learn.
                let _ = socket.send_to(payload, SocketAddr::new(remote, GOSSIP_PORT));
            }
        }
    }
}

/// A socket that receives the ICMP messages with the type and code `kind`. `skip_header` is the BPF
/// instruction that finds the end of the IP header, if the socket sees that.
fn watch(
    domain: Domain,
    icmp: Protocol,
    skip_header: Option<SockFilter>,
    kind: u32,
) -> io::Result<OwnedFd> {
    let socket = Socket::new(domain, Type::RAW, Some(icmp))?;
    // Loads type and code. If they match, keeps the whole packet, and otherwise 0 bytes of it.
    let select = [
        SockFilter::new(LOAD_SHORT_AFTER_HEADER, 0, 0, 0),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, kind),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ];
    let program: Vec<SockFilter> = skip_header.into_iter().chain(select).collect();
    socket.attach_filter(&program)?;
    Ok(socket.into())
}

/// A socket whose packets are never fragmented, and ignore the path MTU that the kernel has
/// learned. So routers answer each probe, and the learned MTU does not expire.
fn sender(own: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((own, 0))?;
    socket.set_nonblocking(true)?;
    match own {
        IpAddr::V4(_) => sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
        IpAddr::V6(_) => sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
    }
    Ok(socket)
}
