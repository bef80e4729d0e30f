//! `swarmctl port-forward`: local ports that lead to a container on any node.

mod ports;
mod target;
mod tcp;
mod udp;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use futures::future::join_all;
use rustix::io::Errno;
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::CancellationToken;

use ports::Ports;
use target::{Container, Target};

/// Number of attempts to find a port that is free on all addresses.
const FREE_PORT_ATTEMPTS: usize = 20;

/// Forward local ports to a container
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl port-forward web.3 8080:80
  swarmctl port-forward db 5432 9187            Use the same local ports
  swarmctl port-forward web.3 :80               Use a free local port
  swarmctl port-forward --address 0.0.0.0 dns.1 5353:53/udp

The program can also listen only on the loopback address of its container. The command ends with the
container.")]
pub(crate) struct PortForward {
    /// Name, ID or unique ID prefix of a task, or a service with one running task
    #[arg(value_name = "TASK")]
    task: String,
    /// Port of the container, after a local port if that is a different one
    #[arg(required = true, value_name = "[LOCAL:]REMOTE[/udp]")]
    ports: Vec<Ports>,
    /// Local addresses to listen on [default: 127.0.0.1 and ::1]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    address: Vec<IpAddr>,
}

impl PortForward {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let container = Container::find(host, &self.task).await?;
        let mut listeners = vec![];
        for ports in &self.ports {
            for socket in self.listen(*ports).await? {
                listeners.push((*ports, socket));
            }
        }
        for (ports, socket) in &listeners {
            output::line(format!("Forwarding from {} -> {ports}", socket.address()?))?;
        }
        // Forwarding continues until the container ends, which is always reported as an error.
        let stop = &CancellationToken::new();
        let forwarding = listeners.into_iter().map(|(ports, socket)| {
            let container = container.clone();
            let target = Target { container, ports };
            async move {
                match socket {
                    Socket::Tcp(listener) => tcp::forward(listener, target, stop).await,
                    Socket::Udp(socket) => udp::forward(socket, target, stop).await,
                }
            }
        });
        let ending = async {
            let reason = container.wait_for_end().await;
            stop.cancel();
            reason
        };
        let (reason, _) = tokio::join!(ending, join_all(forwarding));
        Err(reason)
    }

    /// Opens the same local port on all addresses. If `ports.local` is 0, the kernel chooses a free
    /// port for the first address, and the others reuse its number.
    async fn listen(&self, ports: Ports) -> Result<Vec<Socket>, Error> {
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        let addresses = if self.address.is_empty() { &loopback[..] } else { &self.address[..] };
        let mut attempts = 1;
        'attempt: loop {
            let mut port = ports.local;
            let mut sockets = vec![];
            let mut skipped_error = None;
            for ip in addresses {
                let address = SocketAddr::new(*ip, port);
                match Socket::open(address, ports.is_udp).await {
                    Ok(socket) => {
                        port = socket.address()?.port();
                        sockets.push(socket);
                    }
                    // The kernel chose the port for the first address, and it is in use on another.
                    Err(error)
                        if error.kind() == ErrorKind::AddrInUse
                            && ports.local == 0
                            && attempts < FREE_PORT_ATTEMPTS =>
                    {
                        attempts += 1;
                        continue 'attempt;
                    }
                    // A default address may be missing, because many machines have no IPv6.
                    Err(error) if self.address.is_empty() && is_address_unavailable(&error) => {
                        skipped_error = Some(listen_error(address, ports, &error));
                    }
                    Err(error) => return Err(listen_error(address, ports, &error)),
                }
            }
            return match skipped_error {
                Some(skipped_error) if sockets.is_empty() => Err(skipped_error),
                Some(_) | None => Ok(sockets),
            };
        }
    }
}

fn is_address_unavailable(error: &std::io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    errno.is_some_and(|errno| matches!(errno, Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT))
}

fn listen_error(address: SocketAddr, ports: Ports, error: &std::io::Error) -> Error {
    let remote = ports.remote;
    Error::Failed(match error.kind() {
        ErrorKind::AddrInUse => format!(
            "{address} is already in use: select another local port, or a free one with :{ports}"
        ),
        ErrorKind::PermissionDenied => format!(
            "only root can listen on {address}: select a local port above 1023, such as \
             {}:{ports}",
            // Suggests a similar unprivileged port, such as 8080 for 80.
            8000 + u32::from(remote) % 1000
        ),
        _ => format!("cannot listen on {address}: {error}"),
    })
}

/// A local socket for clients.
enum Socket {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

impl Socket {
    async fn open(address: SocketAddr, is_udp: bool) -> std::io::Result<Self> {
        if is_udp {
            UdpSocket::bind(address).await.map(Self::Udp)
        } else {
            TcpListener::bind(address).await.map(Self::Tcp)
        }
    }

    fn address(&self) -> std::io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Udp(socket) => socket.local_addr(),
        }
    }
}
