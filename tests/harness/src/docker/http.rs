//! Raw requests to Docker's API, for input that no real client sends and output that none shows.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result};

use crate::http::Response;
use crate::{Node, TIMEOUT};

/// The printable characters that a URL cannot contain.
const UNSAFE_IN_URLS: &[u8] = br#""<>[\]^`{|}"#;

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
    ignore_closed(stream.write_all(request))?;
    ignore_closed(stream.read_to_end(&mut response).map(drop))?;
    Ok(response)
}

fn ignore_closed(result: io::Result<()>) -> io::Result<()> {
    let closed = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
    result.or_else(|error| if closed.contains(&error.kind()) { Ok(()) } else { Err(error) })
}

/// The bytes of a request. `call` is like `GET /info`, and `body` is JSON or empty.
pub fn encode(call: &str, body: &[u8]) -> Vec<u8> {
    let length = format!("Content-Length: {}", body.len());
    crate::http::encode(call, "docker", &["Content-Type: application/json", &length], body)
}

/// Sends a request. `call` is like `POST /services/create`, and `body` is JSON or empty.
pub fn request(node: &Node, call: &str, body: impl AsRef<[u8]>) -> Result<Response> {
    let response = exchange(node, &encode(call, body.as_ref()))?;
    if response.is_empty() {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof)).context(call.to_owned());
    }
    Response::parse(&response).with_context(|| call.to_owned())
}

/// Percent-encodes the characters that a URL cannot contain. Separators such as `/` and `&` remain.
#[must_use]
pub fn escape(text: &str) -> String {
    let escape_byte = |byte: u8| {
        if byte.is_ascii_graphic() && !UNSAFE_IN_URLS.contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(escape_byte).collect()
}
