//! The socket of a link with HTTP/1.1, with or without TLS.

use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// Accepts any certificate. Programs make their own, and only a task can have its address.
static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(|| {
    let skips_verification = true;
    let config = tls_client::config(Arc::default(), None, skips_verification);
    Arc::new(config.expect("the provider supports the default versions")).into()
});

/// `Left` is the plain socket.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Performs a handshake. It names `host`, unless that is a wildcard.
pub(super) async fn with_tls(socket: TcpStream, host: &str) -> io::Result<Stream> {
    let address = ServerName::from(socket.peer_addr()?.ip());
    let name = ServerName::try_from(host.to_owned()).unwrap_or(address);
    Ok(Either::Right(Box::new(CONNECTOR.connect(name, socket).await?)))
}

pub(super) fn socket(stream: &Stream) -> &TcpStream {
    match stream {
        Either::Left(socket) => socket,
        Either::Right(stream) => stream.get_ref().0,
    }
}

/// Whether it is open, and no bytes wait in either direction. The read only makes a system call if
/// the kernel has reported something.
pub(super) fn is_quiet(stream: &Stream) -> bool {
    let is_drained = match stream {
        Either::Left(_) => true,
        Either::Right(stream) => {
            stream.get_ref().1.wants_read() && !stream.get_ref().1.wants_write()
        }
    };
    is_drained
        && socket(stream)
            .try_read(&mut [0])
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Completes when a read may return bytes.
pub(super) fn poll_read_ready(stream: &Stream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    match stream {
        Either::Left(socket) => socket.poll_read_ready(cx),
        Either::Right(_) => Poll::Ready(Ok(())),
    }
}
