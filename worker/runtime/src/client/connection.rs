//! Connection to a shim.

use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;

use crate::control::{self, REPLY_BYTES_MAX, Reply, Request};
use crate::state::SOCKET_FILE;

/// Small, because replies are short and a thousand connections can wait.
const BUFFER_BYTES: usize = 1024;

#[derive(Debug)]
pub(super) struct Connection {
    stream: BufReader<UnixStream>,
    /// Start of an incomplete reply.
    partial_line: Vec<u8>,
}

impl Connection {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self { stream: BufReader::with_capacity(BUFFER_BYTES, stream), partial_line: Vec::new() }
    }

    /// Connects to the shim's socket in a container's directory. The path leads through
    /// `/proc/self/fd`, because the real one can exceed the 107 bytes of a socket address.
    pub(super) async fn open(dir: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir_fd = openat(CWD, dir, flags, Mode::empty())?;
        let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", dir_fd.as_raw_fd());
        Ok(Self::new(UnixStream::connect(path).await?))
    }

    /// Sends a request and waits for the reply. See [`is_gone`] for the errors of an exited shim.
    pub(super) async fn call(&mut self, request: Request) -> io::Result<Reply> {
        self.send(&[request]).await?;
        self.next_reply().await
    }

    /// Sends requests. Each has its own reply.
    pub(super) async fn send(&mut self, requests: &[Request]) -> io::Result<()> {
        let lines: Vec<u8> = requests.iter().flat_map(control::encode_line).collect();
        self.stream.get_mut().write_all(&lines).await
    }

    /// Sends a request with descriptors, which travel with its first bytes.
    pub(super) async fn send_with_descriptors(
        &mut self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let line = control::encode_line(request);
        let stream = self.stream.get_mut();
        let send = || fd_socket::send(&*stream, &line, descriptors);
        let sent = stream.async_io(Interest::WRITABLE, send).await?;
        stream.write_all(&line[sent..]).await
    }

    /// Returns the next reply. One above [`REPLY_BYTES_MAX`] fails like an exit. Cancel safe.
    pub(super) async fn next_reply(&mut self) -> io::Result<Reply> {
        let room = REPLY_BYTES_MAX.saturating_sub(self.partial_line.len());
        (&mut self.stream).take(room as u64).read_until(b'\n', &mut self.partial_line).await?;
        let line = std::mem::take(&mut self.partial_line);
        if line.last() != Some(&b'\n') {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        serde_json::from_slice(&line).map_err(|error| {
            let text = String::from_utf8_lossy(&line);
            io::Error::new(ErrorKind::InvalidData, format!("{error} in {text:?}"))
        })
    }

    /// Waits until the shim closes the connection.
    pub(super) async fn closed(&mut self) {
        let mut discarded = [0; 256];
        while self.stream.read(&mut discarded).await.is_ok_and(|count| count > 0) {}
    }
}

/// Whether an error means that the shim has exited. A busy shim gives `WouldBlock` instead.
pub(super) fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof
            | ErrorKind::NotConnected
    )
}
