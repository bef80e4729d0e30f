//! Sends records to a log server without blocking the shim.
//!
//! While the server is slow, the container waits. In non-blocking mode, and while the server is not
//! reachable, a limited number of records is kept and others are dropped.

use std::os::fd::OwnedFd;

use rustix::event::{PollFd, Timespec, poll};
use rustix::io::Errno;

use super::connection::Connection;
use super::format::Encoder;
use super::output::BATCH_BYTES_MAX;
use super::record::{self, HEADER_BYTES};
use crate::spec::{LogAddress, LogReceiver};
use crate::syscall::monotonic_ms;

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

/// Sends records to a log server, or to a process that writes files.
#[derive(Debug)]
pub(super) struct Sender {
    /// The log server. `None` for the process that writes files, which receives raw records.
    server: Option<(LogAddress, Encoder)>,
    connection: Option<Connection>,
    /// Waiting records, after `head` bytes that were already sent.
    queue: Vec<u8>,
    head: usize,
    /// The message that is being sent, and the number of sent bytes.
    message: Vec<u8>,
    sent: usize,
    /// Whether the container waits for a slow server, instead of losing records.
    is_blocking: bool,
    queue_bytes_max: usize,
    /// Number of records that did not fit.
    dropped: u64,
    retry_at_ms: Option<u64>,
}

impl Sender {
    /// Without a buffer, the container waits for a slow server.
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
            sent: 0,
            is_blocking: buffer_bytes.is_none(),
            queue_bytes_max: usize::try_from(queue_bytes_max).unwrap_or(usize::MAX),
            dropped: 0,
            retry_at_ms: None,
        }
    }

    /// Adds encoded records, and drops those that do not fit.
    pub(super) fn add(&mut self, mut records: &[u8]) {
        if self.may_wait() || self.queued() + records.len() <= self.queue_bytes_max {
            self.queue.extend_from_slice(records);
            return;
        }
        while let Some((_, text)) = record::first(records) {
            let (record, rest) = records.split_at(HEADER_BYTES + text.len());
            // An empty queue accepts even a record that exceeds the limit.
            if self.queued() == 0 || self.queued() + record.len() <= self.queue_bytes_max {
                self.queue.extend_from_slice(record);
            } else {
                self.dropped += 1;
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
        !self.may_wait() || self.queued() < BLOCKING_BYTES_MAX
    }

    fn queued(&self) -> usize {
        self.queue.len() - self.head
    }

    fn is_idle(&self) -> bool {
        self.message.is_empty() && self.queued() == 0
    }

    /// The event after which [`Self::advance`] can continue.
    pub(super) fn event(&self) -> Option<PollFd<'_>> {
        if self.is_idle() { None } else { self.connection.as_ref().map(Connection::event) }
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
                Err(_) => {
                    self.connection = None;
                    self.sent = 0;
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
        let connection = self.connection.as_mut().ok_or(Errno::PIPE)?;
        if self.message.is_empty() {
            let waiting = &self.queue[self.head..];
            let taken_bytes = match (&self.server, record::first(waiting)) {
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
                    let size = record::fitting(waiting, BATCH_BYTES_MAX).max(minimum);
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
        let rest = &self.message[self.sent..];
        let sent = match (connection.send(rest), &self.server) {
            // The message is too large for a datagram.
            (Err(Errno::MSGSIZE), Some((_, Encoder::Journald { .. }))) => {
                connection.send_file(rest)
            }
            (sent, _) => sent,
        };
        match sent {
            Ok(count) => self.sent += count,
            // The message is too large, and can never be sent.
            Err(Errno::MSGSIZE) => {
                self.dropped += 1;
                self.sent = self.message.len();
            }
            Err(errno) => return Err(errno),
        }
        if self.sent >= self.message.len() {
            self.message.clear();
            self.sent = 0;
        }
        Ok(())
    }

    pub(super) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
        self.message.shrink_to_fit();
    }

    /// Takes the number of dropped records once the queue is empty, so one notice covers them all.
    pub(super) fn take_dropped(&mut self) -> Option<u64> {
        if self.dropped == 0 || !self.is_idle() {
            return None;
        }
        Some(std::mem::take(&mut self.dropped))
    }

    /// Sends the remaining records while the server accepts some, but not longer than until
    /// `end_ms`. Returns the number of dropped ones.
    pub(super) fn flush(&mut self, end_ms: u64) -> u64 {
        let mut give_up_at_ms = 0;
        let mut unsent_before = None;
        loop {
            let now_ms = monotonic_ms();
            self.advance(now_ms);
            let unsent = Some(self.queued() + self.message.len() - self.sent);
            if unsent != unsent_before {
                give_up_at_ms = end_ms.min(now_ms + FLUSH_STALLED_MS);
                unsent_before = unsent;
            }
            match self.event() {
                Some(event) if now_ms < give_up_at_ms => wait_for(event, give_up_at_ms - now_ms),
                Some(_) | None => break,
            }
        }
        // A message to a server is one record, and one to the process is a batch of records.
        let in_message = match &self.server {
            Some(_) => u64::from(!self.message.is_empty()),
            None => record::count(&self.message),
        };
        let unsent_records = in_message + record::count(&self.queue[self.head..]);
        self.message.clear();
        self.queue.clear();
        self.head = 0;
        self.sent = 0;
        std::mem::take(&mut self.dropped) + unsent_records
    }

    /// Flushes and closes the connection. Waits for a process that writes files until `end_ms`.
    pub(super) fn close(mut self, end_ms: u64) {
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
    let timeout = Timespec {
        tv_sec: i64::try_from(timeout_ms / 1000).unwrap_or(i64::MAX),
        tv_nsec: i64::try_from(timeout_ms % 1000 * 1_000_000).unwrap_or(0),
    };
    // After an error or a timeout, the caller continues as after the event.
    let _ = poll(&mut [event], Some(&timeout));
}
