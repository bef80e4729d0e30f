//! Sends the small responses of an HTTP/2 connection together.
//!
//! The library flushes after each frame with data, which costs a TLS record and a TCP segment for
//! every response. Here, a flush only wakes the connection's task again. Other responses can arrive
//! until it runs. Its next read, with which HTTP/2 always begins, then sends all of them.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// The largest record of TLS.
const BATCH_BYTES_MAX: usize = 16 << 10;

pub(crate) struct Batched<S> {
    stream: BufWriter<S>,
    flush: Flush,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flush {
    Complete,
    Postponed,
    /// It has begun, and waits for the client to read.
    Blocked,
}

impl<S: AsyncWrite + Unpin> Batched<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream: BufWriter::with_capacity(BATCH_BYTES_MAX, stream), flush: Flush::Complete }
    }

    fn flush_now(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.flush = if result.is_ready() { Flush::Complete } else { Flush::Blocked };
        result
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A blocked flush does not hold up reading. It wakes the task when it can continue.
        if self.flush != Flush::Complete
            && let Poll::Ready(Err(error)) = self.flush_now(cx)
        {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stream.buffer().is_empty() || self.flush == Flush::Blocked {
            return self.flush_now(cx);
        }
        self.flush = Flush::Postponed;
        cx.waker().wake_by_ref();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn flushed_bytes_leave_with_the_next_read_even_if_the_client_is_slow() {
        let client_buffer_bytes = 4;
        let (ours, mut client) = tokio::io::duplex(client_buffer_bytes);
        let mut batched = Batched::new(ours);
        let mut received = || {
            let mut bytes = Vec::new();
            client.read_buf(&mut bytes).now_or_never().transpose().unwrap();
            bytes
        };
        for response in [b"one", b"two"] {
            batched.write_all(response).await.unwrap();
            batched.flush().await.unwrap();
        }
        assert_eq!(received(), b"");
        assert!(batched.read_u8().now_or_never().is_none());
        assert!(batched.flush().now_or_never().is_none(), "the library learns that it must wait");
        assert_eq!(received(), b"onet");
        assert!(batched.read_u8().now_or_never().is_none());
        assert_eq!(received(), b"wo");
    }
}
