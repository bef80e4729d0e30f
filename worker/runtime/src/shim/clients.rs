//! The connections to a shim's control socket. Requests and replies are lines of JSON.

use std::io::{ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use crate::control::{REQUEST_BYTES_MAX, Reply, Request, encode_line};

/// Maximum number of connections; a daemon needs a few. Further ones wait to be accepted. Attach
/// and exec sessions do not count: they have their own limits, so they never delay other requests.
const CLIENTS_MAX: usize = 64;
const READ_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Clients {
    clients: Vec<Client>,
    next_id: u64,
}

struct Client {
    id: u64,
    stream: UnixStream,
    /// Start of an incomplete request.
    unparsed: Vec<u8>,
    /// Descriptors that have arrived for the next request.
    descriptors: Vec<OwnedFd>,
    is_session: bool,
    /// Number of requests that wait for the container's exit.
    exit_wait_count: usize,
}

/// A request of a connection.
pub(super) struct ClientRequest {
    /// ID of the connection, for the reply.
    pub(super) client_id: u64,
    pub(super) request: Request,
    pub(super) descriptors: Vec<OwnedFd>,
}

impl Clients {
    pub(super) fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.clients.iter().map(|client| client.stream.as_fd())
    }

    pub(super) fn has_room(&self) -> bool {
        let counted = self.clients.iter().filter(|client| !client.is_session);
        counted.count() < CLIENTS_MAX
    }

    pub(super) fn is_connected(&self, id: u64) -> bool {
        self.clients.iter().any(|client| client.id == id)
    }

    fn client_mut(&mut self, id: u64) -> Option<&mut Client> {
        self.clients.iter_mut().find(|client| client.id == id)
    }

    pub(super) fn mark_as_session(&mut self, id: u64) {
        if let Some(client) = self.client_mut(id) {
            client.is_session = true;
        }
    }

    /// Accepts waiting connections up to the limit. Closes those of other users than root and this
    /// one, and those that fail; their clients notice that.
    pub(super) fn accept(&mut self, listener: &UnixListener) {
        while self.has_room()
            && let Ok((stream, _)) = listener.accept()
        {
            let own_uid = rustix::process::geteuid();
            let is_authorized = rustix::net::sockopt::socket_peercred(&stream)
                .is_ok_and(|peer| peer.uid == own_uid || peer.uid.is_root());
            if is_authorized && stream.set_nonblocking(true).is_ok() {
                let id = self.next_id;
                self.next_id += 1;
                self.clients.push(Client {
                    id,
                    stream,
                    unparsed: Vec::new(),
                    descriptors: Vec::new(),
                    is_session: false,
                    exit_wait_count: 0,
                });
            }
        }
    }

    /// Returns the complete requests that have arrived, and removes closed or invalid connections.
    pub(super) fn read(&mut self) -> Vec<ClientRequest> {
        let mut requests = Vec::new();
        self.clients.retain_mut(|client| client.read(&mut requests).is_ok());
        requests
    }

    /// Sends a reply. A client that does not read is disconnected.
    pub(super) fn send_reply(&mut self, id: u64, reply: &Reply) {
        let line = encode_line(reply);
        self.clients.retain_mut(|client| client.id != id || client.stream.write_all(&line).is_ok());
    }

    pub(super) fn add_exit_wait(&mut self, id: u64) {
        if let Some(client) = self.client_mut(id) {
            client.exit_wait_count += 1;
        }
    }

    /// Sends `reply` once for each request that waits for the container's exit.
    pub(super) fn report_exit(&mut self, reply: &Reply) {
        let line = encode_line(reply);
        for client in &mut self.clients {
            for _ in 0..client.exit_wait_count {
                // A disconnected client finds the exit status in the container's directory.
                let _ = client.stream.write_all(&line);
            }
        }
    }
}

impl Client {
    /// Appends the complete requests that have arrived. An error means that the connection has
    /// closed, possibly after its last requests, or has sent invalid data.
    fn read(&mut self, requests: &mut Vec<ClientRequest>) -> std::io::Result<()> {
        let mut buffer = [0; READ_BYTES];
        let read_result = loop {
            match fd_socket::receive(&self.stream, &mut buffer, &mut self.descriptors) {
                Ok(0) => break Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.unparsed.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
            if self.unparsed.len() > REQUEST_BYTES_MAX
                || self.descriptors.len() > fd_socket::DESCRIPTORS_MAX
            {
                return Err(ErrorKind::InvalidData.into());
            }
        };
        let rest = match self.unparsed.iter().rposition(|byte| *byte == b'\n') {
            Some(end) => self.unparsed.split_off(end + 1),
            None => return read_result,
        };
        let lines = std::mem::replace(&mut self.unparsed, rest);
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            requests.push(ClientRequest {
                client_id: self.id,
                request: serde_json::from_slice(line)?,
                descriptors: std::mem::take(&mut self.descriptors),
            });
        }
        read_result
    }
}
