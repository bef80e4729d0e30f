//! A small HTTP server whose responses a test defines.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The first byte that a TLS client sends.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
const HEAD_END: &[u8] = b"\r\n\r\n";

/// The received requests, each with its head, a blank line and the content.
pub(super) type Log = Arc<Mutex<Vec<String>>>;

pub(super) struct Server {
    pub(super) address: SocketAddr,
    log: Log,
    _tasks: JoinSet<()>,
}

impl Server {
    /// Listens on a loopback address. `respond` turns the server's own address and a request into a
    /// complete response.
    pub(super) async fn start<F>(ip: &str, respond: F) -> Self
    where
        F: Fn(SocketAddr, &str) -> String + Send + Sync + 'static,
    {
        let listener = TcpListener::bind((ip, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let log = Log::default();
        let respond = Arc::new(respond);
        let mut tasks = JoinSet::new();
        let server_log = log.clone();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let log = server_log.clone();
                let respond = respond.clone();
                connections.spawn(async move {
                    let respond = |request: &str| respond(address, request);
                    // Clients may close their connections at any time.
                    let _ = serve(stream, &log, respond).await;
                });
            }
        });
        Self { address, log, _tasks: tasks }
    }

    pub(super) fn requests(&self) -> Vec<String> {
        self.log.lock().clone()
    }

    /// Whether any request contains the text, in any case.
    pub(super) fn received(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        let requests = self.requests();
        requests.iter().any(|request| request.to_lowercase().contains(&text))
    }
}

async fn serve(
    mut stream: TcpStream,
    log: &Log,
    respond: impl Fn(&str) -> String,
) -> std::io::Result<()> {
    let mut received = Vec::new();
    loop {
        if received.first() == Some(&TLS_HANDSHAKE_RECORD) {
            // This server only knows plain HTTP, so the client has to fall back to it.
            return stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
        if let Some(size) = request_size(&received).filter(|size| received.len() >= *size) {
            let request = String::from_utf8_lossy(&received[..size]).into_owned();
            received.drain(..size);
            let response = respond(&request);
            log.lock().push(request);
            stream.write_all(response.as_bytes()).await?;
            if response.to_lowercase().contains("connection: close") {
                return Ok(());
            }
        } else if stream.read_buf(&mut received).await? == 0 {
            return Ok(());
        }
    }
}

/// The size of the first request with its content, as soon as its head is complete.
fn request_size(received: &[u8]) -> Option<usize> {
    let head_size = received.windows(HEAD_END.len()).position(|window| window == HEAD_END)?;
    let head = String::from_utf8_lossy(&received[..head_size]).to_lowercase();
    let declared = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let content_size: usize = declared.and_then(|text| text.parse().ok()).unwrap_or(0);
    Some(head_size + HEAD_END.len() + content_size)
}

/// Formats an HTTP response, and adds `Content-Length`.
pub(super) fn response(status: &str, headers: &[&str], content: &str) -> String {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let len = content.len();
    format!("HTTP/1.1 {status}\r\n{headers}Content-Length: {len}\r\n\r\n{content}")
}
