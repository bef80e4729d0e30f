//! Copies the container's output from its pipes to its log and to attached clients.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;

use super::attach::{AttachedClient, AttachedClients};
use crate::log::{LineSplitter, OutputLog, Records, Stream};
use crate::syscall;

/// Bytes per read, the default size of a pipe.
const READ_BYTES: usize = 64 << 10;
/// Size to which a pipe grows after a read has filled the buffer, so the container rarely waits.
const LARGE_PIPE_BYTES: usize = 1 << 20;

/// One of the container's output streams.
pub(super) struct Output {
    /// The pipe or the terminal; `None` after all writers have closed it.
    pipe: Option<OwnedFd>,
    splitter: LineSplitter,
    /// Whether growing the pipe to [`LARGE_PIPE_BYTES`] has been tried.
    tried_to_grow: bool,
}

/// Memory for copying output. The supervisor frees it after a pause, as most containers are quiet.
#[derive(Default)]
pub(super) struct Buffers {
    bytes: Vec<u8>,
    records: Records,
}

impl Output {
    pub(super) fn new(pipe: OwnedFd, stream: Stream) -> rustix::io::Result<Self> {
        syscall::set_nonblocking(&pipe)?;
        Ok(Self { pipe: Some(pipe), splitter: LineSplitter::new(stream), tried_to_grow: false })
    }

    pub(super) fn pipe(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(|pipe| pipe.as_fd())
    }

    /// Sends a new client the incomplete line, such as a prompt. The complete ones are in the log.
    pub(super) fn send_incomplete_line(&self, client: &mut AttachedClient) {
        client.write(self.splitter.stream(), self.splitter.partial_line());
    }

    /// Copies the output of one read. Returns its size in bytes; 0 without data, also at the end.
    pub(super) fn copy_once(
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
            Ok(count @ 1..) => {
                if count >= READ_BYTES && !self.tried_to_grow {
                    self.tried_to_grow = true;
                    // This fails for a terminal, or if the user's pipes have reached their limit.
                    let _ = rustix::pipe::fcntl_setpipe_size(pipe, LARGE_PIPE_BYTES);
                }
                attached.write(self.splitter.stream(), bytes);
                let now_ns = syscall::now_ns();
                // Complete lines become records of the log. The splitter keeps the rest.
                self.splitter.push(now_ns, bytes, records);
                log.write(now_ns, records);
                records.clear();
                return count;
            }
            Err(Errno::AGAIN | Errno::INTR) => {}
            // A terminal reports its end as an error.
            Ok(0) | Err(_) => self.pipe = None,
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
        // A terminal has no pipe size, and buffers less than a large pipe.
        let pipe_bytes = self.pipe().and_then(|pipe| rustix::pipe::fcntl_getpipe_size(pipe).ok());
        let mut bytes_left = pipe_bytes.unwrap_or(LARGE_PIPE_BYTES);
        // At most one pipe buffer is read: if the container has passed the pipe to another
        // container, that one can keep it open and write forever.
        while bytes_left > 0 {
            match self.copy_once(buffers, log, attached) {
                0 => break,
                count => bytes_left = bytes_left.saturating_sub(count),
            }
        }
        let now_ns = syscall::now_ns();
        self.splitter.finish(now_ns, &mut buffers.records);
        log.write(now_ns, &buffers.records);
        buffers.records.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::LogOptions;

    /// A container can pass its output to another one, which continues to write.
    #[test]
    fn drain_ends_despite_endless_output() {
        let dir = tempfile::tempdir().unwrap();
        let pid = 1; // It is only used for syslog.
        let mut log = OutputLog::open(dir.path().to_owned(), &LogOptions::default(), pid).unwrap();
        let endless = std::fs::File::open("/dev/zero").unwrap();
        let mut output = Output::new(endless.into(), Stream::Stdout).unwrap();
        output.drain(&mut Buffers::default(), &mut log, &mut AttachedClients::default());
        assert!(std::fs::read_dir(dir.path()).unwrap().count() > 0, "a log file is written");
    }
}
