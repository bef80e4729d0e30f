//! Sends the request of a test case to a proxy over HTTP/1 or HTTP/2, and reads the final response.
//! Its part `upload` describes the body as `FRAMING LENGTH`, such as `chunked 100`.

use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};

use super::message::{self, Message, Unframed};
use super::shape::Case;

/// The value of a shape that omits a header or the server name.
pub(super) const NONE: &str = "(none)";

/// Connects to a proxy from one of the addresses in 127.0.0.0/8.
pub(super) async fn connect(source: Ipv4Addr, port: u16) -> io::Result<tokio::net::TcpStream> {
    let socket = tokio::net::TcpSocket::new_v4()?;
    // A bound socket cannot share its port, and closed connections would use up all of them.
    if source != Ipv4Addr::LOCALHOST {
        socket.bind((source, 0).into())?;
    }
    let stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

pub(super) fn blocking(stream: tokio::net::TcpStream, timeout: Duration) -> io::Result<TcpStream> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

pub(super) fn response_has_no_body(method: &str, status: &str) -> bool {
    method == "HEAD" || ["204", "304"].contains(&status)
}

/// Returns the final response. The statuses of 1xx responses are added to `interim`.
pub(super) fn send_http1(
    mut stream: impl Read + Write,
    case: &Case<'_>,
    interim: &mut Vec<String>,
) -> io::Result<Message> {
    let method = case.value_or("method", "GET");
    let (framing_header, body) = message::framed(&case.value_or("upload", "none 0"));
    let target = case.value_or("target", "/");
    let version = case.value_or("version", "1.1");
    let host_header = match case.value_or("host", "a.test").as_str() {
        NONE => String::new(),
        host => format!("Host: {host}\r\n"),
    };
    let mut head = format!("{method} {target} HTTP/{version}\r\n{host_header}{framing_header}");
    head.extend(case.headers("header").into_iter().map(|line| line + "\r\n"));
    // A proxy can refuse a request before its end. Then the write fails, but a response follows.
    drop(stream.write_all(&[head.as_bytes(), b"\r\n", &body].concat()));
    let mut input = BufReader::new(stream);
    loop {
        let mut response = Message::read_head(&mut input)?;
        if response.status().starts_with('1') {
            interim.push(response.status().to_owned());
            continue;
        }
        if response_has_no_body(&method, response.status()) {
            response.body = Some(vec![]);
        } else {
            // After an error, `response.body` stays `None`, which marks it as incomplete.
            drop(response.read_body(&mut input, Unframed::UntilClose));
        }
        return Ok(response);
    }
}

/// Sends the request and returns the response. Fails if HTTP/2 or hyper cannot express the request.
pub(super) async fn send_http2(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    case: &Case<'_>,
    timeout: Duration,
) -> Result<Message> {
    let scheme = case.value_or("scheme", "http");
    let url =
        format!("{scheme}://{}{}", case.value_or("host", "a.test"), case.value_or("target", "/"));
    let mut request = http::Request::builder().method(&*case.value_or("method", "GET")).uri(url);
    for (name, value) in case.headers("header").iter().map(|line| message::split_header(line)) {
        request = request.header(name, value.into_bytes());
    }
    let upload = case.value_or("upload", "none 0");
    let (framing, length) = upload.split_once(' ').unwrap_or_default();
    let bytes = Full::new(Bytes::from(message::body_pattern(length.parse()?)));
    let request_body = match framing {
        "none" | "length" => bytes.boxed(),
        // All other framings send no `Content-Length`. Mapping hides the length from hyper.
        _ => bytes.map_frame(|frame| frame).boxed(),
    };
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    // The set drives the connection, and aborts it when this function returns.
    let _connection = tokio::task::JoinSet::from_iter([connection]);
    let sending = sender.send_request(request.body(request_body)?);
    let (head, response_body) = tokio::time::timeout(timeout, sending).await??.into_parts();
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let collected = tokio::time::timeout(timeout, response_body.collect()).await?;
    Ok(Message {
        first_line: format!("HTTP/2 {}", head.status.as_str()),
        headers: head.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect(),
        // After an error, `None` marks the body as incomplete.
        body: collected.ok().map(|body| body.to_bytes().to_vec()),
    })
}
