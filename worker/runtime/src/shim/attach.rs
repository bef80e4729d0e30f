//! Clients that are attached to the container's main program, as by `docker attach`.
//!
//! A client sends two pipes for the output, and a socket on which it receives the program's input
//! descriptor. Output that does not fit into a pipe is a *backlog*, which either blocks the program
//! or disconnects the client.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use super::clients::Clients;
use crate::control::{ATTACHED_MAX, Reply};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::log::Stream;
use crate::syscall::{self, Forked};

/// The connected clients. Each receives a copy of the output.
#[derive(Default)]
pub(super) struct AttachedClients {
    all: Vec<AttachedClient>,
}

pub(super) struct AttachedClient {
    /// ID of its connection in [`Clients`].
    id: u64,
    stdout: OutputCopy,
    stderr: OutputCopy,
    /// The client closes its end of this socket when its input ends.
    input_socket: OwnedFd,
    /// Whether the program's input ends with that of the client.
    pub(super) ends_input: bool,
    /// Whether the program waits when this client reads slowly. If not, the client is disconnected.
    pub(super) blocks_program: bool,
}

/// A copy of an output stream.
struct OutputCopy {
    pipe: OwnedFd,
    /// Output for which the pipe has no room.
    backlog: Vec<u8>,
}

impl AttachedClients {
    pub(super) fn add(&mut self, client: AttachedClient) -> Result<()> {
        if self.all.len() >= ATTACHED_MAX {
            let reason = format!("the limit of {ATTACHED_MAX} attached clients is reached");
            return Err(RuntimeError::refuse(Step::Stdio, "attach", reason));
        }
        self.all.push(client);
        Ok(())
    }

    pub(super) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        for client in &mut self.all {
            client.write(stream, bytes);
        }
    }

    /// Whether no client has a backlog.
    pub(super) fn may_read_output(&self) -> bool {
        !self.all.iter().any(AttachedClient::has_backlog)
    }

    /// The poll events after which [`Self::advance`] has work to do.
    pub(super) fn events(&self) -> impl Iterator<Item = PollFd<'_>> {
        let inputs = self
            .all
            .iter()
            .filter(|client| client.ends_input)
            .map(|client| PollFd::new(&client.input_socket, PollFlags::IN));
        inputs.chain(self.full_pipes())
    }

    fn full_pipes(&self) -> impl Iterator<Item = PollFd<'_>> {
        let copies = self.all.iter().flat_map(|client| [&client.stdout, &client.stderr]);
        let full = copies.filter(|copy| !copy.backlog.is_empty());
        full.map(|copy| PollFd::new(&copy.pipe, PollFlags::OUT))
    }

    /// Writes waiting output, and removes clients that are too slow or have disconnected. Returns
    /// whether one of them has ended the program's input.
    pub(super) fn advance(&mut self, connections: &mut Clients) -> bool {
        let mut ends_program_input = false;
        self.all.retain_mut(|client| {
            let has_backlog = client.flush();
            let is_too_slow = has_backlog && !client.blocks_program;
            if is_too_slow {
                connections.send_reply(client.id, &Reply::Disconnected);
            }
            let is_connected = !is_too_slow && connections.is_connected(client.id);
            if client.ends_input && (!is_connected || is_closed(&client.input_socket)) {
                // The end is reported only once.
                client.ends_input = false;
                ends_program_input = true;
            }
            is_connected
        });
        ends_program_input
    }

    /// Writes the remaining output after the container has exited, and closes the pipes. The shim
    /// must not wait for slow clients, so a forked process writes the rest. Errors lose that rest.
    pub(super) fn finish(&mut self) {
        self.flush_and_drop_finished();
        if !self.all.is_empty()
            && let Ok(Forked::Child) = syscall::fork()
        {
            self.write_backlogs_blocking();
            syscall::exit_now(0);
        }
        self.all.clear();
    }

    fn flush_and_drop_finished(&mut self) {
        self.all.retain_mut(AttachedClient::flush);
    }

    fn write_backlogs_blocking(&mut self) {
        let client_descriptors: Vec<BorrowedFd<'_>> = self
            .all
            .iter()
            .flat_map(|client| [&client.stdout.pipe, &client.stderr.pipe, &client.input_socket])
            .map(AsFd::as_fd)
            .collect();
        // The other descriptors belong to the shim.
        if syscall::close_all_but(&client_descriptors).is_err() {
            return;
        }
        while !self.all.is_empty() {
            let mut full: Vec<_> = self.full_pipes().collect();
            if poll(&mut full, None).is_err_and(|errno| errno != Errno::INTR) {
                return;
            }
            self.flush_and_drop_finished();
        }
    }
}

impl AttachedClient {
    /// Creates a client from the descriptors of
    /// [`Request::Attach`](crate::control::Request::Attach), and sends it the program's input.
    pub(super) fn new(
        id: u64,
        descriptors: Vec<OwnedFd>,
        program_input: Option<BorrowedFd<'_>>,
    ) -> Result<Self> {
        let descriptors = <[OwnedFd; 3]>::try_from(descriptors);
        let [stdout, stderr, input_socket] = descriptors.map_err(|received| {
            let reason = format!("{} descriptors instead of 3", received.len());
            RuntimeError::refuse(Step::Stdio, "attach", reason)
        })?;
        if let Some(program_input) = program_input {
            // A descriptor can only be sent along with data, here an arbitrary byte.
            fd_socket::send(&input_socket, &[0], &[program_input]).during(Step::Stdio, "attach")?;
        }
        Ok(Self {
            id,
            stdout: OutputCopy::new(stdout)?,
            stderr: OutputCopy::new(stderr)?,
            input_socket,
            ends_input: false,
            blocks_program: false,
        })
    }

    pub(super) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        match stream {
            Stream::Stdout => self.stdout.write(bytes),
            Stream::Stderr | Stream::Notice => self.stderr.write(bytes),
        }
    }

    fn has_backlog(&self) -> bool {
        !self.stdout.backlog.is_empty() || !self.stderr.backlog.is_empty()
    }

    /// Writes waiting output. Returns whether some is left.
    fn flush(&mut self) -> bool {
        for copy in [&mut self.stdout, &mut self.stderr] {
            let backlog = std::mem::take(&mut copy.backlog);
            copy.write(&backlog);
        }
        self.has_backlog()
    }
}

impl OutputCopy {
    fn new(pipe: OwnedFd) -> Result<Self> {
        syscall::set_nonblocking(&pipe).during(Step::Stdio, "attach")?;
        Ok(Self { pipe, backlog: Vec::new() })
    }

    fn write(&mut self, mut bytes: &[u8]) {
        while self.backlog.is_empty() && !bytes.is_empty() {
            match rustix::io::write(&self.pipe, bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                // The client has closed the pipe.
                Err(_) => return,
            }
        }
        self.backlog.extend_from_slice(bytes);
    }
}

/// Clients send no data, so a readable socket is closed. So is one that cannot be polled.
fn is_closed(socket: &OwnedFd) -> bool {
    let no_wait = syscall::timespec_of_ms(0);
    poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&no_wait)) != Ok(0)
}
