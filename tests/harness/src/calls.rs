//! Requests to the example service over TCP, UDP and SCTP, from the calling thread's network
//! namespace.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::net::{AddressFamily, SocketType, ipproto};

use crate::uninterrupted;

/// Timeout of a request.
const CALL_MAX: Duration = Duration::from_secs(5);

/// The response to `/whoami`.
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

/// Sends a request on a new connection.
pub fn whoami(at: SocketAddr) -> Result<Caller> {
    Caller::parse(&Conversation::with(at)?.last("GET /whoami")?)
}

/// Like [`whoami`], from a given client address.
pub fn whoami_from(client: IpAddr, at: SocketAddr) -> Result<Caller> {
    let family = if at.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddr::new(client, 0))?;
    rustix::net::connect(&socket, &at).with_context(|| format!("connecting to {at}"))?;
    Caller::parse(&Conversation::over(socket.into())?.last("GET /whoami")?)
}

/// Sends a datagram from a new port.
pub fn whoami_by_udp(at: SocketAddr) -> Result<Caller> {
    let any: IpAddr = if at.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0))?;
    socket.set_read_timeout(Some(CALL_MAX))?;
    socket.connect(at)?;
    socket.send(b"who?")?;
    let mut response = [0; 512];
    let length = uninterrupted(|| socket.recv(&mut response))
        .with_context(|| format!("an answer by UDP of {at}"))?;
    Caller::parse(&String::from_utf8_lossy(&response[..length]))
}

/// Whether the kernel supports SCTP.
#[must_use]
pub fn has_sctp() -> bool {
    rustix::net::socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::SCTP)).is_ok()
}

/// Sends an SCTP message.
pub fn whoami_by_sctp(at: SocketAddr) -> Result<Caller> {
    let family = if at.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::STREAM, Some(ipproto::SCTP))?;
    rustix::net::connect(&socket, &at).with_context(|| format!("connecting to {at} by SCTP"))?;
    let mut stream = TcpStream::from(socket);
    stream.write_all(b"who?")?;
    let mut response = [0; 512];
    let length = uninterrupted(|| stream.read(&mut response))?;
    Caller::parse(&String::from_utf8_lossy(&response[..length]))
}

/// Whether a connection is refused, as opposed to accepted or timed out.
pub fn is_refused(at: SocketAddr) -> Result<bool> {
    match TcpStream::connect_timeout(&at, CALL_MAX) {
        Ok(_) => Ok(false),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
        Err(error) => Err(error).with_context(|| format!("connecting to {at}")),
    }
}

/// A connection for several requests.
#[derive(Debug)]
pub struct Conversation {
    reader: BufReader<TcpStream>,
    stays: bool,
}

impl Conversation {
    pub fn with(at: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&at, CALL_MAX);
        Self::over(stream.with_context(|| format!("connecting to {at}"))?)
    }

    fn over(stream: TcpStream) -> Result<Self> {
        stream.set_read_timeout(Some(CALL_MAX))?;
        stream.set_write_timeout(Some(CALL_MAX))?;
        stream.set_nodelay(true)?;
        Ok(Self { reader: BufReader::new(stream), stays: true })
    }

    /// Whether the service keeps the connection open.
    pub fn stays(&self) -> bool {
        self.stays
    }

    /// Sends a request and waits for the response.
    pub fn request(&mut self, request: &str) -> Result<String> {
        self.send(request, "keep-alive", &[])?;
        self.response()
    }

    /// Sends the last request on this connection.
    pub fn last(mut self, request: &str) -> Result<String> {
        self.send(request, "close", &[])?;
        self.response()
    }

    /// Uploads a body as the last request and returns the response.
    pub fn put(mut self, body: &[u8]) -> Result<String> {
        self.send("PUT /", "close", body)?;
        self.response()
    }

    /// Sends a request without waiting for the response.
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

    /// Waits for the response to the last request.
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
                Some(("connection", value)) => self.stays = value == "keep-alive",
                Some(_) => {}
                None => break,
            }
        }
        let mut body = vec![0; length];
        self.reader.read_exact(&mut body).context("its body")?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}
