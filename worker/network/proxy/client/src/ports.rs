//! The proxy's listening sockets. The daemon holds them too, so that visitors wait in the listen
//! queue while the proxy process is restarted.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use socket2::{Domain, Socket, Type};

use crate::{Keys, Table};

/// Length of the listen queue. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 8192;

#[derive(Debug, Default)]
pub(crate) struct Ports {
    /// By port.
    pub(crate) sockets: BTreeMap<u32, Socket>,
    /// Ports of the table that another program has bound.
    pub(crate) taken: Vec<u32>,
}

impl Ports {
    /// Keeps the sockets that a restarted daemon receives from the running proxy process. That is
    /// untrusted, so they must listen on all addresses, like those from [`listen`].
    pub(crate) fn adopt(&mut self, descriptors: Vec<OwnedFd>) {
        for socket in descriptors.into_iter().map(Socket::from) {
            if let Ok(Some(address)) = socket.local_addr().map(|address| address.as_socket())
                && address.ip().is_unspecified()
                && socket.is_listener().is_ok_and(|is_listener| is_listener)
            {
                self.sockets.insert(address.port().into(), socket);
            }
        }
    }

    /// Binds the ports of the table that are not bound yet, and closes all others. Port 0 means
    /// disabled. Continues after a failure, and returns the last error.
    ///
    /// After a boot, a port stays closed until the `keys` arrive, unless it can serve a route without
    /// them. A client with several addresses then takes the next one.
    pub(crate) fn bind(&mut self, table: &Table, keys: Option<&Keys>) -> Result<(), String> {
        let mut wanted = vec![table.http_port, table.https_port];
        self.sockets.retain(|port, _| wanted.contains(port));
        if keys.is_none() {
            let can_serve = table.routes().any(|route| !route.needs_keys());
            wanted.truncate(usize::from(can_serve));
        }
        let already_logged = std::mem::take(&mut self.taken);
        let mut result = Ok(());
        for port in wanted {
            if port == 0 || self.sockets.contains_key(&port) {
                continue;
            }
            match listen(port) {
                Ok(socket) => _ = self.sockets.insert(port, socket),
                Err(error) if error.kind() == ErrorKind::AddrInUse => self.taken.push(port),
                Err(error) => result = Err(format!("failed to listen on port {port}: {error}")),
            }
        }
        if !self.taken.is_empty() && self.taken != already_logged {
            tracing::warn!(ports = ?self.taken, "another program has ports of the proxy");
        }
        result
    }
}

/// Listens with one socket for IPv4 and IPv6, or only for IPv4 if the host has no IPv6.
fn listen(port: u32) -> io::Result<Socket> {
    let port = u16::try_from(port).map_err(io::Error::other)?;
    match listen_at((Ipv6Addr::UNSPECIFIED, port).into()) {
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            listen_at((Ipv4Addr::UNSPECIFIED, port).into())
        }
        result => result,
    }
}

fn listen_at(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}
