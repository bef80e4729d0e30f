//! Requests to the example service (the program `web`) over TCP, UDP and SCTP, from the calling
//! thread's network namespace.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::net::{AddressFamily, SocketType, ipproto};

use crate::uninterrupted;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Over UDP and SCTP, the service answers any message as it answers `/whoami`.
const ANY_MESSAGE: &[u8] = b"who?";
const RESPONSE_BYTES_MAX: usize = 512;

/// The response to `/whoami`, such as `host=a1 version=2 client=10.0.0.254`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Hostname of the task that responded.
    pub host: String,
    /// Version of that task.
    pub version: String,
    /// Address of the client as the task sees it.
    pub client: IpAddr,
}

impl Caller {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let field = |name: &str| {
            let mut words = text.split_ascii_whitespace();
            let value = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            value.with_context(|| format!("{name} in {text:?}"))
        };
        Ok(Self {
            host: field("host")?.to_owned(),
            version: field("version")?.to_owned(),
            client: field("client")?.parse()?,
        })
    }
}

/// Requests `/whoami` on a new TCP connection.
pub fn whoami(server: SocketAddr) -> Result<Caller> {
    Caller::parse(&Conversation::with(server)?.last("GET /whoami")?)
}

/// Like [`whoami`], from a given client address.
pub fn whoami_from(client: IpAddr, server: SocketAddr) -> Result<Caller> {
    let socket = rustix::net::socket(family_of(server), SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddr::new(client, 0))?;
    rustix::net::connect(&socket, &server).with_context(|| format!("connecting to {server}"))?;
    Caller::parse(&Conversation::over(socket.into())?.last("GET /whoami")?)
}

fn family_of(server: SocketAddr) -> AddressFamily {
    if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
}

/// Like [`whoami`], with a UDP datagram from a new port.
pub fn whoami_by_udp(server: SocketAddr) -> Result<Caller> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0))?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    socket.connect(server)?;
    socket.send(ANY_MESSAGE)?;
    let mut response = [0; RESPONSE_BYTES_MAX];
    let length = uninterrupted(|| socket.recv(&mut response))
        .with_context(|| format!("an answer by UDP of {server}"))?;
    Caller::parse(&String::from_utf8_lossy(&response[..length]))
}

#[must_use]
pub fn has_sctp() -> bool {
    rustix::net::socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::SCTP)).is_ok()
}

pub fn whoami_by_sctp(server: SocketAddr) -> Result<Caller> {
    let socket = rustix::net::socket(family_of(server), SocketType::STREAM, Some(ipproto::SCTP))?;
    rustix::net::connect(&socket, &server)
        .with_context(|| format!("connecting to {server} by SCTP"))?;
    // `TcpStream` only reads and writes the descriptor, which also works for SCTP.
    let mut stream = TcpStream::from(socket);
    stream.write_all(ANY_MESSAGE)?;
    let mut response = [0; RESPONSE_BYTES_MAX];
    let length = uninterrupted(|| stream.read(&mut response))?;
    Caller::parse(&String::from_utf8_lossy(&response[..length]))
}

/// Whether a connection is refused, as opposed to accepted or timed out.
pub fn is_refused(server: SocketAddr) -> Result<bool> {
    match TcpStream::connect_timeout(&server, REQUEST_TIMEOUT) {
        Ok(_) => Ok(false),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
        Err(error) => Err(error).with_context(|| format!("connecting to {server}")),
    }
}

/// An HTTP connection for several requests.
#[derive(Debug)]
pub struct Conversation {
    reader: BufReader<TcpStream>,
    is_kept_alive: bool,
}

impl Conversation {
    /// Connects to a server.
    pub fn with(server: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&server, REQUEST_TIMEOUT);
        Self::over(stream.with_context(|| format!("connecting to {server}"))?)
    }

    fn over(stream: TcpStream) -> Result<Self> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self { reader: BufReader::new(stream), is_kept_alive: true })
    }

    /// Whether the service keeps the connection open, according to its last `Connection` header.
    pub fn is_kept_alive(&self) -> bool {
        self.is_kept_alive
    }

    /// Sends a request such as `GET /`, and returns the body of the response.
    pub fn request(&mut self, request: &str) -> Result<String> {
        self.send(request, "keep-alive", &[])?;
        self.response()
    }

    /// Like [`Self::request`], but the service closes the connection afterwards.
    pub fn last(mut self, request: &str) -> Result<String> {
        self.send(request, "close", &[])?;
        self.response()
    }

    /// Uploads a body as the last request and returns the response.
    pub fn put(mut self, body: &[u8]) -> Result<String> {
        self.send("PUT /", "close", body)?;
        self.response()
    }

    /// Sends a request such as `GET /` without waiting for the response. `connection` is the value
    /// of the `Connection` header: `keep-alive` or `close`.
    pub fn send(&mut self, request: &str, connection: &str, body: &[u8]) -> Result<()> {
        let head = format!(
            "{request} HTTP/1.1\r\nHost: service\r\nConnection: {connection}\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = self.reader.get_ref();
        stream.write_all(head.as_bytes())?;
        stream.write_all(body)?;
        Ok(())
    }

    /// Waits for the next response, and returns its body. Any status but 200 is an error.
    pub fn response(&mut self) -> Result<String> {
        let mut line = String::new();
        self.reader.read_line(&mut line).context("an answer")?;
        if !line.starts_with("HTTP/1.1 200 ") {
            bail!("the answer is {:?}", line.trim_end());
        }
        let mut length = 0;
        loop {
            line.clear();
            self.reader.read_line(&mut line).context("its head")?;
            let text = line.trim_end().to_ascii_lowercase();
            match text.split_once(": ") {
                Some(("content-length", value)) => length = value.parse()?,
                Some(("connection", value)) => self.is_kept_alive = value == "keep-alive",
                Some(_) => {}
                None => break,
            }
        }
        let mut body = vec![0; length];
        self.reader.read_exact(&mut body).context("its body")?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}
