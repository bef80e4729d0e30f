//! Sends the request of a test case to a proxy over HTTP/1 or HTTP/2, and reads the final response.
//! `case.get(PART, DEFAULT)` gives a part of the request; `upload` is its body: `FRAMING LENGTH`.

use std::io::{self, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::message::{self, Message, Unframed};
use super::shape::Case;

pub(super) fn has_no_body(method: &str, status: &str) -> bool {
    method == "HEAD" || ["204", "304"].contains(&status)
}

/// Returns the final response, and adds the statuses of 1xx responses to `interim`.
pub(super) fn http1(
    port: u16,
    case: &Case<'_>,
    timeout: Duration,
    interim: &mut Vec<String>,
) -> io::Result<Message> {
    let method = case.get("method", "GET");
    let (framing, body) = message::framed(&case.get("upload", "none"));
    let target = case.get("target", "/");
    let version = case.get("version", "1.1");
    let mut head = format!(
        "{method} {target} HTTP/{version}\r\nHost: {}\r\n{framing}",
        case.get("host", "a.test")
    );
    head.extend(case.headers("header").into_iter().map(|line| line + "\r\n"));
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    // A proxy can refuse a request before its end. Then the write fails, but a response follows.
    drop((&stream).write_all(&[head.as_bytes(), b"\r\n", &body].concat()));
    let mut input = BufReader::new(stream);
    loop {
        let mut response = Message::read_head(&mut input)?;
        if response.status().starts_with('1') {
            interim.push(response.status().to_owned());
            continue;
        }
        if has_no_body(&method, response.status()) {
            response.body = Some(vec![]);
        } else {
            // After an error, `response.body` stays `None`, which marks it as incomplete.
            drop(response.read_body(&mut input, Unframed::UntilClose));
        }
        return Ok(response);
    }
}

/// Fails also for the requests that HTTP/2 or its library cannot express.
pub(super) async fn http2(port: u16, case: &Case<'_>, timeout: Duration) -> Result<Message> {
    let url = format!("http://{}{}", case.get("host", "a.test"), case.get("target", "/"));
    let mut request = http::Request::builder().method(&*case.get("method", "GET")).uri(url);
    for (name, value) in case.headers("header").iter().map(|line| message::split_header(line)) {
        request = request.header(name, value);
    }
    let upload = case.get("upload", "none 0");
    let (framing, length) = upload.split_once(' ').unwrap_or_default();
    let body = Full::new(Bytes::from(message::content(length.parse()?)));
    let body = match framing {
        "none" | "length" => body.boxed(),
        // A mapped body has no known length, so hyper sends no `Content-Length`.
        _ => body.map_frame(|frame| frame).boxed(),
    };
    let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    // The set drives the connection, and aborts it when this function returns.
    let _connection = tokio::task::JoinSet::from_iter([connection]);
    let response = tokio::time::timeout(timeout, sender.send_request(request.body(body)?));
    let (head, body) = response.await??.into_parts();
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let body = tokio::time::timeout(timeout, body.collect()).await?;
    Ok(Message {
        first_line: format!("HTTP/2 {}", head.status.as_str()),
        headers: head.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect(),
        body: body.ok().map(|body| body.to_bytes().to_vec()),
    })
}
