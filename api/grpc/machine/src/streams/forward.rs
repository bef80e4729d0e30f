//! Connections to the ports of programs in containers.
//!
//! Each RPC carries one TCP connection, or the datagrams of one UDP client. For TCP:
//!
//! ```text
//! client                      node
//! Start { port }         ->
//!                        <-   empty response: connected
//! Data                  <->   data
//! end of the stream      ->   the node closes its direction to the program
//!                        <-   empty response: the program has closed its direction
//! ```
//!
//! Empty `Data` from the client resets the TCP connection. For UDP, each message is one datagram,
//! and the RPC ends when it is idle.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use background::blocking;
use proto::containers::forward_request::Request as Part;
use proto::containers::{ForwardRequest, ForwardResponse, StartForward};
use proto::rpc::{Responses, Streaming};
use runtime::ContainerNetwork;
use rustix::net::{AddressFamily, SocketType, sockopt};
use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};
use types::network::Protocol;
use worker_api::containers::listening;

use super::{Streams, selected_key};
use crate::service::Reply;
use crate::status;

/// Time limit for establishing a TCP connection. It is short, because the peer is on this node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time without datagrams after which the RPC of a UDP client ends.
const UDP_IDLE_MAX: Duration = Duration::from_secs(60);
/// Time for which remaining data is still transferred after the container has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest part of a TCP connection in a message.
const TCP_CHUNK_BYTES_MAX: usize = 32 << 10;
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

type Sender = mpsc::Sender<Result<ForwardResponse, Status>>;

pub(crate) async fn forward(
    streams: &Streams,
    request: Request<Streaming<ForwardRequest>>,
) -> Reply<Responses<ForwardResponse>> {
    let key = selected_key(&request)?;
    let mut requests = request.into_inner();
    let first = requests.message().await?.and_then(|message| message.request);
    let Some(Part::Start(StartForward { is_udp, port })) = first else {
        return Err(Status::invalid_argument("the first message must select a port"));
    };
    let port = u16::try_from(port)
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(|| Status::invalid_argument("a port is between 1 and 65535"))?;
    let container = streams.api.running(&key).await.map_err(status::of)?;
    let target = Target {
        network: container.network().map_err(status::of)?,
        pid: container.pid(),
        protocol: if is_udp { Protocol::Udp } else { Protocol::Tcp },
        port,
    };
    Ok(streams.responder.respond(|responses| async move {
        let ended = async {
            target.network.ended().await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            transferred = target.transfer(requests, &responses) => transferred?,
            () = ended => {}
        }
        Ok(None)
    }))
}

/// A port of a running container.
struct Target {
    network: ContainerNetwork,
    /// The init process of the container.
    pid: i32,
    protocol: Protocol,
    port: u16,
}

impl Target {
    async fn transfer(
        &self,
        requests: Streaming<ForwardRequest>,
        responses: &Sender,
    ) -> Result<(), Status> {
        if self.protocol == Protocol::Udp {
            let socket = self.connect_udp().await?;
            confirm_connection(responses).await;
            return transfer_datagrams(&socket, requests, responses).await;
        }
        let stream = self.connect_tcp().await?;
        confirm_connection(responses).await;
        transfer_stream(stream, requests, responses).await
    }

    async fn connect_tcp(&self) -> Result<TcpStream, Status> {
        // Most programs listen on loopback. Trying it first saves reading the list of sockets.
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        for ip in loopback {
            if let Some(stream) = self.try_address(SocketAddr::new(ip, self.port)).await? {
                return Ok(stream);
            }
        }
        for address in self.listening_addresses().await {
            if let Some(stream) = self.try_address(address).await? {
                return Ok(stream);
            }
        }
        Err(self.not_listening_error())
    }

    /// Connects to an address. `None` if that fails and the caller may try another address.
    async fn try_address(&self, address: SocketAddr) -> Result<Option<TcpStream>, Status> {
        match self.connect_to(address).await {
            Ok(stream) => Ok(Some(stream)),
            // A reset means that the program had accepted the connection, so trying another address
            // could give it a second one.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                Err(closed_error(error))
            }
            Err(_) => Ok(None),
        }
    }

    async fn connect_to(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let descriptor = self.network.socket(family(address), SocketType::STREAM).await?;
        let socket = TcpSocket::from_std_stream(descriptor.into());
        let connected = timeout(CONNECT_TIMEOUT, socket.connect(address)).await;
        let stream = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn connect_udp(&self) -> Result<UdpSocket, Status> {
        let mut last_error = self.not_listening_error();
        for address in self.listening_addresses().await {
            let connected = async {
                let descriptor = self.network.socket(family(address), SocketType::DGRAM).await?;
                let socket = UdpSocket::from_std(descriptor.into())?;
                socket.connect(address).await.map(|()| socket)
            };
            match connected.await {
                Ok(socket) => return Ok(socket),
                Err(error) => last_error = self.connect_error(&error),
            }
        }
        Err(last_error)
    }

    /// Addresses at which a program listens on the port.
    async fn listening_addresses(&self) -> Vec<SocketAddr> {
        let process = format!("/proc/{}", self.pid);
        let protocol = self.protocol;
        let sockets = blocking(move || listening(Path::new(&process), protocol)).await;
        reachable_addresses(&sockets, self.port)
    }

    fn not_listening_error(&self) -> Status {
        let Self { protocol, port, .. } = self;
        let problem = format!("no program in the container listens on port {port}/{protocol}");
        Status::failed_precondition(problem)
    }

    fn connect_error(&self, error: &io::Error) -> Status {
        let Self { protocol, port, .. } = self;
        let problem = format!("failed to connect to port {port}/{protocol} of the container");
        Status::failed_precondition(format!("{problem}: {error}"))
    }
}

/// Sends the empty response that means "connected". A client that has disconnected is ignored.
async fn confirm_connection(responses: &Sender) {
    let _ = responses.send(Ok(ForwardResponse::default())).await;
}

fn closed_error(error: io::Error) -> Status {
    Status::aborted(format!("the program has closed the connection: {error}"))
}

fn family(address: SocketAddr) -> AddressFamily {
    match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    }
}

/// The addresses at which `port` is reachable, loopback first. A wildcard address becomes loopback.
fn reachable_addresses(listening: &[SocketAddr], port: u16) -> Vec<SocketAddr> {
    let ipv4 = Ipv4Addr::LOCALHOST.into();
    let ipv6 = Ipv6Addr::LOCALHOST.into();
    let mut addresses = vec![];
    for address in listening.iter().filter(|address| address.port() == port) {
        let ips = match address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => vec![ipv4],
            // In a container without IPv6 addresses, such a socket can still accept IPv4.
            IpAddr::V6(ip) if ip.is_unspecified() => vec![ipv6, ipv4],
            ip => vec![ip],
        };
        addresses.extend(ips.into_iter().map(|ip| SocketAddr::new(ip, port)));
    }
    addresses.sort_by_key(|address| !address.ip().is_loopback());
    addresses
}

/// Transfers both directions of a TCP connection until both are closed.
async fn transfer_stream(
    mut stream: TcpStream,
    requests: Streaming<ForwardRequest>,
    responses: &Sender,
) -> Result<(), Status> {
    // With a linger time of zero, closing the socket sends a reset. So the program notices if the
    // client disconnects or a transfer fails. A complete transfer restores the default below.
    let reset = Some(Duration::ZERO);
    sockopt::set_socket_linger(&stream, reset).map_err(|errno| closed_error(errno.into()))?;
    let (reader, writer) = stream.split();
    let to_client = async { send_to_client(&reader, responses).await.map_err(closed_error) };
    let (written, ()) = tokio::try_join!(send_to_program(writer, requests), to_client)?;
    written.map_err(closed_error)?;
    sockopt::set_socket_linger(&stream, None).map_err(|errno| closed_error(errno.into()))
}

/// Sends the data of the client to the program. The inner error means that the program no longer
/// reads, but what it has sent can still arrive.
async fn send_to_program(
    mut writer: WriteHalf<'_>,
    mut requests: Streaming<ForwardRequest>,
) -> Result<io::Result<()>, Status> {
    while let Some(message) = requests.message().await? {
        // A repeated start, and the unknown parts of a newer client, are ignored.
        let Some(Part::Data(data)) = message.request else { continue };
        if data.is_empty() {
            return Err(Status::cancelled("the client has reset the connection"));
        }
        if let Err(error) = writer.write_all(&data).await {
            return Ok(Err(error));
        }
    }
    Ok(writer.shutdown().await)
}

/// Sends the data of the program to the client. The last message is empty.
async fn send_to_client(reader: &ReadHalf<'_>, responses: &Sender) -> io::Result<()> {
    loop {
        // The buffer is allocated only once data is available, so that idle connections have none.
        reader.readable().await?;
        let mut data = Vec::with_capacity(TCP_CHUNK_BYTES_MAX);
        match reader.try_read_buf(&mut data) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            read => read?,
        };
        let is_last = data.is_empty();
        data.shrink_to_fit();
        // If the client has disconnected, the responder ends this task.
        let _ = responses.send(Ok(ForwardResponse { data })).await;
        if is_last {
            return Ok(());
        }
    }
}

/// Transfers datagrams until there were none for [`UDP_IDLE_MAX`].
async fn transfer_datagrams(
    socket: &UdpSocket,
    mut requests: Streaming<ForwardRequest>,
    responses: &Sender,
) -> Result<(), Status> {
    let mut is_client_sending = true;
    loop {
        let result = tokio::select! {
            received = receive_datagram(socket) => match received {
                Ok(data) => {
                    let _ = responses.send(Ok(ForwardResponse { data })).await;
                    Ok(())
                }
                Err(error) => Err(error),
            },
            request = requests.message(), if is_client_sending => match request? {
                Some(ForwardRequest { request: Some(Part::Data(data)) }) => {
                    socket.send(&data).await.map(drop)
                }
                Some(ForwardRequest { request: Some(Part::Start(_)) | None }) => Ok(()),
                None => {
                    is_client_sending = false;
                    Ok(())
                }
            },
            () = sleep(UDP_IDLE_MAX) => return Ok(()),
        };
        // A refusal means that the port is closed. Other errors only lose a single datagram.
        if result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            let problem = "the program in the container no longer listens";
            return Err(Status::aborted(problem));
        }
    }
}

async fn receive_datagram(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        socket.readable().await?;
        let mut data = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        match socket.try_recv_buf(&mut data) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            received => received?,
        };
        data.shrink_to_fit();
        return Ok(data);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_reached_at_their_own_addresses() {
        for (listening, expected) in [
            (&["0.0.0.0:53", "10.0.1.2:53"][..], &["127.0.0.1:53", "10.0.1.2:53"][..]),
            (&["[::]:53"], &["[::1]:53", "127.0.0.1:53"]),
            (&["127.0.0.53:53"], &["127.0.0.53:53"]),
            (&["10.0.1.2:53", "[::1]:53"], &["[::1]:53", "10.0.1.2:53"]),
            (&["0.0.0.0:54"], &[]),
        ] {
            let listening: Vec<SocketAddr> =
                listening.iter().map(|address| address.parse().unwrap()).collect();
            let found: Vec<String> =
                reachable_addresses(&listening, 53).iter().map(SocketAddr::to_string).collect();
            assert_eq!(found, expected, "{listening:?}");
        }
    }
}
