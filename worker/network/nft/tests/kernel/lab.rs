//! Network namespaces on one bridge, with small servers and clients.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Deref;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use test_machine::{Network, has_program, uninterrupted};

/// Requests an [`Answer`].
const LABEL_REQUEST: &[u8] = b"?";
/// Over TCP, requests a response of [`BULK_BYTES`], after which the server closes the connection.
pub(crate) const BULK_REQUEST: &[u8] = b"!";
pub(crate) const BULK_BYTES: usize = 300_000;

/// The seed with which the load balancer orders backends, which no test depends on.
pub(crate) const SHUFFLE_SEED: u64 = 1;

/// Time limit for expected events.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Shorter limits, because some tests expect a request to fail.
pub(crate) const TCP_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const UDP_TIMEOUT: Duration = Duration::from_secs(1);

/// A network namespace with servers and clients.
#[derive(Debug)]
pub(crate) struct Namespace(test_machine::Namespace);

impl Deref for Namespace {
    type Target = test_machine::Namespace;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Namespace {
    /// Creates a namespace whose IPv6 addresses are usable at once, and that looks for no routers.
    pub(crate) fn new() -> Result<Self> {
        let namespace = Self(test_machine::Namespace::new()?);
        namespace.set("net/ipv6/conf/all/accept_dad", "0")?;
        namespace.set("net/ipv6/conf/default/accept_dad", "0")?;
        namespace.set("net/ipv6/conf/default/router_solicitations", "0")?;
        Ok(namespace)
    }

    /// Creates a namespace whose `eth0` is connected to the network as the machine `number`.
    pub(crate) fn on(network: &Network, number: u8) -> Result<Self> {
        let namespace = Self::new()?;
        network.connect(&namespace, "eth0", number)?;
        Ok(namespace)
    }

    /// Every rule of the namespace as `nft` prints it. Fails if `nft` reports a problem.
    pub(crate) fn list_rules(&self) -> Result<String> {
        let list = |format_flags: &[&str]| -> Result<String> {
            let mut command = Command::new("nft");
            command.args(format_flags).args(["list", "ruleset"]);
            let output = self.inside(|| Ok(command.output()?))?;
            let errors = String::from_utf8_lossy(&output.stderr);
            if !output.status.success() || !errors.is_empty() {
                bail!("nft list ruleset: {}: {}", output.status, errors.trim());
            }
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        };
        // The JSON listing only has to succeed.
        list(&["-j"])?;
        list(&[])
    }

    /// Starts a server that responds to connections and datagrams with its label and the client's
    /// address, on both address families.
    pub(crate) fn serve(&self, label: &'static str, port: u16) -> Result<Server> {
        let address: SocketAddr = format!("[::]:{port}").parse()?;
        let (tcp, udp) = self.inside(|| {
            let udp = UdpSocket::bind(address).context("binding udp")?;
            // The timeout lets the server notice that it should stop.
            udp.set_read_timeout(Some(Duration::from_millis(50)))?;
            let tcp = TcpListener::bind(address).context("binding tcp")?;
            Ok((tcp, udp))
        })?;
        tcp.set_nonblocking(true)?;
        let should_stop = Arc::new(AtomicBool::new(false));
        let threads = vec![
            std::thread::spawn({
                let should_stop = should_stop.clone();
                move || serve_tcp(&tcp, label, &should_stop)
            }),
            std::thread::spawn({
                let should_stop = should_stop.clone();
                move || serve_udp(&udp, label, &should_stop)
            }),
        ];
        Ok(Server { should_stop, threads })
    }

    /// Opens a connection from the namespace.
    pub(crate) fn connect(&self, address: &str) -> Result<Connection> {
        let to: SocketAddr = address.parse().with_context(|| address.to_owned())?;
        let stream = self.inside(move || {
            TcpStream::connect_timeout(&to, TCP_TIMEOUT)
                .with_context(|| format!("connecting to {to}"))
        })?;
        stream.set_read_timeout(Some(TCP_TIMEOUT))?;
        Ok(Connection { stream })
    }

    /// Starts an IPv4 connection from the namespace without waiting for the handshake.
    pub(crate) fn start_connecting(&self, address: &str) -> Result<Connection> {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
        let to: SocketAddr = address.parse().with_context(|| address.to_owned())?;
        let socket = self.inside(move || {
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
            match connect(&socket, &to) {
                Ok(()) | Err(rustix::io::Errno::INPROGRESS) => Ok(socket),
                Err(errno) => Err(errno.into()),
            }
        })?;
        let stream = TcpStream::from(socket);
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Connection { stream })
    }

    /// Opens a connection and sends one request.
    pub(crate) fn request(&self, address: &str) -> Result<Answer> {
        self.connect(address)?.request()
    }

    /// Opens a connected UDP socket in the namespace.
    pub(crate) fn udp(&self, address: &str) -> Result<UdpSocket> {
        let to: SocketAddr = address.parse().with_context(|| address.to_owned())?;
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = self.inside(move || {
            let socket = UdpSocket::bind(any)?;
            socket.connect(to)?;
            Ok(socket)
        })?;
        socket.set_read_timeout(Some(UDP_TIMEOUT))?;
        Ok(socket)
    }
}

impl Drop for Namespace {
    /// Checks that `nft` can list the rules that the test has left, whatever they are.
    fn drop(&mut self) {
        if !std::thread::panicking() && has_program("nft") {
            self.list_rules().expect("nft lists the rules");
        }
    }
}

/// A running server, stopped on drop.
pub(crate) struct Server {
    should_stop: Arc<AtomicBool>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        // A panic of a server is not repeated here: its clients have already failed the test.
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn response(label: &str, peer: SocketAddr) -> String {
    format!("{label} {} {}\n", peer.ip().to_canonical(), peer.port())
}

/// Errors of a connection are ignored: tests cut connections, and clients notice other failures.
fn serve_tcp(listener: &TcpListener, label: &str, should_stop: &AtomicBool) {
    let mut open: Vec<(TcpStream, SocketAddr)> = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    while !should_stop.load(Ordering::Relaxed) {
        if let Ok((stream, peer)) = listener.accept() {
            let _ = stream.set_nonblocking(true);
            open.push((stream, peer));
        }
        // The closure returns whether the connection stays open.
        open.retain_mut(|(stream, peer)| match stream.read(&mut buffer) {
            Ok(0) => false,
            Ok(read) if buffer[..read].starts_with(BULK_REQUEST) => {
                // Enough data for many packets, then the connection closes.
                let _ = stream.set_nonblocking(false);
                let _ = stream.set_write_timeout(Some(TIMEOUT));
                let _ = stream.write_all(&vec![0; BULK_BYTES]);
                false
            }
            Ok(read) if buffer[..read].starts_with(LABEL_REQUEST) => {
                stream.write_all(response(label, *peer).as_bytes()).is_ok()
            }
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        });
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn serve_udp(socket: &UdpSocket, label: &str, should_stop: &AtomicBool) {
    let mut buffer = [0; 2048];
    while !should_stop.load(Ordering::Relaxed) {
        if let Ok((_, peer)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(response(label, peer).as_bytes(), peer);
        }
    }
}

/// The response of a server: its label, and the client's address as the server saw it.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) label: String,
    pub(crate) client: SocketAddr,
}

/// An open connection to a server.
pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
}

impl Connection {
    pub(crate) fn request(&mut self) -> Result<Answer> {
        self.stream.write_all(LABEL_REQUEST)?;
        // The server sends nothing after this line, so the reader's buffer loses nothing.
        let mut line = String::new();
        BufReader::new(&self.stream).read_line(&mut line).context("reading the answer")?;
        parse(&line)
    }
}

pub(crate) fn request_udp(socket: &UdpSocket) -> Result<Answer> {
    socket.send(LABEL_REQUEST)?;
    let mut buffer = [0; 256];
    let read = uninterrupted(|| socket.recv(&mut buffer)).context("receiving a datagram")?;
    parse(&String::from_utf8_lossy(&buffer[..read]))
}

fn parse(line: &str) -> Result<Answer> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [label, address, port] = words[..] else { bail!("no label, address and port in {line:?}") };
    Ok(Answer { label: label.to_owned(), client: SocketAddr::new(address.parse()?, port.parse()?) })
}

/// The kind of the first I/O error among the causes.
pub(crate) fn error_kind(error: &anyhow::Error) -> Option<ErrorKind> {
    error.chain().find_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind)
}
