//! The destinations of a container's output: files, and a log server.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use rustix::event::PollFd;

use super::record::Records;
use super::sender::Sender;
use super::writer::Writer;
use crate::spec::LogOptions;
use crate::syscall::{self, Forked};

/// Maximum size of a message to the process that writes files, in bytes.
pub(super) const BATCH_BYTES_MAX: usize = 64 << 10;

/// Maximum time for sending the remaining records after the container has exited, as in Docker.
const FINISH_TIMEOUT_MS: u64 = 10_000;

/// Passes the records of a container to all of its destinations.
#[derive(Debug)]
pub(crate) struct OutputLog {
    /// `None` if `files_max` is zero, or if a separate process writes the files.
    files: Option<Writer>,
    /// Sends to the log server, or to the process that writes the files.
    sender: Option<Sender>,
}

impl OutputLog {
    /// Opens the destinations. `pid` identifies the container in messages to syslog.
    pub(crate) fn open(dir: PathBuf, options: &LogOptions, pid: i32) -> rustix::io::Result<Self> {
        let mut files = (options.files_max > 0).then(|| Writer::new(dir, options));
        // A buffer selects non-blocking mode, in which the container never waits for its logs.
        let sender = match (&options.receiver, options.buffer_bytes) {
            (Some(receiver), buffer_bytes) => Some(Sender::to_server(receiver, buffer_bytes, pid)),
            // Without a server, the buffer is before the disk, so the writer moves to a process.
            (None, Some(buffer_bytes)) => {
                let socket = files.take().map(start_writer).transpose()?;
                socket.map(|socket| Sender::to_process(socket, buffer_bytes))
            }
            (None, None) => None,
        };
        Ok(Self { files, sender })
    }

    pub(crate) fn write(&mut self, timestamp_ns: u64, records: &Records) {
        if let Some(files) = &mut self.files {
            files.write(timestamp_ns, records.as_bytes());
        }
        if let Some(sender) = &mut self.sender {
            sender.add(records.as_bytes());
        }
    }

    /// Whether more output can be accepted. If not, the container waits for the log server.
    pub(crate) fn has_room(&self) -> bool {
        self.sender.as_ref().is_none_or(Sender::has_room)
    }

    /// The descriptor to poll before the next [`Self::advance`]; `None` if there is none.
    pub(crate) fn poll_fd(&self) -> Option<PollFd<'_>> {
        self.sender.as_ref()?.poll_fd()
    }

    /// Monotonic time at which [`Self::advance`] should be called to retry a failed connection.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.sender.as_ref()?.deadline_ms()
    }

    /// Sends waiting records, without blocking.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        if let Some(sender) = &mut self.sender {
            sender.advance(now_ms);
            if let Some(dropped) = sender.take_dropped() {
                self.report_dropped(dropped);
            }
        }
    }

    /// Sends the remaining records after the container has exited, with a time limit.
    pub(crate) fn finish(&mut self) {
        let end_ms = syscall::monotonic_ms() + FINISH_TIMEOUT_MS;
        // The sender is closed only after the notice about dropped lines, which it also sends.
        let dropped = self.sender.as_mut().map_or(0, |sender| sender.flush(end_ms));
        if dropped > 0 {
            self.report_dropped(dropped);
        }
        if let Some(sender) = self.sender.take() {
            sender.close(end_ms);
        }
    }

    /// Frees memory that is only needed while there is output.
    pub(crate) fn shrink(&mut self) {
        if let Some(sender) = &mut self.sender {
            sender.shrink();
        }
    }

    /// Adds a notice about missing lines to all destinations.
    fn report_dropped(&mut self, dropped: u64) {
        let text = format!(
            "{dropped} lines were dropped, because the log driver was too slow or not reachable"
        );
        let now = syscall::now_ns();
        self.write(now, &Records::notice(now, &text));
    }
}

/// Starts a process that writes files, so that a slow disk delays neither the container nor the
/// shim. It exits when the returned socket is closed, and the shim's main loop reaps it.
fn start_writer(mut writer: Writer) -> rustix::io::Result<OwnedFd> {
    let (ours, theirs) = syscall::message_channel()?;
    syscall::set_nonblocking(&ours)?;
    if let Forked::Parent(_) = syscall::fork()? {
        return Ok(ours);
    }
    // Inherited pipes would keep their readers waiting. After any error this process exits, and the
    // sender counts the records that it cannot send.
    if syscall::close_all_but(&[theirs.as_fd()]).is_ok() {
        let mut batch = vec![0; BATCH_BYTES_MAX];
        loop {
            match rustix::io::read(&theirs, &mut batch[..]) {
                Ok(count @ 1..) => writer.write(syscall::now_ns(), &batch[..count]),
                Err(rustix::io::Errno::INTR) => {}
                Ok(0) | Err(_) => break,
            }
        }
    }
    syscall::exit_now(0)
}
