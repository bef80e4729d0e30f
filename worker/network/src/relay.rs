//! A relay forwards TCP connections in user space where NAT cannot, such as from IPv6 to IPv4.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{Shutdown, sockopt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, JoinSet};

/// Maximum number of connections from other addresses than loopback, over all relays, so that
/// clients cannot use up the daemon's descriptors. Loopback clients have their own such limit.
const CONNECTIONS_MAX: usize = 1024;
/// The part of [`CONNECTIONS_MAX`] that one relay may use, so that a busy port cannot take all.
const RELAY_CONNECTIONS_MAX: usize = 512;
const BACKLOG: i32 = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, such as without free descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The thread of all relays.
#[derive(Debug)]
pub(crate) struct RelayThread {
    runtime: Runtime,
    permits: Permits,
}

/// Permits for further connections, separately for loopback clients (`local`) and for others.
#[derive(Clone, Debug)]
struct Permits {
    local: Arc<Semaphore>,
    remote: Arc<Semaphore>,
}

impl Permits {
    fn new(count: usize) -> Self {
        Self { local: Arc::new(Semaphore::new(count)), remote: Arc::new(Semaphore::new(count)) }
    }

    fn take(&self, client: IpAddr) -> Option<OwnedSemaphorePermit> {
        let free = if client.is_loopback() { &self.local } else { &self.remote };
        Arc::clone(free).try_acquire_owned().ok()
    }
}

/// A listening socket and its connections, which end when this is dropped.
#[derive(Debug)]
pub(crate) struct Relay {
    /// The address to which connections are forwarded.
    pub(crate) server: SocketAddr,
    socket: OwnedFd,
    task: JoinHandle<()>,
}

impl RelayThread {
    /// Starts the thread in the network namespace of the calling one.
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("relay")
            .enable_all()
            .build()?;
        let permits = Permits::new(CONNECTIONS_MAX);
        Ok(Self { runtime, permits })
    }

    /// Listens on a bound socket, and forwards its connections to `server`.
    pub(crate) fn listen(&self, bound: BorrowedFd<'_>, server: SocketAddr) -> io::Result<Relay> {
        let socket = bound.try_clone_to_owned()?; // For the shutdown in `drop`.
        let listener = std::net::TcpListener::from(bound.try_clone_to_owned()?);
        listener.set_nonblocking(true)?;
        // Connections inherit both options. Without `SO_REUSEADDR`, closed connections would block
        // the port for a minute.
        sockopt::set_socket_reuseaddr(&socket, true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        rustix::net::listen(&socket, BACKLOG)?;
        let _context = self.runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        let task = self.runtime.spawn(accept(listener, server, self.permits.clone()));
        Ok(Relay { server, socket, task })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
        // Stops listening at once, although the reservation of the port keeps the socket bound. The
        // call only fails if the socket does not listen.
        let _ = rustix::net::shutdown(&self.socket, Shutdown::Both);
    }
}

async fn accept(listener: TcpListener, server: SocketAddr, all_relays: Permits) {
    let this_relay = Permits::new(RELAY_CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // Frees the finished connections.
        while connections.try_join_next().is_some() {}
        // At the limit of this relay or of all relays, the connection is closed at once.
        let ip = peer.ip();
        let Some(permits) = this_relay.take(ip).zip(all_relays.take(ip)) else {
            continue;
        };
        connections.spawn(async move {
            if let Err(error) = forward(client, server).await {
                tracing::debug!(%server, %error, "relayed connection failed");
            }
            // This moves the permits into the task, which holds them until the connection ends.
            drop(permits);
        });
    }
}

async fn forward(mut client: TcpStream, address: SocketAddr) -> io::Result<()> {
    let mut server = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    // Client and server have already decided when to send, so the relay adds no delay.
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[test]
    fn remote_clients_do_not_use_the_permits_of_local_ones() {
        let permits = Permits::new(1);
        let remote = "2001:db8::1".parse().unwrap();
        let _held = permits.take(remote).unwrap();
        assert!(permits.take(remote).is_none());
        assert!(permits.take(Ipv6Addr::LOCALHOST.into()).is_some());
    }
}
