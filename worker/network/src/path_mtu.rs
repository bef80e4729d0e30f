//! Lets the kernel learn the MTU of the paths to other nodes, and notices when it has.
//!
//! A router that cannot forward a packet answers with ICMP, and the kernel remembers the smaller
//! MTU for ten minutes, without a notification. VXLAN packets over IPv4 cause no such answer,
//! because routers may fragment them. Two nodes would then use different MTUs, and the one with the
//! smaller would drop large datagrams of the other. Each node therefore sends probes that must not
//! be fragmented, and watches the answers to all its packets.

use std::collections::BTreeMap;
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

// Opcodes of classic BPF, for `SockFilter::new(opcode, skip if true, skip if false, operand)`.
const LOAD_IPV4_HEADER_LENGTH: u16 = 0xb1;
const LOAD_SHORT_AFTER_HEADER: u16 = 0x48;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// Type and code of "fragmentation needed" in ICMP.
const TOO_BIG_V4: u32 = 0x0304;
/// Type and code of "packet too big" in ICMPv6.
const TOO_BIG_V6: u32 = 0x0200;

/// Bytes of the IP and UDP headers of a probe, over IPv4 and over IPv6.
const HEADER_BYTES_V4: usize = 28;
const HEADER_BYTES_V6: usize = 48;

/// The sockets for one network namespace.
#[derive(Default)]
pub(crate) struct PathMtu {
    /// These sockets become readable when a router answers.
    pub(crate) icmp_sockets: Vec<OwnedFd>,
    /// The probe socket of each local address. It stays open, because the kernel ignores ICMP
    /// answers for a closed socket.
    senders: BTreeMap<IpAddr, UdpSocket>,
}

impl PathMtu {
    /// Opens the ICMP sockets. If that fails for an address family, as without `CAP_NET_RAW`, a
    /// change of the MTU is only noticed by the next periodic check of the kernel state.
    pub(crate) fn open() -> Self {
        // A raw socket sees the IP header only for IPv4. Without this instruction, its length is 0.
        let skip_header = SockFilter::new(LOAD_IPV4_HEADER_LENGTH, 0, 0, 0);
        let ipv4 = open_icmp_socket(Domain::IPV4, Protocol::ICMPV4, Some(skip_header), TOO_BIG_V4);
        let ipv6 = open_icmp_socket(Domain::IPV6, Protocol::ICMPV6, None, TOO_BIG_V6);
        Self { icmp_sockets: ipv4.into_iter().chain(ipv6).collect(), ..Self::default() }
    }

    /// Discards the answers. Returns whether there were any.
    pub(crate) fn drain(&self) -> bool {
        let mut has_answers = false;
        for socket in &self.icmp_sockets {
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
        self.senders.retain(|own, _| is_used(*own));
        let zeros = vec![0; mtu as usize];
        for &(own, remote) in paths.iter().take(PEERS_MAX) {
            // Errors are ignored: a path that does not work has no MTU to learn.
            if !self.senders.contains_key(&own) {
                self.senders.extend(open_probe_socket(own).map(|socket| (own, socket)));
            }
            let Some(socket) = self.senders.get(&own) else { continue };
            let header_bytes = if own.is_ipv4() { HEADER_BYTES_V4 } else { HEADER_BYTES_V6 };
            let payload = zeros.get(header_bytes..).unwrap_or_default();
            let _ = socket.send_to(payload, SocketAddr::new(remote, GOSSIP_PORT));
        }
    }
}

/// A socket that receives the ICMP messages with this type and code. `skip_header` is the BPF
/// instruction that finds the end of the IP header, if the socket sees that.
fn open_icmp_socket(
    domain: Domain,
    icmp: Protocol,
    skip_header: Option<SockFilter>,
    type_and_code: u32,
) -> io::Result<OwnedFd> {
    let socket = Socket::new(domain, Type::RAW, Some(icmp))?;
    // Loads type and code. If they match, keeps the whole packet, and otherwise 0 bytes of it.
    let match_type = [
        SockFilter::new(LOAD_SHORT_AFTER_HEADER, 0, 0, 0),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, type_and_code),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ];
    let program: Vec<SockFilter> = skip_header.into_iter().chain(match_type).collect();
    socket.attach_filter(&program)?;
    Ok(socket.into())
}

/// A socket whose packets are never fragmented, and ignore the path MTU that the kernel has
/// learned. So routers answer each probe, and the learned MTU does not expire.
fn open_probe_socket(own: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((own, 0))?;
    socket.set_nonblocking(true)?;
    match own {
        IpAddr::V4(_) => sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
        IpAddr::V6(_) => sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
    }
    Ok(socket)
}
