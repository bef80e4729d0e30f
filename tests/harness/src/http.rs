//! A minimal HTTP client, with one connection for each request.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// Parses a response. Unless it is chunked, all bytes after the head are its body.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let not_a_response = || format!("not a response: {:?}", String::from_utf8_lossy(bytes));
        let (head, mut rest) = split_once(bytes, b"\r\n\r\n").with_context(not_a_response)?;
        let head = String::from_utf8(head.to_vec())?;
        let status = head.split(' ').nth(1).with_context(not_a_response)?.parse()?;
        let mut body = vec![];
        if head.to_lowercase().contains("transfer-encoding: chunked") {
            // A chunk is a line with its size, its data, and a line end. The last one is empty.
            while let Some((size_line, data)) = split_once(rest, b"\r\n") {
                let size = usize::from_str_radix(str::from_utf8(size_line)?, 16)?;
                body.extend(data.get(..size).with_context(not_a_response)?);
                rest = data.get(size + "\r\n".len()..).with_context(not_a_response)?;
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

fn split_once<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let index = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..index], &bytes[index + separator.len()..]))
}

/// The bytes of a request, with a `call` such as `GET /` and headers such as `Cookie: a=1`. The
/// caller adds `Content-Length` for a body. The server closes the connection after its response.
pub fn encode(call: &str, host: &str, headers: &[&str], body: &[u8]) -> Vec<u8> {
    let mut head = format!("{call} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
    head.extend(headers.iter().flat_map(|header| [*header, "\r\n"]));
    head.push_str("\r\n");
    [head.as_bytes(), body].concat()
}

/// Sends a request, and reads the response until the server closes the connection.
pub fn send(mut stream: impl Read + Write, request: &[u8]) -> Result<Response> {
    let mut response = vec![];
    stream.write_all(request)?;
    stream.read_to_end(&mut response)?;
    Response::parse(&response)
}

/// Fetches a page from the calling thread's network namespace and returns its body. `timeout`
/// applies to the connection and to each read. Fails unless the status is 200.
pub fn get(address: SocketAddr, path: &str, timeout: Duration) -> Result<String> {
    let stream = TcpStream::connect_timeout(&address, timeout)
        .with_context(|| format!("connecting to {address}"))?;
    stream.set_read_timeout(Some(timeout))?;
    let request = encode(&format!("GET {path}"), &address.to_string(), &[], &[]);
    let response = send(stream, &request).with_context(|| format!("reading from {address}"))?;
    let status_line = response.head.lines().next().unwrap_or_default();
    ensure!(response.status == 200, "unexpected response of {address}: {status_line}");
    Ok(String::from_utf8(response.body)?)
}
