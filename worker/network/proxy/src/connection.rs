//! Accepts the connections of clients, and speaks TLS and HTTP on them.

use std::io::{self, Cursor, IoSlice};
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use http::{Request, Version};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::answer::{Peer, answer};
use crate::batch::Batched;
use crate::clients::Admission;
use crate::link::{BUFFER_BYTES_MAX, WINDOW_BYTES, set_options};
use crate::socket::Socket;
use crate::state::State;
use crate::threads::Threads;
use crate::{headers, preamble};

/// Most concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// Delay after a failed accept. At the limit of open files, the loop would otherwise spin.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

static HTTP: LazyLock<Builder<TokioExecutor>> = LazyLock::new(|| {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .header_read_timeout(None) // The module `activity` limits slow clients.
        .max_headers(headers::FIELDS_MAX)
        .max_buf_size(headers::BYTES_MAX as usize);
    builder
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(headers::BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES) // One stream cannot use it all.
        .max_send_buf_size(BUFFER_BYTES_MAX);
    builder
});

/// A connection with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

/// A connection that records its reads and writes in its `Activity`, for the time limits.
struct WatchedStream {
    stream: Pin<Box<dyn Stream>>,
    /// Counts the connection toward the limit until it is dropped.
    admission: Admission<'static>,
    /// Whether the last write had to wait. A copy of the flag in `Activity`, which needs a lock.
    is_blocked: bool,
    /// Whether the sending side is shut down, and remaining input is being discarded.
    is_lingering: bool,
}

/// Accepts connections, and gives each to one of the `threads`. Accepted ones continue when this future
/// is dropped.
pub(crate) async fn accept(
    state: &'static State,
    threads: &Threads,
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
) {
    loop {
        let (stream, peer) =
            match listener.accept().await.and_then(|(stream, peer)| Ok((stream.into_std()?, peer)))
            {
                Ok(accepted) => accepted,
                Err(error) => {
                    state.warn(format_args!("failed to accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
        let Some(admission) = state.clients.admit(Instant::now()) else {
            state.warn(format_args!("too many busy connections"));
            continue;
        };
        let client = Arc::clone(&admission.client);
        let address = peer.ip().to_canonical();
        let serving = serve(state, stream, address, tls.clone(), admission);
        let task = state.tracker.spawn_on(serving, threads.least_busy());
        client.abort.get_or_init(|| task.abort_handle()); // For `Client::close`.
    }
}

/// Serves one connection. Errors only end it with `None`: anyone on the internet can cause them.
async fn serve(
    state: &'static State,
    stream: std::net::TcpStream,
    address: IpAddr,
    tls: Option<TlsAcceptor>,
    admission: Admission<'static>,
) -> Option<()> {
    let stream = TcpStream::from_std(stream).ok()?; // Registers it with this thread.
    set_options(&stream).ok()?;
    let (peer, stream) = if state.routes.load().trusts(address) {
        // A trusted load balancer can first send the client's address, with the PROXY protocol.
        let (mut reader, writer) = stream.into_split();
        let (client_address, bytes_after_preamble) = preamble::read(&mut reader).await?;
        let stream = tokio::io::join(Cursor::new(bytes_after_preamble).chain(reader), writer);
        // Boxed, so that this rare case does not enlarge the future of every connection.
        Box::pin(handshake(stream, client_address.unwrap_or(address).to_canonical(), tls)).await?
    } else {
        handshake(stream, address, tls).await?
    };
    let client = Arc::clone(&admission.client);
    client.activity.lock().begin_step(Instant::now()); // Starts the time limit for the headers.
    let service = service_fn(|request: Request<_>| {
        let open_request = client.open_request(request.version());
        if request.version() == Version::HTTP_10 || headers::closes_connection(request.headers()) {
            client.activity.lock().is_last_request = true;
        }
        // Boxed, because hyper and tokio would move the large future several times.
        Box::pin(answer(state, &peer, request, open_request))
    });
    let stream =
        TokioIo::new(WatchedStream { stream, admission, is_blocked: false, is_lingering: false });
    let mut connection = pin!(HTTP.serve_connection_with_upgrades(stream, service));
    tokio::select! {
        biased;
        result = &mut connection => return result.ok(),
        () = client.go_away.notified() => connection.as_mut().graceful_shutdown(),
    }
    connection.await.ok()
}

/// Performs the handshake, if the connection has TLS.
async fn handshake(
    stream: impl Stream + Unpin + 'static,
    address: IpAddr,
    tls: Option<TlsAcceptor>,
) -> Option<(Peer, Pin<Box<dyn Stream>>)> {
    let mut peer = Peer {
        address,
        address_text: address.to_string().try_into().ok()?,
        is_tls: tls.is_some(),
        server_name: None,
        logins: Arc::default(),
    };
    let Some(tls) = tls else { return Some((peer, Box::pin(stream))) };
    let stream = tls.accept(Socket::new(stream)).await.ok()?;
    let (_, session) = stream.get_ref();
    let name = session.server_name();
    peer.server_name = name.map(|name| name.trim_end_matches('.').to_owned());
    if session.alpn_protocol() == Some(b"h2") {
        return Some((peer, Box::pin(Batched::new(stream))));
    }
    Some((peer, Box::pin(stream)))
}

impl WatchedStream {
    fn set_blocked(&mut self, is_blocked: bool) {
        if self.is_blocked != is_blocked {
            self.is_blocked = is_blocked;
            self.admission.client.activity.lock().is_write_blocked = is_blocked;
        }
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let old_length = buffer.filled().len();
        let result = ready!(self.stream.as_mut().poll_read(cx, buffer));
        let mut activity = self.admission.client.activity.lock();
        let is_eof = result.is_ok() && buffer.filled().len() == old_length;
        if is_eof && activity.note_eof(Instant::now()) {
            // The client has half-closed and awaits its response. No waker is needed: the read
            // stays pending until that response or a time limit ends the connection.
            return Poll::Pending;
        }
        activity.note_read(Instant::now());
        Poll::Ready(result)
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = self.stream.as_mut().poll_write_vectored(cx, slices);
        self.set_blocked(result.is_pending());
        if let Poll::Ready(Ok(bytes)) = result {
            self.admission.client.activity.lock().note_write(bytes, Instant::now());
        }
        result
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = self.stream.as_mut().poll_flush(cx);
        self.set_blocked(result.is_pending());
        result
    }

    /// Discards what the client still sends. Closing with unread bytes resets the connection, which
    /// can destroy the response that refuses an upload.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_lingering {
            ready!(self.stream.as_mut().poll_shutdown(cx))?;
            if self.admission.client.idle_since().is_none() {
                // Only an upgraded connection still has an open request. Its input continues.
                return Poll::Ready(Ok(()));
            }
            self.is_lingering = true;
            self.admission.client.activity.lock().begin_step(Instant::now()); // Limits lingering.
        }
        let mut discarded = [0; 4096];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            ready!(self.stream.as_mut().poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}
