//! Netlink sockets for nftables, each in one network namespace.
#![allow(unsafe_code, reason = "a socket option and a request that no safe library offers")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with,
    sockopt,
};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::error::{Error, Result};

const NO_GROUPS: u32 = 0;

/// Size of the kernel's receive buffer for a socket; it only allocates what it needs.
const RECEIVE_BUFFER_BYTES: usize = 16 << 20;

/// Largest datagram of a dump; errors are smaller.
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

/// Room in the send buffer for the kernel's own data about a datagram.
const SEND_OVERHEAD_BYTES: usize = 4096;

/// As a local port ID, lets the kernel choose one. As a destination, stands for the kernel.
const KERNEL_PORT: u32 = 0;

/// Buffer for a response. Each operation has its own, so that long-lived sockets hold no memory.
pub(crate) struct ResponseBuffer(Vec<u8>);

impl ResponseBuffer {
    pub(crate) fn new() -> Self {
        Self(vec![0; DATAGRAM_BYTES_MAX])
    }
}

/// A netlink socket for nftables. It stays in its namespace wherever it is used.
#[derive(Debug)]
pub(crate) struct Socket {
    fd: OwnedFd,
    /// The largest size of the send buffer that was requested so far.
    send_buffer_bytes: usize,
}

impl Socket {
    /// Opens a socket in the calling thread's namespace.
    pub(crate) fn open() -> Result<Self> {
        Self::new(NO_GROUPS).map_err(|source| Error::Open { source })
    }

    pub(crate) fn open_for_notifications() -> Result<Self> {
        const NFNLGRP_NFTABLES: u32 = 7;
        Self::new(1 << (NFNLGRP_NFTABLES - 1)).map_err(|source| Error::Open { source })
    }

    /// Opens a socket in a network namespace.
    pub(crate) fn open_in(namespace: BorrowedFd<'_>) -> Result<Self> {
        run_in_namespace(namespace, Self::open)
    }

    /// Runs `work` in the socket's network namespace.
    pub(crate) fn in_own_namespace<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        let namespace =
            namespace_of(self.fd.as_fd()).map_err(|source| Error::EnterNamespace { source })?;
        run_in_namespace(namespace.as_fd(), work)
    }

    /// `groups` has a bit for each multicast group to join, starting with group 1.
    fn new(groups: u32) -> io::Result<Self> {
        let fd = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(NETFILTER),
        )?;
        rustix::net::bind(&fd, &SocketAddrNetlink::new(KERNEL_PORT, groups))?;
        // Exceeding the host's limit needs a privilege that a user namespace lacks.
        sockopt::set_socket_recv_buffer_size_force(&fd, RECEIVE_BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&fd, RECEIVE_BUFFER_BYTES))?;
        // Kernels before 4.12 lack these options and only provide less detailed errors.
        let _ = set_netlink_option(fd.as_fd(), libc::NETLINK_EXT_ACK);
        let _ = set_netlink_option(fd.as_fd(), libc::NETLINK_CAP_ACK);
        Ok(Self { fd, send_buffer_bytes: 0 })
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let send_error = |source: io::Error| Error::Send { bytes: bytes.len(), source };
        // A transaction is one datagram, which must fit into the buffer with the kernel's overhead.
        let wanted = bytes.len() + SEND_OVERHEAD_BYTES;
        if wanted > self.send_buffer_bytes {
            set_send_buffer_size(&self.fd, wanted).map_err(|errno| send_error(errno.into()))?;
            self.send_buffer_bytes = wanted;
        }
        let kernel = SocketAddrNetlink::new(KERNEL_PORT, NO_GROUPS);
        let sent = loop {
            match sendto(&self.fd, bytes, SendFlags::empty(), &kernel) {
                Err(Errno::INTR) => {}
                Err(Errno::MSGSIZE) => {
                    return Err(send_error(io::Error::other(
                        "the buffer is limited in a user namespace: run `sysctl \
                         net.core.wmem_max=16777216` on the host and restart swarmd",
                    )));
                }
                other => break other.map_err(|errno| send_error(errno.into()))?,
            }
        };
        if sent == bytes.len() {
            Ok(())
        } else {
            Err(send_error(io::Error::from(io::ErrorKind::WriteZero)))
        }
    }

    /// Returns the next datagram; `None` if there is none. The kernel responds during `send`, so a
    /// missing response never arrives later.
    pub(crate) fn receive<'a>(&mut self, into: &'a mut ResponseBuffer) -> Result<Option<&'a [u8]>> {
        loop {
            match recv(&self.fd, into.0.as_mut_slice(), RecvFlags::DONTWAIT) {
                Ok((read, _datagram_length)) => return Ok(Some(&into.0[..read])),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return Ok(None),
                Err(errno) => return Err(Error::Receive { source: errno.into() }),
            }
        }
    }

    /// Discards responses of an interrupted operation.
    pub(crate) fn drain(&mut self) {
        // The rest of a datagram is discarded, so a small buffer suffices.
        while recv(&self.fd, &mut [0; 16][..], RecvFlags::DONTWAIT).is_ok() {}
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Sets the size of a send buffer. In a user namespace, it cannot exceed the limit of the host.
pub(crate) fn set_send_buffer_size(socket: &OwnedFd, bytes: usize) -> rustix::io::Result<()> {
    sockopt::set_socket_send_buffer_size_force(socket, bytes)
        .or_else(|_| sockopt::set_socket_send_buffer_size(socket, bytes))
}

/// Runs `work` on a new thread in a network namespace. The calling thread stays in its own.
fn run_in_namespace<T: Send>(
    namespace: BorrowedFd<'_>,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let enter_and_work = || {
        move_into_link_name_space(namespace, Some(LinkNameSpaceType::Network))
            .map_err(|errno| Error::EnterNamespace { source: errno.into() })?;
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .spawn_scoped(scope, enter_and_work)
            .map_err(|source| Error::EnterNamespace { source })?;
        thread.join().expect("socket operations do not panic")
    })
}

/// Returns the network namespace of a socket.
fn namespace_of(socket: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    /// `SIOCGSKNS`
    const GET_NAMESPACE: libc::Ioctl = 0x894c;
    // SAFETY: the request takes no argument, and the descriptor is open while it is borrowed.
    let fd = unsafe { libc::ioctl(socket.as_raw_fd(), GET_NAMESPACE) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just made this descriptor for us, and no one else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Enables a boolean option of netlink sockets.
fn set_netlink_option(fd: BorrowedFd<'_>, option: libc::c_int) -> io::Result<()> {
    let on: libc::c_int = 1;
    let length = libc::socklen_t::try_from(size_of_val(&on)).expect("an int is short");
    // SAFETY: the pointer and the length describe `on`, which outlives the call; the kernel only
    // reads it. The descriptor is open for as long as it is borrowed.
    let result = unsafe {
        libc::setsockopt(fd.as_raw_fd(), libc::SOL_NETLINK, option, (&raw const on).cast(), length)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
