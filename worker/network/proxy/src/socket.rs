//! The socket below TLS, which saves system calls.
//!
//! rustls reads about 4 KiB at a time. Once such a read is filled, a large body is arriving, and the
//! socket reads ahead. It frees that buffer when the client pauses, so idle connections have none.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

const READ_AHEAD_BYTES: usize = 64 << 10;

pub(crate) struct Socket<S> {
    stream: S,
    ahead: BytesMut,
    reads_ahead: bool,
}

impl<S> Socket<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, ahead: BytesMut::new(), reads_ahead: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, ahead, reads_ahead } = self.get_mut();
        if !*reads_ahead {
            ready!(Pin::new(stream).poll_read(cx, buffer))?;
            *reads_ahead = buffer.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        if ahead.is_empty() {
            ahead.reserve(READ_AHEAD_BYTES);
            if poll_read_buf(Pin::new(stream), cx, ahead)?.is_pending() {
                *ahead = BytesMut::new();
                *reads_ahead = false;
                return Poll::Pending;
            }
        }
        let count = ahead.len().min(buffer.remaining());
        buffer.put_slice(&ahead[..count]);
        ahead.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    /// For one record, `send` takes a shorter path through the kernel than `writev`.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match slices {
            [only] => self.poll_write(cx, only),
            _ => Pin::new(&mut self.stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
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
    async fn buffer_keeps_the_order_and_ends_with_a_pause() {
        let (ours, mut client) = tokio::io::duplex(100);
        let mut socket = Socket::new(ours);
        client.write_all(b"abcdefg").await.unwrap();
        let mut part = [0; 3];
        for expected in ["abc", "def", "g"] {
            let count = socket.read(&mut part).await.unwrap();
            assert_eq!(&part[..count], expected.as_bytes());
        }
        assert!(socket.ahead.capacity() > 0);
        assert!(socket.read(&mut part).now_or_never().is_none());
        assert_eq!(socket.ahead.capacity(), 0);
    }
}
