//! Raw Ethernet frames: written byte by byte, sent and received in a container.
#![allow(unsafe_code, reason = "rustix has no type for the address of a packet socket")]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU32;
use std::os::fd::OwnedFd;

use rustix::net::addr::{SocketAddrArg, SocketAddrLen, SocketAddrOpaque};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};
use types::network::Mac;

use crate::lab::Namespace;

// Values of the type field of an Ethernet frame.
pub(crate) const ARP: [u8; 2] = [0x08, 0x06];
pub(crate) const IPV4: [u8; 2] = [0x08, 0x00];
pub(crate) const IPV6: [u8; 2] = [0x86, 0xdd];

// Numbers of the protocols in an IP packet.
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
pub(crate) const ICMPV6: u8 = 58;

const ADDRESS_BYTES: usize = 20;

/// A `struct sockaddr_ll` that only selects an interface.
#[repr(C, align(4))]
struct PacketAddress([u8; ADDRESS_BYTES]);

impl PacketAddress {
    fn new(interface_index: u32) -> Self {
        let mut bytes = [0; ADDRESS_BYTES];
        // The fields `sll_family` and `sll_ifindex`.
        bytes[..2].copy_from_slice(&AddressFamily::PACKET.as_raw().to_ne_bytes());
        bytes[4..8].copy_from_slice(&interface_index.to_ne_bytes());
        Self(bytes)
    }
}

// SAFETY: the pointer refers to a complete and aligned `sockaddr_ll` that outlives the call.
unsafe impl SocketAddrArg for PacketAddress {
    unsafe fn with_sockaddr<R>(
        &self,
        call: impl FnOnce(*const SocketAddrOpaque, SocketAddrLen) -> R,
    ) -> R {
        call(self.0.as_ptr().cast(), ADDRESS_BYTES as SocketAddrLen)
    }
}

fn open_packet_socket() -> OwnedFd {
    const ETH_P_ALL: u16 = 3;
    let all = NonZeroU32::new(u32::from(ETH_P_ALL.to_be())).map(Protocol::from_raw);
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, all).unwrap()
}

/// Captures all frames that arrive in a container.
pub(crate) struct Capture(OwnedFd);

impl Capture {
    pub(crate) fn start(container: &Namespace) -> Self {
        Self(container.inside(open_packet_socket))
    }

    /// The next frame, if there is one.
    pub(crate) fn next(&self) -> Option<Vec<u8>> {
        let mut buffer = vec![0; 70_000]; // More than the largest IP packet.
        let (length, _) = rustix::net::recv(&self.0, &mut buffer[..], RecvFlags::empty()).ok()?;
        buffer.truncate(length);
        Some(buffer)
    }
}

/// Sends frames from a container through one of its interfaces.
pub(crate) fn send(container: &Namespace, interface: &'static str, frames: Vec<Vec<u8>>) {
    container.inside(move || {
        let socket = open_packet_socket();
        let index = rustix::net::netdevice::name_to_index(&socket, interface).unwrap();
        for frame in frames {
            let to = PacketAddress::new(index);
            rustix::net::sendto(&socket, &frame, SendFlags::empty(), &to).unwrap();
        }
    });
}

pub(crate) fn ethernet(to: Mac, from: Mac, ether_type: [u8; 2], content: &[u8]) -> Vec<u8> {
    [&to[..], &from, &ether_type, content].concat()
}

/// An ARP reply (RFC 826), in which a sender announces its addresses to a target.
pub(crate) fn arp_reply(mac: Mac, address: Ipv4Addr, target: (Mac, Ipv4Addr)) -> Vec<u8> {
    let (to_mac, to_ip) = target;
    // Ethernet, IPv4, the lengths of their addresses, and the operation "reply".
    let head = [0, 1, 8, 0, 6, 4, 0, 2];
    [&head[..], &mac, &address.octets(), &to_mac, &to_ip.octets()].concat()
}

/// An IP packet. An IPv4 header has no checksum, so routers drop it.
pub(crate) fn packet(from: IpAddr, to: IpAddr, protocol: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).unwrap();
    match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            let [high, low] = (length + 20).to_be_bytes(); // The header has 20 bytes.
            // Version, length, identification 7, no fragmentation, TTL 64, protocol, checksum.
            let head = [0x45, 0, high, low, 0, 7, 0, 0, 64, protocol, 0, 0];
            [&head[..], &from.octets(), &to.octets(), content].concat()
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let [high, low] = length.to_be_bytes();
            // Version, length, next header, and the hop limit that neighbor discovery requires.
            let head = [0x60, 0, 0, 0, high, low, protocol, 255];
            [&head[..], &from.octets(), &to.octets(), content].concat()
        }
        _ => panic!("two families"),
    }
}

/// A fragment at this offset, in units of eight bytes. Only the first has "more fragments" (0x20).
pub(crate) fn fragment(from: Ipv4Addr, to: Ipv4Addr, offset: u8, content: &[u8]) -> Vec<u8> {
    let mut packet = packet(from.into(), to.into(), UDP, content);
    let more_follow = if offset == 0 { 0x20 } else { 0 };
    packet[6..8].copy_from_slice(&[more_follow, offset]);
    packet
}

/// A UDP datagram of 16 bytes between these ports, without a checksum.
pub(crate) fn udp(from: u16, to: u16) -> Vec<u8> {
    // The two ports, the length, the checksum, and eight bytes of data.
    [from, to, 16, 0, 0, 0, 0, 0].into_iter().flat_map(u16::to_be_bytes).collect()
}

/// A neighbor discovery message (RFC 4861) about an address, flagged "solicited" and "override".
pub(crate) fn neighbor(kind: u8, about: Ipv6Addr, options: &[&[u8]]) -> Vec<u8> {
    let head = [kind, 0, 0, 0, 0x60, 0, 0, 0];
    [&head[..], &about.octets(), &options.concat()].concat()
}

/// A MAC address option of neighbor discovery, one unit of eight bytes long. `kind` is 1 for the
/// source or 2 for the target.
pub(crate) fn mac_option(kind: u8, mac: Mac) -> Vec<u8> {
    [&[kind, 1][..], &mac].concat()
}
