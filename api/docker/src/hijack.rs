//! Connections that leave HTTP, and carry the input and output of a program.
//!
//! The request determines how a session gets its two directions:
//!
//! ```text
//! request                            response                      the session uses
//! with an upgrade                    101, from hyper               the connection
//! no upgrade, body is complete       200, written by `Takeover`    the connection
//! no upgrade, body is still open     200, from hyper               both bodies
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
const LINGER: Duration = Duration::from_secs(1);
/// The first version whose content type says whether the output has frames.
const MULTIPLEXED_SINCE: Version = Version(42);

/// Both directions of a connection, each of which ends on its own.
pub(crate) struct Connection {
    pub(crate) input: BoxStream<'static, io::Result<Bytes>>,
    pub(crate) output: Pin<Box<dyn AsyncWrite + Send>>,
}

impl Connection {
    /// Ends the output and drains the input: closing with unread input would reset the connection.
    pub(crate) async fn close(mut self) {
        let closed = async {
            self.output.shutdown().await?;
            self.input.try_for_each(|_| async { Ok(()) }).await
        };
        // The client may have disconnected.
        drop(tokio::time::timeout(LINGER, closed).await);
    }
}

/// Marks a response whose connection the server hands over without an upgrade.
#[derive(Clone)]
pub(crate) struct Takeover(mpsc::Sender<Connection>);

impl Takeover {
    /// Sends the head of the response, and passes the connection to the session. `early_input`
    /// contains the bytes that hyper has read beyond the request.
    pub(crate) async fn hand_over(
        self,
        headers: &HeaderMap,
        early_input: Bytes,
        connection: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> io::Result<()> {
        let mut head = b"HTTP/1.1 200 OK\r\n".to_vec();
        if let Some(mime_type) = headers.get(header::CONTENT_TYPE) {
            head.extend([&b"Content-Type: "[..], mime_type.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        let (input, mut output) = tokio::io::split(connection);
        output.write_all(&head).await?;
        output.flush().await?;
        let input = AsyncReadExt::chain(io::Cursor::new(early_input), input);
        let connection = Connection {
            input: ReaderStream::with_capacity(input, BUFFER_BYTES).boxed(),
            output: Box::pin(output),
        };
        // Sending only fails if the daemon is stopping and has canceled the session.
        drop(self.0.try_send(connection));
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
        frames::MULTIPLEXED
    } else {
        frames::RAW
    };
    if request.upgrade.is_none() && request.body.is_end_stream() {
        let (sender, mut receiver) = mpsc::channel(1);
        permit.spawn(async move {
            // No connection arrives if the client has disconnected.
            if let Some(connection) = receiver.recv().await {
                session(connection).await;
            }
        });
        let mut response = response::empty(StatusCode::OK);
        response.extensions_mut().insert(Takeover(sender));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(mime_type));
        return response;
    }
    let Some(upgrade) = request.upgrade else {
        let (output, body) = tokio::io::duplex(BUFFER_BYTES);
        let input = request.body.into_data_stream().map_err(io::Error::other).boxed();
        let output = Box::pin(output);
        permit.spawn(async move { session(Connection { input, output }).await });
        let chunks = ReaderStream::with_capacity(body, BUFFER_BYTES);
        return response::stream(Some(mime_type), chunks);
    };
    permit.spawn(async move {
        // No connection arrives if the client has disconnected.
        if let Ok(upgraded) = upgrade.await {
            let (input, output) = tokio::io::split(TokioIo::new(upgraded));
            let input = ReaderStream::with_capacity(input, BUFFER_BYTES).boxed();
            let output = Box::pin(output);
            session(Connection { input, output }).await;
        }
    });
    let mut response = response::empty(StatusCode::SWITCHING_PROTOCOLS);
    response.extensions_mut().insert(ReasonPhrase::from_static(b"UPGRADED"));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(mime_type));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
    response
}
