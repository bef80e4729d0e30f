//! DNS sockets of a sandbox, which is the network namespace of a container.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use datapath_client::{BoundPorts, DNS_ADDRESS};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::namespace;

/// Maximum number of connections that wait for `accept`.
const BACKLOG: i32 = 64;

/// Sockets that receive the queries of a sandbox.
#[derive(Debug)]
pub struct Sockets {
    pub udp: std::net::UdpSocket,
    pub tcp: std::net::TcpListener,
}

impl Sockets {
    /// Listens on [`DNS_ADDRESS`] in a network namespace. Port 0 lets the kernel choose.
    pub fn open(namespace: &OwnedFd, port: u16) -> io::Result<Self> {
        namespace::within(namespace, || {
            let udp = socket(Type::DGRAM, Protocol::UDP, port)?;
            let tcp = socket(Type::STREAM, Protocol::TCP, port)?;
            tcp.listen(BACKLOG)?;
            Ok(Self { udp: udp.into(), tcp: tcp.into() })
        })
    }

    pub fn ports(&self) -> io::Result<BoundPorts> {
        Ok(BoundPorts { udp: self.udp.local_addr()?.port(), tcp: self.tcp.local_addr()?.port() })
    }
}

fn socket(kind: Type, protocol: Protocol, port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, kind, Some(protocol))?;
    socket.set_nonblocking(true)?;
    // Only the sandbox itself may send queries: ignore packets from other interfaces.
    socket.bind_device(Some(b"lo"))?;
    if kind == Type::STREAM {
        // Connections of an earlier process may still exist.
        socket.set_reuse_address(true)?;
    }
    // `IP_FREEBIND` permits binding while the loopback interface is still down.
    socket.set_freebind_v4(true)?;
    socket.bind(&SockAddr::from(SocketAddr::from((DNS_ADDRESS, port))))?;
    Ok(socket)
}
