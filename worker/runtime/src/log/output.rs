//! The destinations of a container's output: files, and a log server.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use rustix::event::PollFd;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

use super::record::Records;
use super::sender::Sender;
use super::writer::Writer;
use crate::spec::LogOptions;
use crate::syscall::{self, Forked};

/// Maximum size of a message to the process that writes files, in bytes.
pub(super) const BATCH_BYTES_MAX: usize = 64 << 10;

/// Maximum time for sending the remaining records after the container has exited, as in Docker.
const FINISH_MS: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct OutputLog {
    /// `None` if no files are kept, or if a separate process writes them.
    files: Option<Writer>,
    /// Sends to the log server, or to the process that writes the files.
    sender: Option<Sender>,
}

impl OutputLog {
    /// Opens the destinations. `pid` identifies the container in messages to syslog.
    pub(crate) fn open(dir: PathBuf, options: &LogOptions, pid: i32) -> rustix::io::Result<Self> {
        let keeps_files = options.files_max > 0;
        let mut files = keeps_files.then(|| Writer::new(dir, options));
        // A buffer selects non-blocking mode, in which the container never waits for its logs.
        let buffer = options.buffer_bytes;
        let sender = match (&options.receiver, buffer) {
            (Some(receiver), _) => Some(Sender::to_server(receiver, buffer, pid)),
            // Without a server, the buffer is between the container and the disk.
            (None, Some(buffer)) => match files.take() {
                Some(files) => Some(Sender::to_process(start_writer(files)?, buffer)),
                None => None,
            },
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

    /// Whether more output can be accepted. If not, the container has to wait for the server.
    pub(crate) fn has_room(&self) -> bool {
        self.sender.as_ref().is_none_or(Sender::has_room)
    }

    /// The event after which [`Self::advance`] can send more, if it waits for one.
    pub(crate) fn event(&self) -> Option<PollFd<'_>> {
        self.sender.as_ref()?.event()
    }

    /// Monotonic time at which [`Self::advance`] should be called to retry a failed connection.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.sender.as_ref()?.deadline_ms()
    }

    /// Sends waiting records, without waiting for the server.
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
        let end_ms = syscall::monotonic_ms() + FINISH_MS;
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
/// shim. It exits when the returned socket is closed.
fn start_writer(mut writer: Writer) -> rustix::io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC;
    let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    rustix::io::ioctl_fionbio(&ours, true)?;
    if let Forked::Parent(_) = syscall::fork()? {
        return Ok(ours);
    }
    // The other descriptors belong to the shim and the container.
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
