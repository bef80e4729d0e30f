//! Copies the container's output from its pipes to its log and to attached clients.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;

use super::attach::{AttachedClient, AttachedClients};
use crate::log::{LineSplitter, OutputLog, Records, Stream};
use crate::syscall;

/// Bytes per read, the default size of a pipe.
const READ_BYTES: usize = 64 << 10;
/// Size of the pipe of a container that writes much. It then rarely waits for the shim.
const LARGE_PIPE_BYTES: usize = 1 << 20;

/// One of the container's output streams.
pub(super) struct Output {
    /// `None` after all writers have closed it.
    pipe: Option<OwnedFd>,
    splitter: LineSplitter,
    /// Whether growing the pipe to [`LARGE_PIPE_BYTES`] has been tried.
    tried_to_grow: bool,
}

/// Memory for copying output. Freed between writes, because most containers write rarely.
#[derive(Default)]
pub(super) struct Buffers {
    bytes: Vec<u8>,
    records: Records,
}

impl Output {
    pub(super) fn new(pipe: OwnedFd, stream: Stream) -> rustix::io::Result<Self> {
        rustix::io::ioctl_fionbio(&pipe, true)?;
        Ok(Self { pipe: Some(pipe), splitter: LineSplitter::new(stream), tried_to_grow: false })
    }

    pub(super) fn pipe(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(|pipe| pipe.as_fd())
    }

    /// Sends a new client the incomplete line, such as a prompt. The complete ones are in the log.
    pub(super) fn send_incomplete_line(&self, client: &mut AttachedClient) {
        client.write(self.splitter.stream(), self.splitter.begun());
    }

    /// Copies the output that one read returns. Returns its size in bytes; 0 if there is none.
    pub(super) fn pump(
        &mut self,
        buffers: &mut Buffers,
        log: &mut OutputLog,
        attached: &mut AttachedClients,
    ) -> usize {
        let Some(pipe) = &self.pipe else { return 0 };
        let Buffers { bytes, records } = buffers;
        bytes.clear();
        bytes.reserve(READ_BYTES);
        match rustix::io::read(pipe, rustix::buffer::spare_capacity(bytes)) {
            Ok(0) => self.pipe = None,
            Ok(count) => {
                if count >= READ_BYTES && !self.tried_to_grow {
                    self.tried_to_grow = true;
                    // This fails for a terminal, or if the user's pipes have reached their limit.
                    let _ = rustix::pipe::fcntl_setpipe_size(pipe, LARGE_PIPE_BYTES);
                }
                attached.write(self.splitter.stream(), bytes);
                let now = syscall::now_ns();
                // Complete lines become records of the log. The splitter keeps the rest.
                self.splitter.take(now, bytes, records);
                log.write(now, records);
                records.clear();
                return count;
            }
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(_) => self.pipe = None,
        }
        0
    }

    /// Copies the remaining output after the container has exited.
    pub(super) fn drain(
        &mut self,
        buffers: &mut Buffers,
        log: &mut OutputLog,
        attached: &mut AttachedClients,
    ) {
        let size = self.pipe().map(rustix::pipe::fcntl_getpipe_size);
        // A terminal has no pipe size, and buffers less than a large pipe.
        let mut bytes_left = size.and_then(Result::ok).unwrap_or(LARGE_PIPE_BYTES);
        // At most one pipe buffer is read: if the container has passed the pipe to another
        // container, that one can keep it open and write forever.
        while let count @ 1.. = self.pump(buffers, log, attached)
            && bytes_left > count
        {
            bytes_left -= count;
        }
        let now = syscall::now_ns();
        self.splitter.finish(now, &mut buffers.records);
        log.write(now, &buffers.records);
        buffers.records.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::LogOptions;

    /// A container can pass its output to another one, which continues to write.
    #[test]
    fn endless_output_does_not_prevent_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let pid = 1;
        let mut log = OutputLog::open(dir.path().to_owned(), &LogOptions::default(), pid).unwrap();
        let endless = std::fs::File::open("/dev/zero").unwrap();
        let mut output = Output::new(endless.into(), Stream::Stdout).unwrap();
        output.drain(&mut Buffers::default(), &mut log, &mut AttachedClients::default());
        assert!(std::fs::read_dir(dir.path()).unwrap().count() > 0, "a log file is written");
    }
}
