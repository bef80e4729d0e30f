//! The connection to one datapath process. A process that hangs is killed, so that it frees its
//! sockets and devices for the next one.

use std::io::{self, ErrorKind};
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use fd_socket::{Channel, PeerProcess};

use crate::PROTOCOL;
use crate::message::{Hello, Request, RequestKind, Response, ResponseKind};

#[derive(Debug)]
pub(crate) struct Connection {
    channel: Channel,
    process: PeerProcess,
}

impl Connection {
    /// Exchanges `Hello` with the process that listens on `socket`, or that was started for it. Also
    /// returns the release (checksum) of the process.
    pub(crate) async fn open(
        stream: UnixStream,
        socket: &Path,
        own_release: &str,
    ) -> io::Result<(Self, String)> {
        let stream = tokio::net::UnixStream::from_std(stream)?;
        let process = PeerProcess::of(&stream);
        let mut connection = Self { channel: Channel::new(stream), process };
        let hello = Hello { protocol: PROTOCOL, release: own_release.to_owned() };
        // Any ID except `EVENT_ID` will do, because no other request is pending.
        connection.send(&Request { id: 1, kind: Some(RequestKind::Hello(hello)) }, &[]).await?;
        let release = loop {
            match connection.receive_due().await?.kind {
                Some(ResponseKind::Welcome(welcome)) => break welcome.release,
                Some(ResponseKind::Refused(reason)) => return Err(io::Error::other(reason)),
                // An event, which is not the response.
                Some(_) | None => {}
            }
        };
        // A new process is connected by a socket pair, which does not identify it. It listens now.
        let second_stream = tokio::net::UnixStream::from_std(fd_socket::connect(socket)?)?;
        connection.process = PeerProcess::of(&second_stream);
        Ok((connection, release))
    }

    pub(crate) async fn send(
        &mut self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let result = self.process.unless_hung(self.channel.send(request, descriptors)).await;
        self.kill_if_hung(result).await
    }

    /// Receives the next message, however long that takes. Cancel safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Response> {
        next_message(&mut self.channel).await
    }

    /// Receives the next message of a process that owes a response.
    pub(crate) async fn receive_due(&mut self) -> io::Result<Response> {
        let result = self.process.unless_hung(next_message(&mut self.channel)).await;
        self.kill_if_hung(result).await
    }

    async fn kill_if_hung<T>(&mut self, result: io::Result<T>) -> io::Result<T> {
        let hangs = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut);
        if hangs && self.process.kill().await {
            tracing::warn!("killed the datapath process, because it hangs");
        }
        result
    }
}

async fn next_message(channel: &mut Channel) -> io::Result<Response> {
    channel.receive().await?.ok_or(ErrorKind::UnexpectedEof)?.decode()
}
