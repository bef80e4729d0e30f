//! The socket of a link with HTTP/1.1, with or without TLS.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Accepts any certificate. Programs make their own, and only a task can have its address.
static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(|| {
    let skips_verification = true;
    let config = tls_client::config(Arc::default(), None, skips_verification);
    Arc::new(config.expect("the provider supports the default versions")).into()
});

pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Calls a method of the socket, or of TLS above it.
macro_rules! forward {
    ($stream:expr, $method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Tls(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl Stream {
    /// Performs a handshake. It names `host`, unless that is a wildcard.
    pub(super) async fn with_tls(socket: TcpStream, host: &str) -> io::Result<Self> {
        let address = ServerName::from(socket.peer_addr()?.ip());
        let name = ServerName::try_from(host.to_owned()).unwrap_or(address);
        Ok(Self::Tls(Box::new(CONNECTOR.connect(name, socket).await?)))
    }

    pub(super) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
        }
    }

    /// Whether it is open, and no bytes wait in either direction. The read only makes a system call if
    /// the kernel has reported something.
    pub(super) fn is_quiet(&self) -> bool {
        let is_drained = match self {
            Self::Plain(_) => true,
            Self::Tls(stream) => {
                stream.get_ref().1.wants_read() && !stream.get_ref().1.wants_write()
            }
        };
        is_drained
            && self
                .socket()
                .try_read(&mut [0])
                .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Completes when a read may return bytes.
    pub(super) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => socket.poll_read_ready(cx),
            Self::Tls(_) => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(match ready!(forward!(self, poll_read(cx, buffer))) {
            // Many servers close without the alert of TLS. HTTP notices a body that lacks its end.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
            result => result,
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        forward!(self, poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        forward!(self, poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self, poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self, poll_shutdown(cx))
    }
}
