//! Answers clients that close their sending side right after the request, as `nc` and `socat` do.
//!
//! The end of the input is also the only sign that a client has left, so hyper cancels the request
//! then. This wrapper hides the end from hyper until the response is sent, or until a short time
//! has passed without one.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// How long a request continues after the end of the input.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Whether a request of the connection has no response yet. The server sets it; clones share it.
#[derive(Clone, Default)]
pub(crate) struct Unanswered(Arc<AtomicBool>);

impl Unanswered {
    pub(crate) fn begin_request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn finish_request(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A connection that delays the end of its input while a request is unanswered.
pub(crate) struct HalfClose<C> {
    connection: C,
    unanswered: Unanswered,
    /// The timer for [`GRACE_PERIOD`], which starts at the end of the input.
    timer: Option<Pin<Box<Sleep>>>,
    /// While a write is pending, the end stays hidden: if the client has left, that write fails.
    is_write_pending: bool,
    /// Wakes the reader from which the end is hidden, when a write completes.
    read_waker: Option<Waker>,
}

impl<C> HalfClose<C> {
    pub(crate) fn new(connection: C, unanswered: Unanswered) -> Self {
        Self { connection, unanswered, timer: None, is_write_pending: false, read_waker: None }
    }

    /// Ends the delay for a connection that a handler takes over without a response from hyper.
    pub(crate) fn into_taken_over(self) -> Self {
        self.unanswered.finish_request();
        self
    }

    /// Records whether a write is pending, and wakes the reader once it is not.
    fn note_write<T>(&mut self, result: Poll<T>) -> Poll<T> {
        self.is_write_pending = result.is_pending();
        if result.is_ready()
            && let Some(waker) = self.read_waker.take()
        {
            waker.wake();
        }
        result
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for HalfClose<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buf.remaining();
        ready!(Pin::new(&mut self.connection).poll_read(cx, buf))?;
        // A read that fills nothing although there is room marks the end.
        let is_end_of_input = space > 0 && buf.remaining() == space;
        if is_end_of_input {
            self.read_waker = Some(cx.waker().clone());
            if self.is_write_pending {
                return Poll::Pending;
            }
            if self.unanswered.get() {
                let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(GRACE_PERIOD)));
                ready!(timer.as_mut().poll(cx));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for HalfClose<C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.connection).poll_write(cx, buf);
        self.note_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.connection).poll_write_vectored(cx, bufs);
        self.note_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}
