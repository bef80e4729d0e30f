//! Network namespaces on one bridge, with small servers and clients. A server answers `?` with its
//! label and the client's address and port. Over TCP, `!` gets [`BULK_BYTES`] and then a close.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Deref;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use test_machine::{Network, has_program, uninterrupted};

/// A request for a large response, and the size of that response.
pub(crate) const BULK_REQUEST: &[u8] = b"!";
pub(crate) const BULK_BYTES: usize = 300_000;

/// Determines the order of backends, which no test depends on.
pub(crate) const SEED: u64 = 1;

/// Time limit for expected events.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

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
    /// Creates a namespace whose IPv6 addresses are usable at once.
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
        let mut text = String::new();
        // The JSON listing only has to succeed. The text of the second run is returned.
        for arguments in [&["-j"][..], &[]] {
            let mut list = Command::new("nft");
            list.args(arguments).args(["list", "ruleset"]);
            let output = self.inside(|| Ok(list.output()?))?;
            let errors = String::from_utf8_lossy(&output.stderr);
            if !output.status.success() || !errors.is_empty() {
                bail!("nft list ruleset: {}: {}", output.status, errors.trim());
            }
            text = String::from_utf8_lossy(&output.stdout).into_owned();
        }
        Ok(text)
    }

    /// Starts a server that responds to connections and datagrams with its label and the client's
    /// address, on both address families.
    pub(crate) fn serve(&self, label: &'static str, port: u16) -> Result<Server> {
        let address: SocketAddr = format!("[::]:{port}").parse()?;
        let (tcp, udp) = self.inside(|| {
            let udp = UdpSocket::bind(address).context("binding udp")?;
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
    pub(crate) fn connect(&self, to: &str) -> Result<Conversation> {
        let to: SocketAddr = to.parse().with_context(|| to.to_owned())?;
        let stream = self.inside(move || {
            TcpStream::connect_timeout(&to, Duration::from_secs(3))
                .with_context(|| format!("connecting to {to}"))
        })?;
        stream.set_read_timeout(Some(Duration::from_secs(3)))?;
        Ok(Conversation(stream))
    }

    /// Starts a connection from the namespace without waiting for the handshake.
    pub(crate) fn start_connecting(&self, to: &str) -> Result<Conversation> {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
        let to: SocketAddr = to.parse().with_context(|| to.to_owned())?;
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
        Ok(Conversation(stream))
    }

    /// Opens a connection and returns the label and the client's address as seen by the server.
    pub(crate) fn request(&self, to: &str) -> Result<(String, IpAddr)> {
        self.connect(to)?.request()
    }

    /// Opens a connected UDP socket in the namespace.
    pub(crate) fn udp(&self, to: &str) -> Result<UdpSocket> {
        let to: SocketAddr = to.parse().with_context(|| to.to_owned())?;
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = self.inside(move || {
            let socket = UdpSocket::bind(any)?;
            socket.connect(to)?;
            Ok(socket)
        })?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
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
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn response(label: &str, peer: SocketAddr) -> String {
    format!("{label} {} {}\n", peer.ip().to_canonical(), peer.port())
}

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
            Ok(read) if buffer[..read].starts_with(b"?") => {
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

/// An open connection to a server.
pub(crate) struct Conversation(pub(crate) TcpStream);

impl Conversation {
    pub(crate) fn request(&mut self) -> Result<(String, IpAddr)> {
        parse(&self.exchange()?)
    }

    /// The client's address and port as seen by the server.
    pub(crate) fn seen_from(&mut self) -> Result<SocketAddr> {
        let line = String::from_utf8(self.exchange()?)?;
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, address, port] = words[..] else {
            bail!("no address and port in {line:?}");
        };
        Ok(SocketAddr::new(address.parse()?, port.parse()?))
    }

    fn exchange(&mut self) -> Result<Vec<u8>> {
        self.0.write_all(b"?")?;
        let mut line = Vec::new();
        let mut byte = [0];
        while uninterrupted(|| self.0.read(&mut byte)).context("reading the answer")? == 1
            && byte[0] != b'\n'
        {
            line.push(byte[0]);
        }
        Ok(line)
    }
}

/// Sends a datagram and returns the label and address in the response.
pub(crate) fn request_udp(socket: &UdpSocket) -> Result<(String, IpAddr)> {
    socket.send(b"?")?;
    let mut buffer = [0; 256];
    let read = uninterrupted(|| socket.recv(&mut buffer)).context("receiving a datagram")?;
    parse(&buffer[..read])
}

fn parse(line: &[u8]) -> Result<(String, IpAddr)> {
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    let label = words.next().context("an empty answer")?.to_owned();
    let address = words.next().context("no address")?.parse()?;
    Ok((label, address))
}

pub(crate) fn error_kind(error: &anyhow::Error) -> Option<ErrorKind> {
    error.chain().find_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind)
}
