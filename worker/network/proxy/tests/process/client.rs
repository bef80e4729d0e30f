//! Clients of the proxy that write and return HTTP/1 as text, and bodies for hyper's clients.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use test_machine::with_timeout;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) type Body = BoxBody<Bytes, hyper::Error>;

pub(crate) fn text_body(text: &str) -> Body {
    Full::from(text.to_owned()).map_err(|never| match never {}).boxed()
}

/// Port 80 is free, because each test has its own network namespace.
pub(crate) async fn connect() -> TcpStream {
    TcpStream::connect("127.0.0.1:80").await.unwrap()
}

pub(crate) async fn send(text: &str) -> TcpStream {
    let mut stream = connect().await;
    write(&mut stream, text).await;
    stream
}

/// Writes text, with each `\n` as CRLF.
pub(crate) async fn write(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.replace('\n', "\r\n").as_bytes()).await.unwrap();
}

pub(crate) async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    read(stream, Some(end)).await
}

pub(crate) async fn read_all(stream: &mut (impl AsyncRead + Unpin)) -> String {
    read(stream, None).await
}

/// Reads until the text ends with `end`, or else until the connection is closed or reset.
async fn read(stream: &mut (impl AsyncRead + Unpin), end: Option<&str>) -> String {
    let mut bytes = Vec::new();
    while !end.is_some_and(|end| bytes.ends_with(end.as_bytes())) {
        let Ok(1..) = with_timeout(stream.read_buf(&mut bytes)).await else { break };
    }
    String::from_utf8_lossy(&bytes).into()
}

/// Sends text, and returns everything that arrives until the connection closes.
pub(crate) async fn exchange(text: &str) -> String {
    read_all(&mut send(text).await).await
}

/// The whole response for `HOST/PATH`, by default of `a.test`. Each further header ends with `\n`.
pub(crate) async fn get(target: &str, headers: &str) -> String {
    let (host, path) = target.split_once('/').unwrap();
    let host = if host.is_empty() { "a.test" } else { host };
    exchange(&format!("GET /{path} HTTP/1.1\nhost: {host}\nconnection: close\n{headers}\n")).await
}

pub(crate) async fn open_websocket() -> TcpStream {
    let mut stream =
        send("GET /socket HTTP/1.1\nhost: a.test\nconnection: upgrade\nupgrade: websocket\n\n")
            .await;
    assert_has(&read_until(&mut stream, "\r\n\r\n").await, "HTTP/1.1 101");
    stream
}

pub(crate) async fn assert_echoes(stream: &mut TcpStream) {
    write(stream, "ping").await;
    assert_has(&read_until(stream, "ping").await, "ping");
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text:?}");
}

pub(crate) fn header<'a>(response: &'a str, lower_case_name: &str) -> Option<&'a str> {
    response.lines().find_map(|line| line.strip_prefix(lower_case_name)?.strip_prefix(": "))
}
