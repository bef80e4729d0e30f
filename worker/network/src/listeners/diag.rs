//! Asks the kernel for listening TCP sockets, with the protocol of sock_diag(7).
//!
//! `/proc/net/tcp` also lists connections, so each read walks a hash table that all namespaces share.
//! That takes about 10 ms on a machine with 24 GiB, whereas the table of listeners is small.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader, NetlinkSerializable};

use super::Listener;
use crate::namespace;
use crate::socket::Socket;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u32 = 10;
/// The size of `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = 56;

/// The bytes of a request or a response.
#[derive(Clone, Debug)]
struct Message(Vec<u8>);

/// The listeners in the network namespace of `process`, which is its directory in `/proc`.
pub(super) fn tcp_listeners(process: &Path) -> io::Result<Vec<Listener>> {
    let namespace = File::open(process.join("ns/net"))?.into();
    let mut socket = namespace::inside(&namespace, Socket::<Message>::open_diagnostic)?;
    let mut listeners = Vec::new();
    for family in [AF_INET, AF_INET6] {
        // The family, the protocol, two unused bytes, and a mask of states.
        let mut request = vec![family, IPPROTO_TCP, 0, 0];
        request.extend((1_u32 << TCP_LISTEN).to_ne_bytes());
        request.resize(REQUEST_BYTES, 0);
        listeners.extend(socket.dump(Message(request))?.iter().filter_map(Message::listener));
    }
    Ok(listeners)
}

impl Message {
    /// Reads the family, the source port, the source address and the inode of `struct inet_diag_msg`.
    fn listener(&self) -> Option<Listener> {
        let bytes = &self.0;
        let port = u16::from_be_bytes(*bytes.get(4..)?.first_chunk()?);
        let address = if bytes[0] == AF_INET {
            IpAddr::from(*bytes.get(8..)?.first_chunk::<4>()?)
        } else {
            // An IPv6 socket can be bound to an IPv4 address, which it shows as `::ffff:a.b.c.d`.
            IpAddr::from(*bytes.get(8..)?.first_chunk::<16>()?).to_canonical()
        };
        let inode = u32::from_ne_bytes(*bytes.get(68..)?.first_chunk()?);
        Some((SocketAddr::new(address, port), inode.into()))
    }
}

impl NetlinkSerializable for Message {
    fn message_type(&self) -> u16 {
        SOCK_DIAG_BY_FAMILY
    }

    fn buffer_len(&self) -> usize {
        self.0.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&self.0);
    }
}

impl NetlinkDeserializable for Message {
    type Error = std::convert::Infallible;

    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> Result<Self, Self::Error> {
        Ok(Self(payload.to_vec()))
    }
}
