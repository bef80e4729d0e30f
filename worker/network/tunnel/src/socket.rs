//! UDP socket that sends and receives many packets of equal size per call. The kernel splits them
//! (generic segmentation offload, GSO) and joins them (generic receive offload, GRO).
#![allow(unsafe_code, reason = "no safe wrapper has the control messages for segmentation")]

use std::io;
use std::mem::{size_of, zeroed};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd as _};
use std::sync::atomic::{AtomicBool, Ordering};

/// Constants of `linux/udp.h`.
const UDP_SEGMENT: libc::c_int = 103;
const UDP_GRO: libc::c_int = 104;

/// Maximum number of packets per call (`UDP_MAX_SEGMENTS` of the oldest kernels).
const SEGMENTS_MAX: usize = 64;

/// Maximum number of bytes per call. It leaves room for the headers in IP's limit of 64 KiB.
const SEND_BYTES_MAX: usize = 65_000;

/// Size of the socket buffers: a burst of some milliseconds at 10 Gbit/s.
const BUFFER_BYTES: libc::c_int = 4 << 20;

/// Buffer for the control messages of a call: 64 bytes suffice, and `u64` aligns their header.
type Control = [u64; 8];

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
    pub(crate) fn send(&self, packets: &[u8], size: usize, to: SocketAddr) -> io::Result<()> {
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
    fn send_once(&self, bytes: &[u8], size: Option<usize>, to: SocketAddr) -> io::Result<()> {
        let (mut raw, len) = to_sockaddr(to);
        let mut iovec =
            libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let mut control = Control::default();
        // SAFETY: an all-zero message header is a valid one.
        let mut message: libc::msghdr = unsafe { zeroed() };
        message.msg_name = (&raw mut raw).cast();
        message.msg_namelen = len;
        message.msg_iov = &raw mut iovec;
        message.msg_iovlen = 1;
        if let Some(size) = size {
            let size = u16::try_from(size).map_err(|_| io::ErrorKind::InvalidInput)?;
            message.msg_control = control.as_mut_ptr().cast();
            let data_len = size_of::<u16>() as libc::c_uint;
            // SAFETY: `control` is aligned for a header, and has room for one message with a `u16`.
            unsafe {
                message.msg_controllen = libc::CMSG_SPACE(data_len) as _;
                let header = libc::CMSG_FIRSTHDR(&raw const message);
                (*header).cmsg_level = libc::SOL_UDP;
                (*header).cmsg_type = UDP_SEGMENT;
                (*header).cmsg_len = libc::CMSG_LEN(data_len) as _;
                libc::CMSG_DATA(header).cast::<u16>().write_unaligned(size);
            }
        }
        // SAFETY: everything the header points to outlives the call.
        let sent = unsafe { libc::sendmsg(self.udp.as_raw_fd(), &raw const message, 0) };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Receives packets: the total length, the size of each packet but the last, and the sender.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, usize, SocketAddr)> {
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
        // SAFETY: the kernel filled `control` with whole messages, which these macros walk.
        unsafe {
            let mut header = libc::CMSG_FIRSTHDR(&raw const message);
            while !header.is_null() {
                if (*header).cmsg_level == libc::SOL_UDP && (*header).cmsg_type == UDP_GRO {
                    let segment_size =
                        libc::CMSG_DATA(header).cast::<libc::c_int>().read_unaligned();
                    // The kernel reports a positive size; otherwise the result is still usable.
                    packet_size = usize::try_from(segment_size).unwrap_or(received_len).max(1);
                }
                header = libc::CMSG_NXTHDR(&raw const message, header);
            }
        }
        let from = from_sockaddr(&from).ok_or(io::ErrorKind::InvalidData)?;
        Ok((received_len, packet_size, from))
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
