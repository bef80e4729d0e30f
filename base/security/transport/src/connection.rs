//! An accepted connection, and the information about its peer that each of its requests receives.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use crate::tls::ConnectionGuard;

/// A TLS connection, or one on the local socket. `S` is its stream, and `I` describes its peer.
#[derive(Debug)]
pub struct Connection<S, I> {
    pub(crate) stream: S,
    pub(crate) info: I,
    /// The entry in [`crate::tls::Connections`], which can close the connection. `None` for the
    /// local socket, whose connections are not tracked.
    pub(crate) guard: Option<ConnectionGuard>,
}

impl<S, I> Connection<S, I> {
    pub fn info(&self) -> &I {
        &self.info
    }

    /// Fails after [`crate::tls::Connections`] has closed the connection. Without this check on
    /// writes, a server that only sends would never notice.
    fn check_open(&self) -> io::Result<()> {
        match &self.guard {
            Some(guard) if guard.state().is_closed() => Err(closed_error()),
            Some(_) | None => Ok(()),
        }
    }
}

fn closed_error() -> io::Error {
    io::ErrorKind::ConnectionAborted.into()
}

impl<S, I: Clone + Send + Sync + 'static> Connected for Connection<S, I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<S: AsyncRead + Unpin, I: Unpin> AsyncRead for Connection<S, I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The waker is registered, so that closing the connection wakes a pending read.
        let guard = self.guard.as_ref();
        if guard.is_some_and(|guard| guard.state().is_closed_or_register(cx.waker())) {
            return Poll::Ready(Err(closed_error()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin, I: Unpin> AsyncWrite for Connection<S, I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_open()?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open()?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
