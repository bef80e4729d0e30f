//! A minimal HTTP/1.1 server with persistent connections.
//!
//! `GET /` returns a greeting, `/whoami` the client address, `/bytes/N` N bytes, and `/slow/MS` a
//! response after MS milliseconds; `/busy/MS` uses a CPU for that time. `/health` returns the
//! health of the service, and `/exit/N` responds and exits with code N. `PUT` returns the number of
//! received bytes. All other requests return 404. A WebSocket at any path echoes its messages.
//! `/events` is an event stream that stays open after one event. A [`Fault`] of the service replaces
//! all other responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::{Fault, Service, log};

/// Time after which idle clients are disconnected.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which idle clients are disconnected during shutdown.
const SHUTDOWN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const HEAD_BYTES_MAX: u64 = 8 * 1024;
const BODY_BYTES_MAX: u64 = 1 << 30;
/// Maximum delay of any response, which is also the duration of [`Fault::Hang`].
const DELAY_MAX: Duration = Duration::from_mins(1);

#[derive(Default)]
struct Request {
    line: String,
    body_bytes: u64,
    /// True if the client keeps the connection open.
    keep_alive: bool,
    websocket_key: Option<String>,
}

struct Response {
    status: &'static str,
    body: String,
    /// Number of filler bytes that are appended to the body.
    padding_bytes: u64,
    /// The code with which the program exits after this response.
    exit_code: Option<i32>,
}

/// Serves a connection. Returns the exit code if the client requested an exit.
pub(crate) fn serve(client: TcpStream, service: &Service) -> std::io::Result<Option<i32>> {
    let peer = client.peer_addr()?;
    client.set_nodelay(true)?;
    client.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let mut reader = BufReader::new(client.try_clone()?);
    loop {
        if !wait_for_request(&mut reader, service)? {
            return Ok(None);
        }
        let Some(request) = read_request(&mut reader)? else { return Ok(None) };
        log(&format!("{} {}", peer.ip().to_canonical(), request.line));
        if let Some(key) = &request.websocket_key {
            return crate::websocket::echo(reader, key).map(|()| None);
        }
        if request.line.starts_with("GET /events ") {
            return send_event(&client).map(|()| None);
        }
        let received_bytes =
            std::io::copy(&mut Read::take(&mut reader, request.body_bytes), &mut std::io::sink())?;
        let response = response_to(&request, received_bytes, peer, service);
        let keep_alive =
            request.keep_alive && !service.is_stopping() && response.exit_code.is_none();
        send(&client, &response, keep_alive)?;
        if !keep_alive {
            return Ok(response.exit_code);
        }
    }
}

/// Sends one event, and waits until the client closes the connection.
fn send_event(mut client: &TcpStream) -> std::io::Result<()> {
    client.write_all(
        b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n\
          data: hello\n\n",
    )?;
    client.set_read_timeout(None)?;
    std::io::copy(&mut client, &mut std::io::sink()).map(drop)
}

/// Returns false if the client closes or stays idle. The timeout is shorter during shutdown.
fn wait_for_request(reader: &mut BufReader<TcpStream>, service: &Service) -> std::io::Result<bool> {
    use std::io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    let mut waited = Duration::ZERO;
    let mut waited_in_shutdown = Duration::ZERO;
    reader.get_ref().set_read_timeout(Some(POLL_INTERVAL))?;
    while waited < CLIENT_TIMEOUT && waited_in_shutdown < SHUTDOWN_IDLE_TIMEOUT {
        match reader.fill_buf() {
            Ok(bytes) => {
                let has_more = !bytes.is_empty();
                reader.get_ref().set_read_timeout(Some(CLIENT_TIMEOUT))?;
                return Ok(has_more);
            }
            Err(error) if matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => {}
            Err(error) => return Err(error),
        }
        waited += POLL_INTERVAL;
        if service.is_stopping() {
            waited_in_shutdown += POLL_INTERVAL;
        }
    }
    Ok(false)
}

fn read_request(reader: &mut BufReader<TcpStream>) -> std::io::Result<Option<Request>> {
    let mut head = Read::take(reader, HEAD_BYTES_MAX);
    let mut request = Request::default();
    if head.read_line(&mut request.line)? == 0 {
        return Ok(None);
    }
    request.line.truncate(request.line.trim_end().len());
    request.keep_alive = request.line.ends_with("HTTP/1.1");
    let mut line = String::new();
    // An empty line ends the headers.
    while head.read_line(&mut line)? > "\r\n".len() {
        let (name, value) = line.split_once(':').unwrap_or((&line, ""));
        let value = value.trim();
        if name.eq_ignore_ascii_case("content-length") {
            let length: u64 = value.parse().map_err(std::io::Error::other)?;
            request.body_bytes = length.min(BODY_BYTES_MAX);
        } else if name.eq_ignore_ascii_case("sec-websocket-key") {
            request.websocket_key = Some(value.to_owned());
        } else if name.eq_ignore_ascii_case("connection") {
            request.keep_alive &= !value.eq_ignore_ascii_case("close");
        }
        line.clear();
    }
    Ok(Some(request))
}

fn response_to(
    request: &Request,
    body_bytes: u64,
    peer: SocketAddr,
    service: &Service,
) -> Response {
    let mut words = request.line.split(' ');
    let method = words.next().unwrap_or("");
    let path = words.next().unwrap_or("");
    let delay_after = |prefix| number_after(path, prefix).map(Duration::from_millis);
    let mut response =
        Response { status: "200 OK", body: String::new(), padding_bytes: 0, exit_code: None };
    let greeting = || {
        let Service { name, version, .. } = service;
        format!("hello from {name}, version {version}\n")
    };
    if service.fault == Some(Fault::Error) {
        response.status = "500 Internal Server Error";
    } else if service.fault == Some(Fault::Hang) {
        std::thread::sleep(DELAY_MAX);
    } else if method == "PUT" {
        response.body = format!("received {body_bytes} bytes\n");
    } else if path == "/" {
        response.body = greeting();
    } else if path == "/whoami" {
        response.body = service.whoami(peer);
    } else if let Some(bytes) = number_after::<u64>(path, "/bytes/") {
        response.padding_bytes = bytes.min(BODY_BYTES_MAX);
    } else if let Some(delay) = delay_after("/slow/") {
        std::thread::sleep(delay.min(DELAY_MAX));
        response.body = greeting();
    } else if let Some(delay) = delay_after("/busy/") {
        let start = std::time::Instant::now();
        while start.elapsed() < delay.min(DELAY_MAX) {
            std::hint::spin_loop();
        }
    } else if path == "/health" {
        if !service.is_ready() {
            response.status = "503 Service Unavailable";
        }
    } else if let Some(code) = number_after::<i32>(path, "/exit/") {
        response.body = format!("exiting with {code}\n");
        response.exit_code = Some(code);
    } else {
        response.status = "404 Not Found";
        response.body = "not here\n".into();
    }
    response
}

fn number_after<T: std::str::FromStr>(path: &str, prefix: &str) -> Option<T> {
    path.strip_prefix(prefix)?.parse().ok()
}

fn send(mut client: &TcpStream, response: &Response, keep_alive: bool) -> std::io::Result<()> {
    let Response { status, body, .. } = response;
    let length = body.len() as u64 + response.padding_bytes;
    let connection = if keep_alive { "keep-alive" } else { "close" };
    let message = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n\
         Connection: {connection}\r\n\r\n{body}"
    );
    client.write_all(message.as_bytes())?;
    std::io::copy(&mut Read::take(std::io::repeat(b'.'), response.padding_bytes), &mut client)?;
    client.flush()
}

/// Checks the health of the service in this container.
pub(crate) fn check_health(server: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.write_all(b"GET /health HTTP/1.1\r\nConnection: close\r\n\r\n")?;
    let mut status = String::new();
    BufReader::new(stream).read_line(&mut status)?;
    if status.starts_with("HTTP/1.1 200 ") {
        return Ok(());
    }
    Err(std::io::Error::other(format!("unhealthy: {}", status.trim_end())))
}
