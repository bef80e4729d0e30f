//! A minimal HTTP client.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// Fetches a page from the calling thread's network namespace and returns its body.
pub(crate) fn get(address: SocketAddr, path: &str, limit: Duration) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, limit)
        .with_context(|| format!("connecting to {address}"))?;
    stream.set_read_timeout(Some(limit))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).with_context(|| format!("reading from {address}"))?;
    let (head, body) =
        answer.split_once("\r\n\r\n").context("the response has no complete header")?;
    if head.split(' ').nth(1) != Some("200") {
        bail!("unexpected response of {address}: {}", head.lines().next().unwrap_or(""));
    }
    Ok(body.to_owned())
}
