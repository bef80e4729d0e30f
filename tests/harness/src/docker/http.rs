//! Raw requests to Docker's API, for input that no real client sends and output that none shows.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result};

use crate::http::Response;
use crate::{Node, TIMEOUT};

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
        match result {
            Err(error) if !closed.contains(&error.kind()) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(response)
}

/// The bytes of a request such as `GET /info` with a body of JSON, which may be empty.
pub fn encode(call: &str, body: &[u8]) -> Vec<u8> {
    let length = format!("Content-Length: {}", body.len());
    let host = "docker";
    crate::http::encode(call, host, &["Content-Type: application/json", &length], body)
}

/// Sends a request such as `POST /services/create` with a body of JSON, which may be empty.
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
    let escape = |byte: u8| {
        if byte.is_ascii_graphic() && !br#""<>[\]^`{|}"#.contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(escape).collect()
}
