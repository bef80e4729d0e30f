//! A link: one TCP connection from the proxy to a task.
//!
//! It carries one request at a time, also with HTTP/2. So a client that reads slowly or resets its
//! streams cannot disturb others, and a task's limit on streams does not matter.

use std::io::{self, ErrorKind, IoSlice};
use std::net::{Ipv4Addr, Shutdown};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use proxy_client::Route;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::headers;
use crate::upload::Upload;

/// Time in which the kernel of a task's node must accept a TCP connection, or acknowledge the bytes
/// of a request, if another task can serve the request instead.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Limit for each buffer of a connection or stream.
pub(crate) const BUFFER_BYTES_MAX: usize = 128 << 10;

/// The flow-control window of an HTTP/2 stream.
pub(crate) const WINDOW_BYTES: u32 = 512 << 10;

/// Ends a connection a minute after its peer has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// An HTTP connection to a task. Dropping it closes the connection.
pub(crate) struct Link {
    sender: Sender,
    port: u32,
    socket: Socket,
    /// The async task in which hyper reads and writes.
    driver: AbortOnDropHandle<hyper::Result<()>>,
}

enum Sender {
    Http1(http1::SendRequest<Upload>),
    Http2(http2::SendRequest<Upload>),
}

/// A socket whose options can change while hyper uses it, and which holds back write errors until
/// the response is read. The two flags are used only in hyper's clone.
#[derive(Clone)]
struct Socket {
    stream: Arc<Mutex<TcpStream>>,
    /// Whether the task has closed the connection, so that a write has failed.
    is_broken: bool,
    /// Whether the last read returned no bytes: at the end, or with an error.
    is_eof: bool,
}

impl Link {
    /// Stops connecting when `deadline` completes.
    pub(crate) async fn open(
        address: Ipv4Addr,
        route: &Route,
        deadline: impl Future<Output = ()>,
        tracker: &TaskTracker,
    ) -> io::Result<Self> {
        let port = u16::try_from(route.port).map_err(io::Error::other)?;
        let stream = tokio::select! {
            biased; // A connection that is ready at the deadline is still used.
            stream = TcpStream::connect((address, port)) => stream?,
            () = deadline => return Err(ErrorKind::TimedOut.into()),
        };
        set_options(&stream)?;
        let socket =
            Socket { stream: Arc::new(Mutex::new(stream)), is_broken: false, is_eof: false };
        let transport = TokioIo::new(socket.clone());
        let (sender, driver) = if route.h2c {
            let (sender, connection) = http2::Builder::new(TokioExecutor::new())
                .max_header_list_size(headers::BYTES_MAX)
                .initial_stream_window_size(WINDOW_BYTES)
                .max_send_buf_size(BUFFER_BYTES_MAX)
                .handshake(transport)
                .await
                .map_err(io::Error::other)?;
            (Sender::Http2(sender), tracker.spawn(connection))
        } else {
            let (sender, connection) = http1::Builder::new()
                // Some servers send these obsolete forms, which browsers accept.
                .allow_spaces_after_header_name_in_responses(true)
                .allow_obsolete_multiline_headers_in_responses(true)
                .max_headers(headers::FIELDS_MAX)
                .max_header_size(headers::BYTES_MAX as usize)
                .max_buf_size(BUFFER_BYTES_MAX)
                .handshake(transport)
                .await
                .map_err(io::Error::other)?;
            (Sender::Http1(sender), tracker.spawn(connection.with_upgrades()))
        };
        Ok(Self { sender, port: route.port, socket, driver: AbortOnDropHandle::new(driver) })
    }

    pub(crate) fn is_ready_for(&self, route: &Route) -> bool {
        self.port == route.port
            && match &self.sender {
                Sender::Http1(sender) => !route.h2c && sender.is_ready(),
                Sender::Http2(sender) => route.h2c && sender.is_ready(),
            }
    }

    /// Waits until hyper has finished the previous request. `None` if it cannot serve the route.
    pub(crate) async fn wait_until_ready_for(mut self, route: &Route) -> Option<Self> {
        match &mut self.sender {
            Sender::Http1(sender) => sender.ready().await.ok()?,
            Sender::Http2(sender) => sender.ready().await.ok()?,
        }
        self.is_ready_for(route).then_some(self)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.driver.is_finished()
    }

    /// The error contains the request if nothing of it was sent.
    pub(crate) fn send(
        &mut self,
        request: Request<Upload>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<Upload>>>> + use<>
    {
        match &mut self.sender {
            Sender::Http1(sender) => Either::Left(sender.try_send_request(request)),
            Sender::Http2(sender) => Either::Right(sender.try_send_request(request)),
        }
    }

    /// Sets or clears `TCP_USER_TIMEOUT`, which fails the connection if sent bytes stay
    /// unacknowledged for `limit`. If it were always set, it would end uploads to slow tasks, and
    /// quiet streams after one lost keepalive probe.
    pub(crate) fn set_silence_limit(&self, limit: Option<Duration>) {
        // Without the option, the route's timeout or the loss of the node ends the request.
        let _ = SockRef::from(&*self.socket.stream.lock()).set_tcp_user_timeout(limit);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // With HTTP/2, hyper has async tasks of its own, which end with the socket. An error means
        // that the socket is already closed.
        let _ = SockRef::from(&*self.socket.stream.lock()).shutdown(Shutdown::Both);
    }
}

/// Options for the connections of both clients and tasks.
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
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
