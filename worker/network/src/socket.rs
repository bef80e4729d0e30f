//! Netlink socket with batched requests.
//!
//! Synchronous on purpose: the kernel answers each request before `send` returns, and a batch of a
//! hundred changes needs two system calls. A socket belongs to the network namespace of the thread
//! that opened it.

use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_generic::GenlMessage;
use netlink_packet_route::RouteNetlinkMessage;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// Maximum number of requests per system call; their responses must fit into the receive buffer.
const BATCH_MAX: usize = 128;

/// Size of the receive buffer: room for the errors of a whole batch.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

/// The kernel sends at most 32 KiB of a dump at once.
const READ_BYTES: usize = 64 << 10;

/// Maximum number of attempts for a dump that changed while it was read.
const DUMP_ATTEMPTS_MAX: usize = 5;

/// `NETLINK_ROUTE` is the default protocol, which rustix writes as `None`.
const ROUTE: Option<Protocol> = None;
const NO_GROUPS: u32 = 0; // No multicast groups, and so no notifications.
/// `RTMGRP_LINK`, `RTMGRP_IPV4_IFADDR` and `RTMGRP_IPV6_IFADDR` of `linux/rtnetlink.h`.
const ADDRESS_GROUPS: u32 = 0x1 | 0x10 | 0x100;
pub(crate) const NO_FLAGS: u16 = 0;

/// Messages start at multiples of this number of bytes.
const ALIGNMENT: usize = 4;
/// A guess of the size of a request, for the capacity of a buffer.
const REQUEST_BYTES_TYPICAL: usize = 160;

#[derive(Debug, Clone)]
pub(crate) struct Request<M = RouteNetlinkMessage> {
    pub(crate) message: M,
    /// Flags such as `NLM_F_CREATE`.
    pub(crate) flags: u16,
}

impl Request {
    /// Whether the request adds an IPv6 address, route, rule or neighbor entry.
    pub(crate) fn is_ipv6(&self) -> bool {
        let family = match &self.message {
            RouteNetlinkMessage::NewAddress(message) => message.header.family,
            RouteNetlinkMessage::NewRoute(message) => message.header.address_family,
            RouteNetlinkMessage::NewRule(message) => message.header.family,
            RouteNetlinkMessage::NewNeighbour(message) => message.header.family,
            _ => return false,
        };
        family == netlink_packet_route::AddressFamily::Inet6
    }
}

/// A netlink socket for one type of messages.
#[derive(Debug)]
pub(crate) struct Socket<M = RouteNetlinkMessage> {
    fd: OwnedFd,
    sequence: u32,
    received: Vec<u8>,
    messages: PhantomData<M>,
}

struct Response<M> {
    sequence: u32,
    kind: ResponseKind<M>,
}

enum ResponseKind<M> {
    /// End of a dump, or an acknowledgment.
    End,
    Failed(Errno),
    Message(Box<M>),
}

impl Socket {
    /// Opens a route socket in the calling thread's namespace.
    pub(crate) fn open() -> io::Result<Self> {
        Self::open_for(ROUTE)
    }
}

impl<F> Socket<GenlMessage<F>> {
    /// Opens a generic netlink socket in the calling thread's namespace.
    pub(crate) fn open_generic() -> io::Result<Self> {
        Self::open_for(Some(netlink::GENERIC))
    }
}

impl<M> Socket<M> {
    /// Opens a socket for sock_diag(7) in the calling thread's namespace.
    pub(crate) fn open_diagnostic() -> io::Result<Self> {
        Self::open_for(Some(netlink::SOCK_DIAG))
    }

    fn open_for(protocol: Option<Protocol>) -> io::Result<Self> {
        Ok(Self {
            fd: open(protocol, NO_GROUPS, SocketFlags::CLOEXEC)?,
            sequence: 0,
            received: Vec::with_capacity(READ_BYTES),
            messages: PhantomData,
        })
    }
}

impl<M: NetlinkSerializable + NetlinkDeserializable + Clone> Socket<M> {
    /// Applies the changes in order and continues after errors. Returns the index in `requests` and
    /// the error of each failed one.
    pub(crate) fn execute(&mut self, requests: &[Request<M>]) -> io::Result<Vec<(usize, Errno)>> {
        let mut failed = Vec::new();
        for (batch_number, batch) in requests.chunks(BATCH_MAX).enumerate() {
            let first_sequence = self.sequence.wrapping_add(1);
            let mut bytes = Vec::with_capacity(batch.len() * REQUEST_BYTES_TYPICAL);
            for (position, request) in batch.iter().enumerate() {
                // Errors are always reported, so the last acknowledgment confirms all others.
                let ack = if position + 1 == batch.len() { NLM_F_ACK } else { NO_FLAGS };
                self.append_request(&mut bytes, request, ack);
            }
            let last_sequence = self.sequence;
            self.send(&bytes)?;
            let mut is_done = false;
            while !is_done {
                let (responses, _was_interrupted) = self.receive()?;
                for response in responses {
                    let position = response.sequence.wrapping_sub(first_sequence) as usize;
                    if position >= batch.len() {
                        continue; // It belongs to an earlier request that has ended early.
                    }
                    if let ResponseKind::Failed(errno) = response.kind {
                        failed.push((batch_number * BATCH_MAX + position, errno));
                    }
                    is_done |= response.sequence == last_sequence;
                }
            }
        }
        Ok(failed)
    }

    pub(crate) fn execute_one(&mut self, request: Request<M>) -> io::Result<()> {
        match self.execute(std::slice::from_ref(&request))?.pop() {
            Some((_, errno)) => Err(errno.into()),
            None => Ok(()),
        }
    }

    /// Reads all objects of a kind.
    pub(crate) fn dump(&mut self, message: M) -> io::Result<Vec<M>> {
        let request = Request { message, flags: NLM_F_DUMP };
        for _ in 0..DUMP_ATTEMPTS_MAX {
            let (messages, was_interrupted) = self.request(&request)?;
            if !was_interrupted {
                return Ok(messages);
            }
        }
        Err(Errno::AGAIN.into())
    }

    /// Reads a single object.
    pub(crate) fn get(&mut self, message: M) -> io::Result<M> {
        let request = Request { message, flags: NLM_F_ACK };
        let (mut messages, _was_interrupted) = self.request(&request)?;
        messages.pop().ok_or_else(|| Errno::NODATA.into())
    }

    /// Returns the responses to one request, and whether a change interrupted the dump.
    fn request(&mut self, request: &Request<M>) -> io::Result<(Vec<M>, bool)> {
        let mut bytes = Vec::new();
        self.append_request(&mut bytes, request, NO_FLAGS);
        self.send(&bytes)?;
        let mut messages = Vec::new();
        let mut was_interrupted = false;
        loop {
            let (responses, is_part_interrupted) = self.receive()?;
            was_interrupted |= is_part_interrupted;
            for response in responses {
                if response.sequence != self.sequence {
                    continue; // It belongs to an earlier request that has ended early.
                }
                match response.kind {
                    ResponseKind::End => return Ok((messages, was_interrupted)),
                    ResponseKind::Failed(errno) => return Err(errno.into()),
                    ResponseKind::Message(message) => messages.push(*message),
                }
            }
        }
    }

    fn append_request(&mut self, bytes: &mut Vec<u8>, request: &Request<M>, extra_flags: u16) {
        self.sequence = self.sequence.wrapping_add(1);
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | request.flags | extra_flags;
        header.sequence_number = self.sequence;
        let payload = NetlinkPayload::InnerMessage(request.message.clone());
        let mut message = NetlinkMessage::new(header, payload);
        message.finalize();
        let start = bytes.len();
        bytes.resize(start + message.buffer_len().next_multiple_of(ALIGNMENT), 0);
        message.serialize(&mut bytes[start..]);
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let kernel_port_id = 0;
        let kernel = SocketAddrNetlink::new(kernel_port_id, NO_GROUPS);
        let sent = rustix::net::sendto(&self.fd, bytes, SendFlags::empty(), &kernel)?;
        if sent == bytes.len() { Ok(()) } else { Err(Errno::MSGSIZE.into()) }
    }

    /// Receives at least one response. Also returns whether a dump was interrupted.
    fn receive(&mut self) -> io::Result<(Vec<Response<M>>, bool)> {
        self.received.clear();
        loop {
            let flags = RecvFlags::empty();
            match rustix::net::recv(&self.fd, spare_capacity(&mut self.received), flags) {
                Ok(_) => break,
                Err(Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        let mut responses = Vec::new();
        let mut was_interrupted = false;
        let mut rest = self.received.as_slice();
        // Each message starts with its length. A length of 0 is broken, and would loop forever.
        while let Some(length_bytes) = rest.first_chunk() {
            let length = u32::from_ne_bytes(*length_bytes) as usize;
            let broken = || io::Error::new(io::ErrorKind::InvalidData, "a broken netlink message");
            let bytes = rest.get(..length).filter(|bytes| !bytes.is_empty()).ok_or_else(broken)?;
            let message = NetlinkMessage::<M>::deserialize(bytes)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
            was_interrupted |= message.header.flags & NLM_F_DUMP_INTR != 0;
            responses.extend(Response::of(message));
            rest = rest.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        }
        Ok((responses, was_interrupted))
    }
}

impl<M> Response<M> {
    fn of(message: NetlinkMessage<M>) -> Option<Self> {
        let kind = match message.payload {
            // A dump that fails ends with its error.
            NetlinkPayload::Done(done) if done.code < 0 => {
                ResponseKind::Failed(Errno::from_raw_os_error(-done.code))
            }
            NetlinkPayload::Done(_) => ResponseKind::End,
            NetlinkPayload::Error(error) => match error.code {
                None => ResponseKind::End,
                Some(code) => ResponseKind::Failed(Errno::from_raw_os_error(code.get().abs())),
            },
            NetlinkPayload::InnerMessage(message) => ResponseKind::Message(Box::new(message)),
            // No message, an error marker or an unknown kind.
            _ => return None,
        };
        Some(Self { sequence: message.header.sequence_number, kind })
    }
}

/// Notifications about links, addresses, routes, neighbor entries and IP forwarding.
#[derive(Debug)]
pub(crate) struct Notifications {
    fd: OwnedFd,
}

impl Notifications {
    /// Subscribes in the calling thread's namespace.
    pub(crate) fn open() -> io::Result<Self> {
        // RTMGRP_NEIGH, _IPV4_ROUTE and _IPV6_ROUTE
        const STATE_GROUPS: u32 = 0x4 | 0x40 | 0x400;
        // RTNLGRP_IPV4_NETCONF and RTNLGRP_IPV6_NETCONF are 24 and 25; group N has bit N - 1.
        const PARAMETER_GROUPS: u32 = 1 << 23 | 1 << 24;
        Self::of_groups(ADDRESS_GROUPS | STATE_GROUPS | PARAMETER_GROUPS)
    }

    /// Subscribes to changes of addresses, and of the links whose names they have.
    pub(crate) fn of_addresses() -> io::Result<Self> {
        Self::of_groups(ADDRESS_GROUPS)
    }

    fn of_groups(groups: u32) -> io::Result<Self> {
        let fd = open(ROUTE, groups, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?;
        Ok(Self { fd })
    }

    /// Discards pending notifications. Returns whether there were any, except those about neighbors
    /// on links for whose index `is_ignored` is true.
    pub(crate) fn drain(&self, is_ignored: impl Fn(u32) -> bool) -> bool {
        let mut bytes = [0; 16 << 10]; // Only the start of each notification matters.
        let mut found = false;
        loop {
            match rustix::net::recv(&self.fd, &mut bytes[..], RecvFlags::empty()) {
                Ok((length, _)) => {
                    // `is_ignored` searches all links, so it is skipped once the answer is known.
                    found = found || !neighbor_link(&bytes[..length]).is_some_and(&is_ignored);
                }
                // The kernel has dropped notifications, which may have been relevant.
                Err(Errno::NOBUFS) => found = true,
                Err(Errno::INTR) => {}
                Err(_) => return found, // `EAGAIN`: the queue is empty.
            }
        }
    }
}

impl AsFd for Notifications {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// The index of the link, if a notification is about a neighbor.
fn neighbor_link(bytes: &[u8]) -> Option<u32> {
    // The type follows the length. 28 to 30 are RTM_NEWNEIGH, RTM_DELNEIGH and RTM_GETNEIGH.
    let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
    // The header has 16 bytes, and the index is the second word of `struct ndmsg`.
    let index = u32::from_ne_bytes(*bytes.get(20..)?.first_chunk()?);
    (28..=30).contains(&kind).then_some(index)
}

/// Opens a socket that receives the notifications of the multicast groups in the mask `groups`.
fn open(protocol: Option<Protocol>, groups: u32, flags: SocketFlags) -> io::Result<OwnedFd> {
    let fd = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    // Not permitted in a user namespace, where the default size must suffice.
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&fd, RECEIVE_BUFFER_BYTES);
    rustix::net::bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    Ok(fd)
}

#[cfg(test)]
mod tests {
    use test_machine::{Namespace, has_namespaces};

    use super::*;

    #[test]
    fn only_neighbors_of_ignored_links_are_ignored() {
        if !has_namespaces() {
            return;
        }
        let namespace = Namespace::new().unwrap();
        let links = "link add one index 71 type veth peer name two index 72";
        namespace.ip(links).unwrap();
        let notifications = namespace.inside(|| Ok(Notifications::open()?)).unwrap();
        for (change, is_relevant) in [
            ("neighbor add 10.0.0.1 lladdr 02:00:00:00:00:01 dev one", false),
            ("neighbor add 10.0.0.1 lladdr 02:00:00:00:00:01 dev two", true),
            ("neighbor delete 10.0.0.1 dev one", false),
            ("link set one mtu 1400", true),
        ] {
            namespace.ip(change).unwrap();
            let found = notifications.drain(|index| index == 71);
            assert_eq!(found, is_relevant, "{change}");
        }
    }
}
