//! Reserves published ports on the node, so that no program can bind one unnoticed.
//!
//! NAT redirects packets for published ports before they reach a socket: a program that listens on
//! such a port would never receive connections, and an existing one would lose them. A bound socket
//! that does not listen prevents the first case; a failed bind detects the second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nft::{Frontend, Protocol};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, sockopt};

use crate::listeners::{Listeners, program_of};

/// Receive buffer of a reserved UDP port, which is never read. The kernel raises it to its minimum.
const UDP_BUFFER_BYTES: usize = 1;

#[derive(Debug, Default)]
pub(crate) struct ReservedPorts {
    sockets: BTreeMap<Frontend, OwnedFd>,
    /// Ports in use by another program, whose conflict has already been reported.
    conflicting: BTreeSet<Frontend>,
}

impl ReservedPorts {
    /// Reserves exactly these ports in the calling thread's namespace. Returns each newly detected
    /// conflict as the port and the program that uses it.
    pub(crate) fn hold<'a>(
        &mut self,
        ports: impl Iterator<Item = &'a Frontend>,
    ) -> Vec<(Frontend, String)> {
        let wanted: BTreeSet<Frontend> = ports.copied().collect();
        self.sockets.retain(|reserved, _| wanted.contains(reserved));
        self.conflicting.retain(|conflicting| wanted.contains(conflicting));
        let mut conflicts = Vec::new();
        for port in wanted {
            if self.sockets.contains_key(&port) {
                continue;
            }
            match bind(&port) {
                Ok(Some(socket)) => {
                    self.conflicting.remove(&port);
                    self.sockets.insert(port, socket);
                }
                // The port stays unreserved, which NAT does not mind. The next call tries again.
                Ok(None) => {}
                Err(PortInUse) => {
                    if self.conflicting.insert(port) {
                        conflicts.push((port, program_at(&port)));
                    }
                }
            }
        }
        conflicts
    }

    /// The socket that is bound to a port.
    pub(crate) fn socket(&self, port: &Frontend) -> Option<BorrowedFd<'_>> {
        self.sockets.get(port).map(AsFd::as_fd)
    }

    /// Whether the daemon has bound a port with this number, on any address.
    pub(crate) fn has(&self, protocol: types::network::Protocol, number: u16) -> bool {
        let mut reserved = self.sockets.keys().filter_map(|frontend| frontend.port);
        reserved.any(|port| port.number == number && domain_protocol(port.protocol) == protocol)
    }
}

struct PortInUse;

/// Binds a port. `None` after any error except a conflict, usually because this machine lacks the
/// address or protocol, and for a frontend without a port.
fn bind(frontend: &Frontend) -> Result<Option<OwnedFd>, PortInUse> {
    let Some(transport) = frontend.port else { return Ok(None) };
    let address = SocketAddr::new(frontend.address, transport.number);
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (kind, protocol) = match transport.protocol {
        Protocol::Tcp => (SocketType::STREAM, ipproto::TCP),
        Protocol::Udp => (SocketType::DGRAM, ipproto::UDP),
        Protocol::Sctp => (SocketType::STREAM, ipproto::SCTP),
    };
    let try_bind = || -> Result<OwnedFd, Errno> {
        let flags = SocketFlags::CLOEXEC;
        let socket = rustix::net::socket_with(family, kind, flags, Some(protocol))?;
        if family == AddressFamily::INET6 {
            sockopt::set_ipv6_v6only(&socket, true)?;
        }
        if kind == SocketType::DGRAM {
            sockopt::set_socket_recv_buffer_size(&socket, UDP_BUFFER_BYTES)?;
        }
        match rustix::net::bind(&socket, &address) {
            // A relay in user space may have served this IPv6 port, and its closed connections are
            // in TIME_WAIT. `SO_REUSEADDR` ignores them, but would let others bind the port too.
            Err(Errno::ADDRINUSE) if address.is_ipv6() && transport.protocol == Protocol::Tcp => {
                sockopt::set_socket_reuseaddr(&socket, true)?;
                rustix::net::bind(&socket, &address)?;
            }
            result => result?,
        }
        Ok(socket)
    };
    match try_bind() {
        Ok(socket) => Ok(Some(socket)),
        Err(Errno::ADDRINUSE) => Err(PortInUse),
        Err(_) => Ok(None),
    }
}

/// The program that uses a port.
fn program_at(frontend: &Frontend) -> String {
    let socket = frontend.port.and_then(|port| {
        let protocol = domain_protocol(port.protocol);
        Listeners::read().inode(protocol, port.number, Some(frontend.address))
    });
    let program = socket.and_then(program_of);
    program.unwrap_or_else(|| "a program that this daemon cannot see".to_owned())
}

fn domain_protocol(protocol: Protocol) -> types::network::Protocol {
    match protocol {
        Protocol::Tcp => types::network::Protocol::Tcp,
        Protocol::Udp => types::network::Protocol::Udp,
        Protocol::Sctp => types::network::Protocol::Sctp,
    }
}

#[cfg(test)]
mod tests {
    use test_machine::eventually;

    use super::*;

    #[test]
    fn port_conflict_names_program_and_free_port_is_reserved() {
        // On 127.0.0.1, other tests could take the port once it is free.
        let listener = std::net::TcpListener::bind("127.0.7.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let port = Frontend::port(address.ip(), Protocol::Tcp, address.port());
        let is_reserved =
            |reserved: &ReservedPorts| reserved.has(types::network::Protocol::Tcp, address.port());
        let mut reserved = ReservedPorts::default();
        let conflicts = reserved.hold([port].iter());
        let own = format!("(pid {})", std::process::id());
        let [(_, program)] = &conflicts[..] else { panic!("{conflicts:?}") };
        assert!(program.ends_with(&own), "{program}");
        assert!(reserved.hold([port].iter()).is_empty(), "a conflict is reported once");
        assert!(!is_reserved(&reserved));
        drop(listener);
        // A process that another test starts has copies of all sockets until it executes its
        // program.
        eventually("the reservation", || {
            assert!(reserved.hold([port].iter()).is_empty());
            Ok(is_reserved(&reserved))
        })
        .unwrap();
        std::net::TcpListener::bind(address).expect_err("it is held");
        // An empty list releases the port.
        reserved.hold([].iter());
        eventually("its release", || Ok(std::net::TcpListener::bind(address).is_ok())).unwrap();
    }
}
