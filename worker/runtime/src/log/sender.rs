//! Sends records to a log server, or to a child process that writes the log files. Never blocks.
//!
//! While the server is slow, the container waits. If it has a buffer (`buffer_bytes`), and while
//! the server is not reachable, a limited number of records is kept and others are dropped.

use std::os::fd::OwnedFd;

use rustix::event::{PollFd, poll};
use rustix::io::Errno;

use super::connection::Connection;
use super::format::Encoder;
use super::output::BATCH_BYTES_MAX;
use super::record::{self, HEADER_BYTES};
use crate::spec::{LogAddress, LogReceiver};
use crate::syscall::{monotonic_ms, timespec_of_ms};

/// Size of the queue in bytes at which the container starts to wait for the server.
const BLOCKING_BYTES_MAX: usize = 64 << 10;
/// Size in bytes of the records that are kept while the server is not reachable.
const UNREACHABLE_BYTES_MAX: u64 = types::log_driver::BUFFER_DEFAULT;
/// Delay between attempts to connect.
const RETRY_MS: u64 = 1000;
/// Time without progress after which no more records are sent for a container that has exited.
const FLUSH_STALLED_MS: u64 = 2000;
/// Maximum number of messages that are sent before the shim turns to its other work.
const TURN_MESSAGES_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Sender {
    /// The log server. `None` for the process that writes files, which receives raw records.
    server: Option<(LogAddress, Encoder)>,
    connection: Option<Connection>,
    /// Waiting records, from the offset `head` on.
    queue: Vec<u8>,
    head: usize,
    /// The message that is being sent.
    message: Vec<u8>,
    sent_bytes: usize,
    /// Whether the container waits for a slow server, instead of losing records.
    is_blocking: bool,
    queue_bytes_max: usize,
    /// Records that did not fit into the queue or into a datagram.
    dropped_records: u64,
    retry_at_ms: Option<u64>,
}

impl Sender {
    /// Creates a sender for the container with this PID. Without a buffer, the container may wait.
    pub(super) fn to_server(receiver: &LogReceiver, buffer_bytes: Option<u64>, pid: i32) -> Self {
        let server = (receiver.address.clone(), Encoder::new(receiver, pid));
        Self::new(Some(server), None, buffer_bytes)
    }

    pub(super) fn to_process(socket: OwnedFd, buffer_bytes: u64) -> Self {
        let connection = Connection::to_process(socket);
        Self::new(None, Some(connection), Some(buffer_bytes))
    }

    fn new(
        server: Option<(LogAddress, Encoder)>,
        connection: Option<Connection>,
        buffer_bytes: Option<u64>,
    ) -> Self {
        let queue_bytes_max = buffer_bytes.unwrap_or(UNREACHABLE_BYTES_MAX);
        Self {
            server,
            connection,
            queue: Vec::new(),
            head: 0,
            message: Vec::new(),
            sent_bytes: 0,
            is_blocking: buffer_bytes.is_none(),
            queue_bytes_max: usize::try_from(queue_bytes_max).unwrap_or(usize::MAX),
            dropped_records: 0,
            retry_at_ms: None,
        }
    }

    /// Adds encoded records, and drops those that do not fit.
    pub(super) fn add(&mut self, mut records: &[u8]) {
        if self.may_wait() || self.queued_bytes() + records.len() <= self.queue_bytes_max {
            self.queue.extend_from_slice(records);
            return;
        }
        while let Some((_, text)) = record::parse_first(records) {
            let (record, rest) = records.split_at(HEADER_BYTES + text.len());
            // An empty queue accepts even a record that exceeds the limit.
            let is_empty = self.queued_bytes() == 0;
            if is_empty || self.queued_bytes() + record.len() <= self.queue_bytes_max {
                self.queue.extend_from_slice(record);
            } else {
                self.dropped_records += 1;
            }
            records = rest;
        }
    }

    /// Whether the container waits if the server is slow. It never waits for an unreachable one.
    fn may_wait(&self) -> bool {
        self.is_blocking
            && self.connection.as_ref().is_some_and(|connection| connection.is_reachable)
    }

    /// Whether more records can be added. If not, the container has to wait.
    pub(super) fn has_room(&self) -> bool {
        !self.may_wait() || self.queued_bytes() < BLOCKING_BYTES_MAX
    }

    fn queued_bytes(&self) -> usize {
        self.queue.len() - self.head
    }

    fn is_idle(&self) -> bool {
        self.message.is_empty() && self.queued_bytes() == 0
    }

    /// The descriptor to poll before [`Self::advance`] can continue.
    pub(super) fn poll_fd(&self) -> Option<PollFd<'_>> {
        if self.is_idle() { None } else { self.connection.as_ref().map(Connection::poll_fd) }
    }

    /// Monotonic time of the next attempt to connect, if records wait for one.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        if self.is_idle() { None } else { self.retry_at_ms }
    }

    /// Sends waiting records until the server accepts no more.
    pub(super) fn advance(&mut self, now_ms: u64) {
        if self.retry_at_ms.is_some_and(|at_ms| at_ms > now_ms) {
            return;
        }
        self.retry_at_ms = None;
        for _ in 0..TURN_MESSAGES_MAX {
            if self.is_idle() {
                return;
            }
            match self.send_next() {
                Ok(()) => {}
                Err(Errno::AGAIN | Errno::INTR) => return,
                // After any error, the message is sent again from its start on a new connection.
                Err(_) => {
                    self.connection = None;
                    self.sent_bytes = 0;
                    self.retry_at_ms = Some(now_ms + RETRY_MS);
                    return;
                }
            }
        }
    }

    /// Sends a part of the current message, or of the next one.
    fn send_next(&mut self) -> rustix::io::Result<()> {
        if self.connection.is_none()
            && let Some((address, _)) = &self.server
        {
            self.connection = Some(Connection::open(address)?);
        }
        // The process that writes files cannot be connected again.
        let connection = self.connection.as_mut().ok_or(Errno::PIPE)?;
        if self.message.is_empty() {
            let waiting = &self.queue[self.head..];
            let taken_bytes = match (&self.server, record::parse_first(waiting)) {
                (Some((_, encoder)), Some((header, text))) => {
                    encoder.encode(&header, text, &mut self.message);
                    if connection.is_stream {
                        encoder.delimit(&mut self.message);
                    }
                    HEADER_BYTES + text.len()
                }
                // The process that writes files receives a batch of at least one record.
                (_, oldest) => {
                    let minimum =
                        oldest.map_or(waiting.len(), |(_, text)| HEADER_BYTES + text.len());
                    let size = record::fitting_bytes(waiting, BATCH_BYTES_MAX).max(minimum);
                    self.message.extend_from_slice(&waiting[..size]);
                    size
                }
            };
            self.head += taken_bytes;
            // The queue is compacted only when half of it was sent, so each byte moves about once.
            if self.head > self.queue.len() / 2 {
                self.queue.drain(..self.head);
                self.head = 0;
            }
        }
        let rest = &self.message[self.sent_bytes..];
        let result = match (connection.send(rest), &self.server) {
            // The message is too large for a datagram.
            (Err(Errno::MSGSIZE), Some((_, Encoder::Journald { .. }))) => {
                connection.send_as_memfd(rest)
            }
            (result, _) => result,
        };
        match result {
            Ok(count) => self.sent_bytes += count,
            // The message is too large, and can never be sent.
            Err(Errno::MSGSIZE) => {
                self.dropped_records += 1;
                self.sent_bytes = self.message.len();
            }
            Err(errno) => return Err(errno),
        }
        if self.sent_bytes >= self.message.len() {
            self.message.clear();
            self.sent_bytes = 0;
        }
        Ok(())
    }

    /// Frees the memory of a burst of output.
    pub(super) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
        self.message.shrink_to_fit();
    }

    /// Takes the number of dropped records once the queue is empty, so one notice covers them all.
    pub(super) fn take_dropped(&mut self) -> Option<u64> {
        if self.dropped_records == 0 || !self.is_idle() {
            return None;
        }
        Some(std::mem::take(&mut self.dropped_records))
    }

    /// Sends the remaining records while the server accepts some, but not longer than until
    /// `end_ms`. Returns the number of dropped ones.
    pub(super) fn flush(&mut self, end_ms: u64) -> u64 {
        let mut give_up_at_ms = end_ms;
        let mut unsent_before = usize::MAX;
        loop {
            let now_ms = monotonic_ms();
            self.advance(now_ms);
            let unsent = self.queued_bytes() + self.message.len() - self.sent_bytes;
            if unsent != unsent_before {
                give_up_at_ms = end_ms.min(now_ms + FLUSH_STALLED_MS);
                unsent_before = unsent;
            }
            match self.poll_fd() {
                Some(event) if now_ms < give_up_at_ms => wait_for(event, give_up_at_ms - now_ms),
                Some(_) | None => break,
            }
        }
        // A message to a server is one record, and one to the process is a batch of records.
        let in_message = match &self.server {
            Some(_) => u64::from(!self.message.is_empty()),
            None => record::count_records(&self.message),
        };
        let unsent_records = in_message + record::count_records(&self.queue[self.head..]);
        self.message.clear();
        self.queue.clear();
        self.head = 0;
        self.sent_bytes = 0;
        std::mem::take(&mut self.dropped_records) + unsent_records
    }

    /// Flushes and closes the connection. Waits for a process that writes files until `end_ms`.
    pub(super) fn close(mut self, end_ms: u64) {
        // No destination is left for a notice about dropped records.
        self.flush(end_ms);
        if let Some(connection) = &mut self.connection {
            let closed = connection.finish();
            if self.server.is_none() {
                // The process exits after it has read everything, which closes the connection.
                wait_for(closed, end_ms.saturating_sub(monotonic_ms()));
            }
        }
    }
}

/// Waits for an event, or for a closed connection.
fn wait_for(event: PollFd<'_>, timeout_ms: u64) {
    // After an error or a timeout, the caller continues as after the event.
    let _ = poll(&mut [event], Some(&timespec_of_ms(timeout_ms)));
}
