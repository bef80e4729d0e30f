//! A link: one TCP connection from the proxy to a task.
//!
//! It carries one request at a time, also with HTTP/2. So a client that reads slowly or resets its
//! streams cannot disturb others, and a task's limit on streams does not matter.
//!
//! A request is begun with [`Link::begin`]. [`Link::poll_head`] and then [`Link::poll_frame`] return
//! its response, and also send its body.

mod http1;
mod http2;
pub mod response;
mod stream;

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::request::Parts;
use hyper::body::{Body as _, Frame, SizeHint};
use proxy_client::Route;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;

use self::stream::Stream;
use crate::refusal::Refusal;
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
    protocol: Protocol,
    port: u32,
    /// The thread that learns from the kernel when the socket is ready.
    thread: ThreadId,
}

/// The boxes keep the futures and bodies small that contain a link.
enum Protocol {
    Http1(Box<http1::Connection>),
    Http2(Box<http2::Connection>),
}

/// Why a response is missing or incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("connection error")]
    Io(#[from] io::Error),
    #[error("connection closed before the response was complete")]
    Closed,
    #[error(transparent)]
    Invalid(#[from] response::Invalid),
    #[error("the client has not sent a whole body")]
    Upload,
    #[error(transparent)]
    Http2(#[from] hyper::Error),
}

impl Link {
    /// Stops connecting when `deadline` completes.
    pub(crate) async fn open(
        address: Ipv4Addr,
        route: &Route,
        deadline: impl Future<Output = ()>,
        tracker: &TaskTracker,
    ) -> io::Result<Self> {
        let connect = async {
            let socket = connect(address, route).await?;
            let stream = match route {
                Route { h2c: true, .. } => {
                    let connection = http2::Connection::open(socket, tracker).await?;
                    return Ok(Protocol::Http2(Box::new(connection)));
                }
                Route { https: true, .. } => {
                    Box::pin(stream::with_tls(socket, &route.host)).await?
                }
                _ => Stream::Left(socket),
            };
            io::Result::Ok(Protocol::Http1(Box::new(http1::Connection::new(stream))))
        };
        let protocol = tokio::select! {
            biased; // A connection that is ready at the deadline is still used.
            protocol = connect => protocol?,
            () = deadline => return Err(ErrorKind::TimedOut.into()),
        };
        Ok(Self { protocol, port: route.port, thread: thread::current().id() })
    }

    pub(crate) fn is_ready_for(&self, route: &Route) -> bool {
        let has_protocol = match &self.protocol {
            Protocol::Http1(connection) => {
                !route.h2c && route.https == matches!(connection.stream, Stream::Right(_))
            }
            Protocol::Http2(_) => route.h2c,
        };
        self.port == route.port && has_protocol && self.is_reusable()
    }

    /// Whether the task has sent a whole response of success before the end of the upload. Handlers
    /// in Node.js can do that, and read the body afterward.
    pub(crate) fn has_accepted_upload(&self) -> bool {
        matches!(&self.protocol, Protocol::Http1(connection) if connection.has_accepted_upload())
    }

    /// Sends the rest of such an upload. No one is left to learn of an error.
    pub(crate) async fn finish_upload(mut self) {
        if let Protocol::Http1(connection) = &mut self.protocol {
            drop(std::future::poll_fn(|cx| connection.poll_send(cx)).await);
        }
    }

    /// Whether the last request has ended cleanly, and the task has not closed the connection.
    pub(crate) fn is_reusable(&self) -> bool {
        match &self.protocol {
            Protocol::Http1(connection) => connection.is_reusable(),
            Protocol::Http2(connection) => connection.is_reusable(),
        }
    }

    pub(crate) fn thread(&self) -> ThreadId {
        self.thread
    }

    /// Takes over an idle link of another thread, which would otherwise have to wake this one for
    /// each response. With HTTP/2, hyper's async task stays where it is.
    pub(crate) fn move_to_this_thread(self) -> io::Result<Self> {
        let Protocol::Http1(connection) = self.protocol else { return Ok(self) };
        let protocol = Protocol::Http1(Box::new(connection.register_again()?));
        Ok(Self { protocol, port: self.port, thread: thread::current().id() })
    }

    /// `head` is in the form of HTTP/1.1.
    pub(crate) fn begin(&mut self, head: &Parts, body: Upload) -> Result<(), Refusal> {
        match &mut self.protocol {
            Protocol::Http1(connection) => connection.begin(head, body),
            Protocol::Http2(connection) => connection.begin(head, body)?,
        }
        Ok(())
    }

    pub(crate) fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>> {
        match &mut self.protocol {
            Protocol::Http1(connection) => connection.poll_head(cx),
            Protocol::Http2(connection) => connection.poll_head(cx),
        }
    }

    /// After an error of [`Self::poll_head`]: the body, if nothing of the request was sent.
    pub(crate) fn take_unsent(&mut self) -> Option<Upload> {
        match &mut self.protocol {
            Protocol::Http1(connection) => connection.take_unsent(),
            Protocol::Http2(connection) => connection.unsent.take(),
        }
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut self.protocol {
            Protocol::Http1(connection) => connection.poll_frame(cx),
            Protocol::Http2(connection) => connection.poll_frame(cx),
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        match &self.protocol {
            Protocol::Http1(connection) => connection.body.is_complete(),
            Protocol::Http2(connection) => {
                connection.body.as_ref().is_none_or(hyper::body::Incoming::is_end_stream)
            }
        }
    }

    /// The size of the rest of the response's body.
    pub(crate) fn size_hint(&self) -> SizeHint {
        let exact = match &self.protocol {
            Protocol::Http1(connection) => connection.body.remaining(),
            Protocol::Http2(connection) => {
                connection.body.as_ref().map_or(Some(0), |body| body.size_hint().exact())
            }
        };
        exact.map(SizeHint::with_exact).unwrap_or_default()
    }

    /// After the status 101: the bytes that have followed the head, and the socket.
    pub(crate) fn upgraded(&mut self) -> Option<(Vec<u8>, &mut Stream)> {
        let Protocol::Http1(connection) = &mut self.protocol else { return None };
        Some(connection.upgraded())
    }

    /// Sets or clears `TCP_USER_TIMEOUT`, which fails the connection if sent bytes stay
    /// unacknowledged for `limit`. If it were always set, it would end uploads to slow tasks, and
    /// quiet streams after one lost keepalive probe.
    pub(crate) fn set_silence_limit(&self, limit: Option<Duration>) {
        // Without the option, the route's timeout or the loss of the node ends the request.
        let set = |stream: &TcpStream| _ = SockRef::from(stream).set_tcp_user_timeout(limit);
        match &self.protocol {
            Protocol::Http1(connection) => set(stream::socket(&connection.stream)),
            Protocol::Http2(connection) => set(&connection.stream.lock()),
        }
    }
}

async fn connect(address: Ipv4Addr, route: &Route) -> io::Result<TcpStream> {
    let port = u16::try_from(route.port).map_err(io::Error::other)?;
    let socket = TcpStream::connect((address, port)).await?;
    set_options(&socket).map(|()| socket)
}

/// Whether the program at the port of a route completes a handshake of TLS, or refuses it with an alert.
pub(crate) async fn speaks_tls(address: Ipv4Addr, route: &Route) -> bool {
    let handshake = async { stream::with_tls(connect(address, route).await?, &route.host).await };
    let is_alert =
        |error: io::Error| matches!(error.downcast(), Ok(rustls::Error::AlertReceived(_)));
    let result = tokio::time::timeout(SILENCE_MAX, handshake).await;
    result.is_ok_and(|result| result.err().is_none_or(is_alert))
}

/// Options for the connections of both clients and tasks.
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
}
