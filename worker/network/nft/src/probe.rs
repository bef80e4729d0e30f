//! Probes: packets that make the remaining end of a TCP connection notice that it was deleted.
//!
//! Once its conntrack entry is deleted, a connection is reset as soon as the remaining end sends a
//! packet. A program that only waits for data sends none. A probe is an acknowledgment in the name
//! of the other end with an impossible sequence number, to which the kernel must answer (RFC 9293,
//! 3.10.7.4), as to a keepalive probe. That answer is then reset. A client whose handshake is not
//! answered yet repeats its SYN at once.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::OwnedFd;

use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};

use crate::expression::{Expressions, Header, Register};

/// `IPPROTO_TCP`
pub(crate) const TCP: u8 = 6;
const TCP_HEADER_BYTES: u8 = 20;

const SEND_BUFFER_BYTES: usize = 4 << 20;

/// Acknowledgment number, header length, ACK flag and an empty window of a probe, from byte 8 of
/// the TCP header. No other packet has them all, so that the packet filter knows a probe by them.
const SIGNATURE: [u8; 8] = [0x73, 0x77, 0x72, 0x6d, 0x50, 0x10, 0, 0];

/// Sender and receiver of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Probe {
    /// The end that no longer exists, as the other one knows it.
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

/// Exempts probes from connection tracking, which would otherwise see new connections in them.
pub(crate) fn untracked() -> Expressions {
    Expressions::default()
        .protocol_is(Register(0), TCP)
        .payload(Register(0), Header::Transport, 8, 8)
        .equals(Register(0), &SIGNATURE)
        .untracked()
}

/// Sockets for probes. They stay in the namespace in which they were opened.
pub(crate) struct Prober(Vec<(AddressFamily, OwnedFd)>);

impl Prober {
    /// Opens the sockets for these probes in the calling thread's namespace.
    pub(crate) fn open(probes: &[Probe]) -> io::Result<Self> {
        let is_used =
            |family: &AddressFamily| probes.iter().any(|probe| family_of(probe.to) == *family);
        let families = [AddressFamily::INET6, AddressFamily::INET].into_iter().filter(is_used);
        let sockets = families.map(|family| {
            // Raw packets include the IP header.
            let protocol = Some(ipproto::RAW);
            let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
            // Thousands of connections can end at the same time.
            crate::socket::set_send_buffer_size(&socket, SEND_BUFFER_BYTES)?;
            Ok((family, socket))
        });
        sockets.collect::<io::Result<_>>().map(Self)
    }

    /// Sends one of the probes. Unreachable receivers are skipped.
    pub(crate) fn send(&self, probe: &Probe) {
        // The address for a raw socket has no port.
        let to: SocketAddr = match probe.to.ip() {
            IpAddr::V4(address) => SocketAddrV4::new(address, 0).into(),
            IpAddr::V6(address) => SocketAddrV6::new(address, 0, 0, 0).into(),
        };
        let mut sockets = self.0.iter();
        let Some((_, socket)) = sockets.find(|(family, _)| *family == family_of(to)) else {
            return;
        };
        // Of two opposite sequence numbers, at least one is outside the window and gets an answer.
        for sequence in [0, 1 << 31] {
            let _ = sendto(socket, &packet(probe, sequence), SendFlags::DONTWAIT, &to);
        }
    }
}

fn family_of(address: SocketAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
}

fn packet(probe: &Probe, sequence: u32) -> Vec<u8> {
    let Probe { from, to } = probe;
    let mut segment = Vec::with_capacity(TCP_HEADER_BYTES.into());
    segment.extend(from.port().to_be_bytes());
    segment.extend(to.port().to_be_bytes());
    segment.extend(sequence.to_be_bytes());
    segment.extend(SIGNATURE);
    // The checksum, which is set below, and the urgent pointer.
    segment.extend([0; 4]);
    let (mut packet, addresses) = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let addresses = [from.octets(), to.octets()].concat();
            // An IPv4 header without its addresses, with a TTL of 64. The kernel fills in the
            // length, the identification and the checksum.
            (vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, TCP, 0, 0], addresses)
        }
        (from, to) => {
            let octets = |address: IpAddr| match address {
                IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
                IpAddr::V6(address) => address.octets(),
            };
            let addresses = [octets(from), octets(to)].concat();
            // An IPv6 header without its addresses, with a hop limit of 64.
            (vec![0x60, 0, 0, 0, 0, TCP_HEADER_BYTES, TCP, 64], addresses)
        }
    };
    let pseudo_header = [&addresses[..], &[0, TCP, 0, TCP_HEADER_BYTES]].concat();
    let checksum = checksum([&pseudo_header[..], &segment].concat());
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
    packet.extend(addresses);
    packet.extend(segment);
    packet
}

/// The Internet checksum of an even number of bytes (RFC 1071).
fn checksum(bytes: Vec<u8>) -> u16 {
    let words = bytes.chunks_exact(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1]));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).expect("folded to two bytes")
}
