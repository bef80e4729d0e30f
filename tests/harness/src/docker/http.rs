//! Requests to Docker's API without a client, for what no real client sends or shows.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use crate::{Node, TIMEOUT};
use anyhow::{Context, Result};
use serde_json::Value;

/// A complete response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// Parses the first response in `bytes`.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let text = || format!("not a response: {:?}", String::from_utf8_lossy(bytes));
        let (head, mut rest) = split(bytes, b"\r\n\r\n").with_context(text)?;
        let head = String::from_utf8(head.to_vec())?;
        let status = head.split(' ').nth(1).with_context(text)?.parse()?;
        let mut body = vec![];
        if head.to_lowercase().contains("transfer-encoding: chunked") {
            while let Some((size, chunk)) = split(rest, b"\r\n") {
                let size = usize::from_str_radix(str::from_utf8(size)?, 16)?;
                body.extend(chunk.get(..size).with_context(text)?);
                rest = chunk.get(size + 2..).with_context(text)?;
            }
        } else {
            body.extend(rest);
        }
        Ok(Self { status, head, body })
    }

    /// The values of all headers with this name.
    pub fn headers(&self, name: &str) -> impl Iterator<Item = &str> {
        let fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.filter_map(move |(key, value)| key.eq_ignore_ascii_case(name).then_some(value))
    }

    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body).with_context(|| self.text())
    }
}

fn split<'a>(bytes: &'a [u8], at: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let index = bytes.windows(at.len()).position(|window| window == at)?;
    Some((&bytes[..index], &bytes[index + at.len()..]))
}

pub fn connect(node: &Node) -> Result<UnixStream> {
    let stream = UnixStream::connect(super::socket(node))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends any bytes, and returns all that the daemon sends until it closes the connection.
pub fn exchange(node: &Node, request: &[u8]) -> Result<Vec<u8>> {
    let mut stream = connect(node)?;
    let mut response = vec![];
    // The daemon may answer and close before it has read everything.
    let results = [stream.write_all(request), stream.read_to_end(&mut response).map(drop)];
    let closed = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
    for result in results {
        result.or_else(|error| closed.contains(&error.kind()).then_some(()).ok_or(error))?;
    }
    Ok(response)
}

/// Sends a request such as `POST /services/create` with a body of JSON, which may be empty.
pub fn request(node: &Node, call: &str, body: impl AsRef<[u8]>) -> Result<Response> {
    let body = body.as_ref();
    let head = format!(
        "{call} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let response = exchange(node, &[head.as_bytes(), body].concat())?;
    if response.is_empty() {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof)).context(call.to_owned());
    }
    Response::parse(&response).with_context(|| call.to_owned())
}

/// Encodes the characters that a URL cannot contain. Separators such as `/`, `&` and `=` remain.
#[must_use]
pub fn escape(text: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_graphic() && !br#""<>[\]^`{|}"#.contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(escape).collect()
}
