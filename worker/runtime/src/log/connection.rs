//! Connections to log servers, and to the shim's child process that writes the log files.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SendFlags, Shutdown, SocketAddrUnix, SocketFlags, SocketType, connect, shutdown,
    socket_with, sockopt,
};

use super::tls::TlsSession;
use crate::spec::LogAddress;
use crate::syscall::{duplicate, errno_of};

/// Time after which a server that accepts nothing counts as not reachable.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A non-blocking connection.
#[derive(Debug)]
pub(super) struct Connection {
    socket: OwnedFd,
    /// The large TLS session, and a duplicate of `socket` through which it reads and writes.
    tls: Option<Box<(TlsSession, TcpStream)>>,
    /// Whether this is a stream socket, on which messages need delimiters.
    pub(super) is_stream: bool,
    /// Whether the peer is known to be reachable. For a server, the first successful send shows it.
    pub(super) is_reachable: bool,
}

impl Connection {
    /// Connects to a server. The connection may not be complete yet.
    pub(super) fn open(address: &LogAddress) -> rustix::io::Result<Self> {
        match address {
            LogAddress::Unix(path) => Self::connect_unix(&SocketAddrUnix::new(path)?),
            LogAddress::Udp(address) => {
                let socket = new_socket(family(address), SocketType::DGRAM)?;
                connect(&socket, address)?;
                Ok(Self::datagram(socket))
            }
            LogAddress::Tcp(address) => connect_tcp(address).map(Self::stream),
            LogAddress::Tls { address, host, options } => {
                // The certificate and key files were valid when the container was created, and may
                // be again soon. So this fails like a connection error, and the caller retries.
                let session = TlsSession::new(host, options).map_err(|_| Errno::ACCESS)?;
                let socket = connect_tcp(address)?;
                let tls = Box::new((session, TcpStream::from(duplicate(&socket)?)));
                Ok(Self { tls: Some(tls), ..Self::stream(socket) })
            }
        }
    }

    fn connect_unix(address: &SocketAddrUnix) -> rustix::io::Result<Self> {
        let connect_as = |kind| -> rustix::io::Result<OwnedFd> {
            let socket = new_socket(AddressFamily::UNIX, kind)?;
            connect(&socket, address).map(|()| socket)
        };
        match connect_as(SocketType::DGRAM) {
            // The server listens on a stream socket.
            Err(Errno::PROTOTYPE) => connect_as(SocketType::STREAM).map(Self::stream),
            result => result.map(Self::datagram),
        }
    }

    fn datagram(socket: OwnedFd) -> Self {
        Self { socket, tls: None, is_stream: false, is_reachable: false }
    }

    fn stream(socket: OwnedFd) -> Self {
        Self { is_stream: true, ..Self::datagram(socket) }
    }

    /// The connection to the process that writes the log files.
    pub(super) fn to_process(socket: OwnedFd) -> Self {
        Self { is_reachable: true, ..Self::datagram(socket) }
    }

    /// The descriptor to poll until more can be sent.
    pub(super) fn poll_fd(&self) -> PollFd<'_> {
        let flags = self.tls.as_deref().map_or(PollFlags::OUT, |(tls, _)| tls.awaited_event());
        PollFd::new(&self.socket, flags)
    }

    /// Sends what fits of a message, and returns that size. With TLS, it is the whole message.
    pub(super) fn send(&mut self, message: &[u8]) -> rustix::io::Result<usize> {
        let sent = match self.tls.as_deref_mut() {
            None => rustix::net::send(&self.socket, message, SendFlags::NOSIGNAL)?,
            Some((tls, socket)) => tls.send(socket, message).map_err(|error| {
                // The caller reconnects after any other error, so its cause does not matter.
                let is_waiting = error.kind() == std::io::ErrorKind::WouldBlock;
                if is_waiting { Errno::AGAIN } else { Errno::PIPE }
            })?,
        };
        self.is_reachable = true;
        Ok(sent)
    }

    /// Sends a message as a sealed memfd, as journald expects for one too large for a datagram.
    pub(super) fn send_as_memfd(&self, message: &[u8]) -> rustix::io::Result<usize> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let mut file = std::fs::File::from(memfd_create("log", flags)?);
        file.write_all(message).map_err(|error| errno_of(&error))?;
        let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
        fcntl_add_seals(&file, seals)?;
        fd_socket::send(&self.socket, &[], &[file.as_fd()]).map_err(|error| errno_of(&error))?;
        Ok(message.len())
    }

    /// Shuts down the sending side. Returns an event that occurs when the peer closes its side.
    pub(super) fn finish(&mut self) -> PollFd<'_> {
        if let Some((tls, socket)) = self.tls.as_deref_mut() {
            tls.close(socket);
        }
        // This fails if the peer has already closed the connection.
        let _ = shutdown(&self.socket, Shutdown::Write);
        PollFd::new(&self.socket, PollFlags::IN)
    }
}

fn new_socket(family: AddressFamily, kind: SocketType) -> rustix::io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    socket_with(family, kind, flags, None)
}

fn family(address: &SocketAddr) -> AddressFamily {
    match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    }
}

fn connect_tcp(address: &SocketAddr) -> rustix::io::Result<OwnedFd> {
    let socket = new_socket(family(address), SocketType::STREAM)?;
    let timeout_ms = u32::try_from(STALL_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(&socket, timeout_ms)?;
    // Detects a server that is lost while this side waits for it.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, STALL_TIMEOUT)?;
    match connect(&socket, address) {
        // While the connection is being established, sending returns `EAGAIN`.
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
        Err(errno) => Err(errno),
    }
}
