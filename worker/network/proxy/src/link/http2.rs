//! HTTP/2 on a link, for routes with `h2c`. hyper reads and writes in async tasks of its own.

use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::Scheme;
use http::{Request, Response, Version};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::{BUFFER_BYTES_MAX, Error, WINDOW_BYTES};
use crate::headers;
use crate::refusal::Refusal;
use crate::upload::Upload;

type Outcome = Result<Response<Incoming>, TrySendError<Request<Upload>>>;

pub(super) struct Connection {
    sender: SendRequest<Upload>,
    pub(super) stream: Arc<Mutex<TcpStream>>,
    driver: AbortOnDropHandle<hyper::Result<()>>,
    responding: Option<Pin<Box<dyn Future<Output = Outcome> + Send>>>,
    /// The body of the response, once its head has arrived.
    pub(super) body: Option<Incoming>,
    /// The body of a failed request of which hyper has sent nothing.
    pub(super) unsent: Option<Upload>,
}

/// A socket whose options can change while hyper uses it, and which holds back write errors until
/// the response is read.
struct Socket {
    stream: Arc<Mutex<TcpStream>>,
    /// Whether the task has closed the connection, so that a write has failed.
    is_broken: bool,
    /// Whether the last read returned no bytes: at the end, or with an error.
    is_eof: bool,
}

impl Connection {
    pub(super) async fn open(stream: TcpStream, tracker: &TaskTracker) -> io::Result<Self> {
        let stream = Arc::new(Mutex::new(stream));
        let socket = Socket { stream: Arc::clone(&stream), is_broken: false, is_eof: false };
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .max_header_list_size(headers::BYTES_MAX)
            .initial_stream_window_size(WINDOW_BYTES)
            .max_send_buf_size(BUFFER_BYTES_MAX)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(io::Error::other)?;
        let driver = AbortOnDropHandle::new(tracker.spawn(connection));
        Ok(Self { sender, stream, driver, responding: None, body: None, unsent: None })
    }

    pub(super) fn is_reusable(&self) -> bool {
        self.sender.is_ready() && !self.driver.is_finished()
    }

    /// Moves the host into the URI, and removes the headers that HTTP/2 does not have. hyper does
    /// not report interim responses over HTTP/2, so `Expect` would only delay the body.
    pub(super) fn begin(&mut self, head: &Parts, body: Upload) -> Result<(), Refusal> {
        let mut head = head.clone();
        let mut uri = std::mem::take(&mut head.uri).into_parts();
        uri.scheme = Some(Scheme::HTTP);
        uri.authority =
            head.headers.remove(HOST).ok_or(Refusal::InvalidHost)?.as_bytes().try_into().ok();
        head.uri = uri.try_into().map_err(|_| Refusal::InvalidHost)?;
        head.version = Version::HTTP_2;
        for name in [CONNECTION, EXPECT, TRANSFER_ENCODING, UPGRADE] {
            head.headers.remove(name);
        }
        // The task reads exactly the length that is sent, whatever the client has announced.
        if head.headers.remove(CONTENT_LENGTH).is_some()
            && let Some(length) = body.size_hint().exact()
        {
            head.headers.insert(CONTENT_LENGTH, length.into());
        }
        let request = Request::from_parts(head, body);
        self.responding = Some(Box::pin(self.sender.try_send_request(request)));
        Ok(())
    }

    pub(super) fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>> {
        let outcome = ready!(self.responding.as_mut().ok_or(Error::Closed)?.as_mut().poll(cx));
        self.responding = None;
        Poll::Ready(match outcome {
            Ok(response) => Ok(response.map(|body| self.body = Some(body))),
            Err(mut error) => {
                self.unsent = error.take_message().map(Request::into_body);
                Err(error.into_error().into())
            }
        })
    }

    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        Pin::new(body).poll_frame(cx).map_err(Error::Http2)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // hyper's further async tasks end with the socket. An error means that it is already closed.
        let _ = SockRef::from(&*self.stream.lock()).shutdown(Shutdown::Both);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        let result = ready!(Pin::new(&mut *self.stream.lock()).poll_read(cx, buffer));
        self.is_eof = buffer.filled().len() == filled_before;
        if self.is_eof && self.is_broken {
            // Wakes the write that was held back, so that it now reports its failure.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    /// A task that refuses an upload responds and closes the connection. hyper would drop that
    /// response after a failed write, so the failure is held back until everything was read.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut *self.stream.lock()).poll_write_vectored(cx, slices));
        self.is_broken = result.as_ref().is_err_and(|error| {
            matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
        });
        if self.is_broken && !self.is_eof {
            return Poll::Pending; // `poll_read` wakes it at the end of the input.
        }
        Poll::Ready(result)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(())) // A TCP stream buffers nothing in user space.
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.lock()).poll_shutdown(cx)
    }
}
