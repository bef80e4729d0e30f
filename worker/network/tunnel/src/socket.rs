//! UDP socket that sends and receives many packets of equal size per call. The kernel splits them
//! (generic segmentation offload, GSO) and joins them (generic receive offload, GRO).
#![allow(unsafe_code, reason = "no safe wrapper has all of these control messages")]

use std::io;
use std::mem::{size_of, zeroed};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd as _};
use std::sync::atomic::{AtomicBool, Ordering};

/// Constants of `linux/udp.h`.
const UDP_SEGMENT: libc::c_int = 103;
const UDP_GRO: libc::c_int = 104;

/// The level and the type of a control message.
type ControlKind = (libc::c_int, libc::c_int);
/// The control messages with the local address of a packet.
const LOCAL_V4: ControlKind = (libc::IPPROTO_IP, libc::IP_PKTINFO);
const LOCAL_V6: ControlKind = (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO);

/// Maximum number of packets per call (`UDP_MAX_SEGMENTS` of the oldest kernels).
const SEGMENTS_MAX: usize = 64;

/// Maximum number of bytes per call. It leaves room for the headers in IP's limit of 64 KiB.
const SEND_BYTES_MAX: usize = 65_000;

/// Size of the socket buffers: a burst of some milliseconds at 10 Gbit/s.
const BUFFER_BYTES: libc::c_int = 4 << 20;

/// Buffer for the control messages of a call. The segment size and a local IPv6 address need 64
/// bytes, and `u64` aligns their headers.
type Control = [u64; 8];

/// The address of a peer, and the own address that the peer uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) remote: SocketAddr,
    /// A router with NAT only passes responses from the address that the peer has sent to. Without
    /// a value, the kernel selects the source, usually the first address of an interface.
    pub(crate) local: Option<IpAddr>,
}

impl From<SocketAddr> for Endpoint {
    fn from(remote: SocketAddr) -> Self {
        Self { remote, local: None }
    }
}

#[derive(Debug)]
pub(crate) struct Socket {
    udp: UdpSocket,
    /// False after the kernel has rejected segmentation.
    supports_gso: AtomicBool,
}

impl Socket {
    /// Binds the port on all addresses of the family of `family`, whose value is otherwise ignored.
    pub(crate) fn bind(family: IpAddr, port: u16) -> io::Result<Self> {
        let (domain, wildcard): (_, SocketAddr) = match family {
            IpAddr::V4(_) => (libc::AF_INET, (Ipv4Addr::UNSPECIFIED, port).into()),
            IpAddr::V6(_) => (libc::AF_INET6, (Ipv6Addr::UNSPECIFIED, port).into()),
        };
        let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
        // SAFETY: no pointers are passed, and a valid descriptor has no owner but the new socket.
        let udp = unsafe {
            let fd = libc::socket(domain, kind, 0);
            if fd < 0 {
                return Err(io::Error::last_os_error());
            }
            UdpSocket::from_raw_fd(fd)
        };
        let fd = udp.as_raw_fd();
        if domain == libc::AF_INET6 {
            // Otherwise this socket would also claim the port of the IPv4 socket.
            set_option(fd, libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, 1)?;
            set_option(fd, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
        } else {
            set_option(fd, libc::IPPROTO_IP, libc::IP_PKTINFO, 1)?;
        }
        // The FORCE options exceed the system's limit, but need CAP_NET_ADMIN. With the smaller
        // buffers of the fallback, only bursts lose packets.
        for (option, fallback) in
            [(libc::SO_RCVBUFFORCE, libc::SO_RCVBUF), (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)]
        {
            if set_option(fd, libc::SOL_SOCKET, option, BUFFER_BYTES).is_err() {
                set_option(fd, libc::SOL_SOCKET, fallback, BUFFER_BYTES)?;
            }
        }
        if set_option(fd, libc::SOL_UDP, UDP_GRO, 1).is_err() {
            tracing::warn!("UDP GRO not available: encrypted networks are slower");
        }
        let (raw, len) = to_sockaddr(wildcard);
        // SAFETY: the address outlives the call and `len` is its length.
        if unsafe { libc::bind(fd, (&raw const raw).cast(), len) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { udp, supports_gso: AtomicBool::new(true) })
    }

    /// Sends packets of `size` bytes; the last one may be shorter. Callers treat errors as loss.
    pub(crate) fn send(&self, packets: &[u8], size: usize, to: Endpoint) -> io::Result<()> {
        match self.send_batches(packets, size, to) {
            Err(error) if to.local.is_some() && refuses_source(&error) => {
                self.send_batches(packets, size, to.remote.into())
            }
            result => result,
        }
    }

    fn send_batches(&self, packets: &[u8], size: usize, to: Endpoint) -> io::Result<()> {
        let bytes_per_call = packets_per_call(size) * size;
        for chunk in packets.chunks(bytes_per_call) {
            if chunk.len() > size && self.supports_gso.load(Ordering::Relaxed) {
                match self.send_once(chunk, Some(size), to) {
                    Ok(()) => continue,
                    // After the next two errors, the packets are sent one by one below.
                    Err(error) if exceeds_mtu(&error) => {}
                    Err(error) if refuses_segments(&error) => {
                        tracing::warn!(%error, "UDP GSO not available: encrypted networks are slower");
                        self.supports_gso.store(false, Ordering::Relaxed);
                    }
                    Err(error) => return Err(error),
                }
            }
            for packet in chunk.chunks(size) {
                self.send_once(packet, None, to)?;
            }
        }
        Ok(())
    }

    /// Makes one system call. With a `size`, the kernel splits `bytes` into packets of that size.
    fn send_once(&self, bytes: &[u8], size: Option<usize>, to: Endpoint) -> io::Result<()> {
        let (mut raw, len) = to_sockaddr(to.remote);
        let mut iovec =
            libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let mut control = Control::default();
        // SAFETY: an all-zero message header is a valid one.
        let mut message: libc::msghdr = unsafe { zeroed() };
        message.msg_name = (&raw mut raw).cast();
        message.msg_namelen = len;
        message.msg_iov = &raw mut iovec;
        message.msg_iovlen = 1;
        let mut control_len = 0;
        if let Some(size) = size {
            let size = u16::try_from(size).map_err(|_| io::ErrorKind::InvalidInput)?;
            append(&mut control, &mut control_len, (libc::SOL_UDP, UDP_SEGMENT), size);
        }
        match to.local {
            Some(IpAddr::V4(local)) => {
                let source = libc::in_addr { s_addr: u32::from_ne_bytes(local.octets()) };
                let info =
                    libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: source, ipi_addr: source };
                append(&mut control, &mut control_len, LOCAL_V4, info);
            }
            Some(IpAddr::V6(local)) => {
                let source = libc::in6_addr { s6_addr: local.octets() };
                let info = libc::in6_pktinfo { ipi6_addr: source, ipi6_ifindex: 0 };
                append(&mut control, &mut control_len, LOCAL_V6, info);
            }
            None => {}
        }
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = control_len as _;
        // SAFETY: everything the header points to outlives the call.
        let sent = unsafe { libc::sendmsg(self.udp.as_raw_fd(), &raw const message, 0) };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Receives packets: the total length, the size of each packet but the last, and the sender.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, usize, Endpoint)> {
        // SAFETY: an all-zero address is a valid one.
        let mut from: libc::sockaddr_storage = unsafe { zeroed() };
        // SAFETY: an all-zero message header is a valid one.
        let mut message: libc::msghdr = unsafe { zeroed() };
        let mut iovec = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        let mut control = Control::default();
        message.msg_name = (&raw mut from).cast();
        message.msg_namelen = size_of::<libc::sockaddr_storage>() as _;
        message.msg_iov = &raw mut iovec;
        message.msg_iovlen = 1;
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = size_of::<Control>() as _;
        // SAFETY: each buffer in the header outlives the call, and its length is given correctly.
        let received_len = unsafe { libc::recvmsg(self.udp.as_raw_fd(), &raw mut message, 0) };
        let received_len = usize::try_from(received_len).map_err(|_| io::Error::last_os_error())?;
        let mut packet_size = received_len;
        let mut local = None;
        // SAFETY: the kernel filled `control` with whole messages, which these macros walk. The
        // level and the type of a message determine the type of its data.
        unsafe {
            let mut header = libc::CMSG_FIRSTHDR(&raw const message);
            while !header.is_null() {
                let data = libc::CMSG_DATA(header);
                match ((*header).cmsg_level, (*header).cmsg_type) {
                    (libc::SOL_UDP, UDP_GRO) => {
                        let segment_size = data.cast::<libc::c_int>().read_unaligned();
                        // The kernel reports a positive size; otherwise the result is still usable.
                        packet_size = usize::try_from(segment_size).unwrap_or(received_len).max(1);
                    }
                    LOCAL_V4 => {
                        let info = data.cast::<libc::in_pktinfo>().read_unaligned();
                        local = Some(info.ipi_spec_dst.s_addr.to_ne_bytes().into());
                    }
                    LOCAL_V6 => {
                        let info = data.cast::<libc::in6_pktinfo>().read_unaligned();
                        local = Some(info.ipi6_addr.s6_addr.into());
                    }
                    _ => {}
                }
                header = libc::CMSG_NXTHDR(&raw const message, header);
            }
        }
        let remote = from_sockaddr(&from).ok_or(io::ErrorKind::InvalidData)?;
        Ok((received_len, packet_size, Endpoint { remote, local }))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.udp.as_fd()
    }
}

/// How many packets of this size one system call can send.
pub(crate) fn packets_per_call(size: usize) -> usize {
    (SEND_BYTES_MAX / size).clamp(1, SEGMENTS_MAX)
}

/// Whether an error means that the kernel or the device cannot segment packets.
fn refuses_segments(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENOPROTOOPT))
}

/// Whether the packets are larger than the MTU of their path. The kernel only fragments packets
/// that are sent one by one. Older kernels report this as `EINVAL`.
fn exceeds_mtu(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMSGSIZE | libc::EINVAL))
}

/// Whether an error can mean that the machine no longer has the source address.
fn refuses_source(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENETUNREACH | libc::EINVAL))
}

/// Adds a control message after the first `len` bytes of `control`, and increases `len`.
fn append<T>(control: &mut Control, len: &mut usize, kind: ControlKind, data: T) {
    let data_len = size_of::<T>() as libc::c_uint;
    // SAFETY: the message fits into `control`, and `CMSG_SPACE` keeps its header aligned.
    unsafe {
        let start = *len;
        *len += libc::CMSG_SPACE(data_len) as usize;
        assert!(*len <= size_of::<Control>(), "a call has at most two control messages");
        let header = control.as_mut_ptr().byte_add(start).cast::<libc::cmsghdr>();
        ((*header).cmsg_level, (*header).cmsg_type) = kind;
        (*header).cmsg_len = libc::CMSG_LEN(data_len) as _;
        libc::CMSG_DATA(header).cast::<T>().write_unaligned(data);
    }
}

fn set_option(fd: i32, level: i32, option: i32, value: libc::c_int) -> io::Result<()> {
    let len = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the value is an int that outlives the call.
    let result = unsafe { libc::setsockopt(fd, level, option, (&raw const value).cast(), len) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn to_sockaddr(address: SocketAddr) -> (libc::sockaddr_storage, libc::socklen_t) {
    // SAFETY: an all-zero address is a valid one.
    let mut raw: libc::sockaddr_storage = unsafe { zeroed() };
    let len = match address {
        SocketAddr::V4(address) => {
            // SAFETY: `sockaddr_storage` has the size and alignment for an address of any family.
            let v4 = unsafe { &mut *(&raw mut raw).cast::<libc::sockaddr_in>() };
            v4.sin_family = libc::AF_INET as _;
            v4.sin_port = address.port().to_be();
            v4.sin_addr.s_addr = u32::from_ne_bytes(address.ip().octets());
            size_of::<libc::sockaddr_in>()
        }
        SocketAddr::V6(address) => {
            // SAFETY: as above.
            let v6 = unsafe { &mut *(&raw mut raw).cast::<libc::sockaddr_in6>() };
            v6.sin6_family = libc::AF_INET6 as _;
            v6.sin6_port = address.port().to_be();
            v6.sin6_addr.s6_addr = address.ip().octets();
            v6.sin6_scope_id = address.scope_id();
            size_of::<libc::sockaddr_in6>()
        }
    };
    (raw, len as libc::socklen_t)
}

fn from_sockaddr(raw: &libc::sockaddr_storage) -> Option<SocketAddr> {
    match i32::from(raw.ss_family) {
        libc::AF_INET => {
            // SAFETY: with this family, the storage contains a `sockaddr_in`.
            let v4 = unsafe { &*std::ptr::from_ref(raw).cast::<libc::sockaddr_in>() };
            let ip = Ipv4Addr::from(v4.sin_addr.s_addr.to_ne_bytes());
            Some(SocketAddrV4::new(ip, u16::from_be(v4.sin_port)).into())
        }
        libc::AF_INET6 => {
            // SAFETY: as above.
            let v6 = unsafe { &*std::ptr::from_ref(raw).cast::<libc::sockaddr_in6>() };
            let ip = Ipv6Addr::from(v6.sin6_addr.s6_addr);
            let port = u16::from_be(v6.sin6_port);
            Some(SocketAddrV6::new(ip, port, 0, v6.sin6_scope_id).into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use test_machine::{Namespace, eventually, has_namespaces, uninterrupted};

    use super::*;

    const PORT: u16 = 7000;

    #[test]
    fn responses_come_from_the_address_of_the_request_while_it_exists() {
        if !has_namespaces() {
            return;
        }
        for addresses in [["192.0.2.1", "192.0.2.2"], ["fd00::1", "fd00::2"]] {
            let [first, second] = addresses.map(|text| text.parse::<IpAddr>().unwrap());
            let machine = Namespace::new().unwrap();
            for address in addresses {
                let flags = if first.is_ipv6() { "nodad" } else { "" };
                machine.ip(&format!("addr add {address} dev lo {flags}")).unwrap();
            }
            let bind = || Ok((Socket::bind(first, PORT)?, UdpSocket::bind((first, 0))?));
            let (socket, peer) = machine.inside(bind).unwrap();
            peer.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            let mut request = None;
            eventually("the request", || {
                peer.send_to(b"request", (second, PORT))?;
                request = socket.receive(&mut [0; 100]).ok();
                Ok(request.is_some())
            })
            .unwrap();
            let (_, _, from) = request.unwrap();
            // Two packets in one call need both control messages.
            let sources_of_response = || {
                socket.send(b"onetwo", 3, from).unwrap();
                [(); 2].map(|()| uninterrupted(|| peer.recv_from(&mut [0; 3])).unwrap().1.ip())
            };
            assert_eq!(sources_of_response(), [second; 2]);
            machine.ip(&format!("addr del {second} dev lo")).unwrap();
            assert_eq!(sources_of_response(), [first; 2]);
        }
    }
}
