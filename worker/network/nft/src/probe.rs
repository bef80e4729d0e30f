//! Probes: packets that make the remaining end of a TCP connection notice that it was deleted.
//!
//! When a task ends, this crate deletes the conntrack entries of its connections. Such a connection
//! is reset as soon as the remaining end sends a packet, but a program that only waits sends none.
//! A probe is an acknowledgment in the name of the other end with an impossible sequence number, to
//! which the kernel must answer (RFC 9293, 3.10.7.4), as to a keepalive probe. That answer is then
//! reset. A client whose handshake is not answered yet repeats its SYN at once.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};

use crate::expression::{Expressions, Header, TCP};

const TCP_HEADER_BYTES: u8 = 20;
const CHECKSUM_POSITION: std::ops::Range<usize> = 16..18;

const SEND_BUFFER_BYTES: usize = 4 << 20;

/// The acknowledgment number ("swrm"), header length (0x50), ACK flag (0x10) and empty window of a
/// probe. No other packet has them all, so the packet filter knows a probe by them.
const SIGNATURE: [u8; 8] = [0x73, 0x77, 0x72, 0x6d, 0x50, 0x10, 0, 0];
const SIGNATURE_OFFSET: u32 = 8;

/// Sender and receiver of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Probe {
    /// The end that no longer exists, as the other one knows it.
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

/// Exempts probes from connection tracking, which would otherwise see new connections in them.
pub(crate) fn untracked() -> Expressions {
    // Every outgoing packet meets this rule. The kernel compares up to four bytes without a call.
    let (number, flags) = SIGNATURE.split_at(4);
    Expressions::default()
        .payload_is(Header::Transport, SIGNATURE_OFFSET, number)
        .payload_is(Header::Transport, SIGNATURE_OFFSET + 4, flags)
        .protocol_is(TCP)
        .untracked()
}

/// Sockets for probes. They stay in the namespace in which they were opened.
pub(crate) struct Prober {
    ipv4: Option<OwnedFd>,
    ipv6: Option<OwnedFd>,
}

impl Prober {
    /// Opens the sockets for these probes in the calling thread's namespace.
    pub(crate) fn open(probes: &[Probe]) -> io::Result<Self> {
        let open_raw = |family| -> io::Result<OwnedFd> {
            // Raw packets include the IP header.
            let protocol = Some(ipproto::RAW);
            let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
            // Thousands of connections can end at the same time.
            crate::socket::set_send_buffer_size(&socket, SEND_BUFFER_BYTES)?;
            Ok(socket)
        };
        let has_ipv6 = probes.iter().any(|probe| probe.to.is_ipv6());
        let has_ipv4 = probes.iter().any(|probe| probe.to.is_ipv4());
        let ipv6 = has_ipv6.then(|| open_raw(AddressFamily::INET6)).transpose()?;
        let ipv4 = has_ipv4.then(|| open_raw(AddressFamily::INET)).transpose()?;
        Ok(Self { ipv4, ipv6 })
    }

    /// Sends one of the probes. Errors, such as an unreachable receiver or a full buffer, are
    /// ignored: the connection is then reset when its remaining end sends a packet.
    pub(crate) fn send(&self, probe: &Probe) {
        // The address for a raw socket has no port.
        let to = SocketAddr::new(probe.to.ip(), 0);
        let Some(socket) = (if to.is_ipv4() { &self.ipv4 } else { &self.ipv6 }) else { return };
        // Of two opposite sequence numbers, at least one is outside the window and gets an answer.
        for sequence in [0, 1 << 31] {
            let _ = sendto(socket, &packet(probe, sequence), SendFlags::DONTWAIT, &to);
        }
    }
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
    let (ip_header, addresses) = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let addresses = [from.octets(), to.octets()].concat();
            // An IPv4 header without its addresses: version 4, five words long, with a TTL of 64.
            // The kernel fills in the length, the identification and the checksum.
            (vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, TCP, 0, 0], addresses)
        }
        (from, to) => {
            let octets = |address: IpAddr| match address {
                IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
                IpAddr::V6(address) => address.octets(),
            };
            let addresses = [octets(from), octets(to)].concat();
            // An IPv6 header without its addresses: version 6, with a hop limit of 64.
            (vec![0x60, 0, 0, 0, 0, TCP_HEADER_BYTES, TCP, 64], addresses)
        }
    };
    // The pseudo header of IPv6 differs only in zeros and in order, so it has the same sum.
    let pseudo_header = [&addresses[..], &[0, TCP, 0, TCP_HEADER_BYTES]].concat();
    let tcp_checksum = checksum(&[&pseudo_header[..], &segment].concat());
    segment[CHECKSUM_POSITION].copy_from_slice(&tcp_checksum.to_be_bytes());
    [ip_header, addresses, segment].concat()
}

/// The Internet checksum of an even number of bytes (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word)));
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).expect("folded to two bytes")
}
