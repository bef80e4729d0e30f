//! Connections that leave HTTP to carry the input and output of a program: Docker *hijacks* them.
//!
//! A *session* is one attach or exec. The request determines how it gets its two directions:
//!
//! ```text
//! request                            response                      the session uses
//! with an upgrade                    101, from hyper               the connection
//! no upgrade, body is complete       200, written by `Takeover`    the connection
//! no upgrade, body is still open     200, from hyper               request and response body
//! ```

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::ext::ReasonPhrase;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;

use crate::frames;
use crate::request::Request;
use crate::response::{self, Response};
use crate::sessions::SessionPermit;
use crate::version::Version;

/// Maximum size of a part of the input or output.
const BUFFER_BYTES: usize = 32 << 10;
/// Time for a client to close its direction after the end of the output.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The first version whose content type says whether headers name the output's streams.
const MULTIPLEXED_SINCE: Version = Version(42);

/// Both directions of a connection, each of which ends on its own.
pub(crate) struct Connection {
    pub(crate) input: BoxStream<'static, io::Result<Bytes>>,
    pub(crate) output: Pin<Box<dyn AsyncWrite + Send>>,
}

impl Connection {
    fn new(
        input: impl AsyncRead + Send + 'static,
        output: impl AsyncWrite + Send + 'static,
    ) -> Self {
        let chunks = ReaderStream::with_capacity(input, BUFFER_BYTES);
        Self { input: chunks.boxed(), output: Box::pin(output) }
    }

    /// Ends the output and drains the input: closing with unread input would reset the connection.
    pub(crate) async fn close(mut self) {
        let closed = async {
            self.output.shutdown().await?;
            self.input.try_for_each(|_| async { Ok(()) }).await
        };
        // Errors and the timeout are ignored: the client may have left, or never close its side.
        drop(tokio::time::timeout(LINGER_TIMEOUT, closed).await);
    }
}

/// Marks a response without an upgrade, whose connection the server must take away from hyper.
#[derive(Clone)]
pub(crate) struct Takeover(mpsc::Sender<Connection>);

impl Takeover {
    /// Sends the head of the response, and passes the connection to the session. `early_input`
    /// contains the bytes that hyper has read beyond the request.
    pub(crate) async fn hand_over(
        self,
        headers: &HeaderMap,
        early_input: Bytes,
        socket: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> io::Result<()> {
        let mut head = b"HTTP/1.1 200 OK\r\n".to_vec();
        if let Some(mime_type) = headers.get(header::CONTENT_TYPE) {
            head.extend([&b"Content-Type: "[..], mime_type.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        let (later_input, mut output) = tokio::io::split(socket);
        output.write_all(&head).await?;
        output.flush().await?;
        let input = AsyncReadExt::chain(io::Cursor::new(early_input), later_input);
        // Sending only fails if the daemon is stopping and has canceled the session.
        drop(self.0.try_send(Connection::new(input, output)));
        Ok(())
    }
}

/// Answers a request, and runs a session on its connection. `is_framed` means that each part of the
/// output has a header that names its stream.
pub(crate) fn hijack<F: Future<Output = ()> + Send>(
    permit: SessionPermit,
    request: Request,
    is_framed: bool,
    session: impl FnOnce(Connection) -> F + Send + 'static,
) -> Response {
    let mime_type = if is_framed && request.version >= MULTIPLEXED_SINCE {
        frames::CONTENT_TYPE_MULTIPLEXED
    } else {
        frames::CONTENT_TYPE_RAW
    };
    let content_type = HeaderValue::from_static(mime_type);
    if let Some(upgrade) = request.upgrade {
        permit.spawn(async move {
            // No connection arrives if the client has disconnected.
            if let Ok(upgraded) = upgrade.await {
                let (input, output) = tokio::io::split(TokioIo::new(upgraded));
                session(Connection::new(input, output)).await;
            }
        });
        let mut response = response::empty(StatusCode::SWITCHING_PROTOCOLS);
        response.extensions_mut().insert(ReasonPhrase::from_static(b"UPGRADED")); // As in Docker.
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, content_type);
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
        response
    } else if request.body.is_end_stream() {
        let (sender, mut receiver) = mpsc::channel(1);
        permit.spawn(async move {
            if let Some(connection) = receiver.recv().await {
                session(connection).await;
            }
        });
        let mut response = response::empty(StatusCode::OK);
        response.extensions_mut().insert(Takeover(sender));
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        response
    } else {
        let (writer, response_body) = tokio::io::duplex(BUFFER_BYTES);
        let input = request.body.into_data_stream().map_err(io::Error::other).boxed();
        let output = Box::pin(writer);
        permit.spawn(async move { session(Connection { input, output }).await });
        response::stream(Some(mime_type), ReaderStream::with_capacity(response_body, BUFFER_BYTES))
    }
}
