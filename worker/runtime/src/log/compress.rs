//! Compresses complete log files, and reads files with and without compression.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, WaitOptions, waitpid};

use super::{compressed_name, file_name};
use crate::syscall::{self, Forked};

/// Name of the compressed file until it is complete.
const UNFINISHED: &str = "unfinished.gz";

const PLAIN_READ_BUFFER_BYTES: usize = 64 << 10;

/// Compresses files in a separate process, one at a time. A file that fills up while the previous
/// one is still being compressed stays uncompressed.
#[derive(Debug, Default)]
pub(super) struct Compressor {
    /// The read end of a pipe, which reports end of file when the compressing process has exited.
    exit_pipe: Option<OwnedFd>,
}

impl Compressor {
    /// Starts to compress the file with this number. Best effort.
    pub(super) fn start(&mut self, dir: &Path, number: u64) {
        if !self.is_running()
            && let Ok(exit_pipe) = fork_compression(dir, number)
        {
            self.exit_pipe = Some(exit_pipe);
        }
    }

    fn is_running(&self) -> bool {
        self.exit_pipe.as_ref().is_some_and(|exit_pipe| !syscall::is_readable(exit_pipe))
    }
}

/// Compresses a file in a new process. Returns a pipe that reports end of file when that exits.
fn fork_compression(dir: &Path, number: u64) -> rustix::io::Result<OwnedFd> {
    let (read_end, write_end) = pipe_with(PipeFlags::CLOEXEC)?;
    match syscall::fork()? {
        Forked::Parent(pid) => {
            // The child exits at once, and the shim inherits the grandchild, which it reaps later.
            waitpid(Pid::from_raw(pid), WaitOptions::empty())?;
            Ok(read_end)
        }
        Forked::Child => {
            // After any error, the file stays uncompressed.
            if let Ok(Forked::Child) = syscall::fork()
            // The other descriptors belong to the shim and the container.
            && syscall::close_all_but(&[write_end.as_fd()]).is_ok()
            {
                let _ = compress(dir, number);
            }
            syscall::exit_now(0)
        }
    }
}

/// Replaces a complete file by a compressed one.
pub(super) fn compress(dir: &Path, number: u64) -> io::Result<()> {
    let plain = dir.join(file_name(number));
    let unfinished = dir.join(UNFINISHED);
    let compressed = dir.join(compressed_name(number));
    let mut source = File::open(&plain)?;
    let target =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    let mut encoder = GzEncoder::new(target, Compression::fast());
    let written = io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish());
    if let Err(error) = written {
        // The disk is probably full, so the partial copy is removed. The first error is reported.
        let _ = std::fs::remove_file(&unfinished);
        return Err(error);
    }
    std::fs::rename(&unfinished, &compressed)?;
    match std::fs::remove_file(&plain) {
        // Rotation has removed the plain file in the meantime, so its copy must not stay.
        Err(error) if error.kind() == ErrorKind::NotFound => std::fs::remove_file(&compressed),
        removed => removed,
    }
}

/// A log file that is open for reading.
#[derive(Debug)]
pub(super) enum LogFile {
    Plain(BufReader<File>),
    Compressed {
        content: Box<BufReader<GzDecoder<File>>>,
        /// Number of uncompressed bytes that were read.
        offset: u64,
    },
}

impl LogFile {
    pub(super) fn open(dir: &Path, number: u64) -> io::Result<Self> {
        match File::open(dir.join(file_name(number))) {
            Ok(file) => Ok(Self::Plain(BufReader::with_capacity(PLAIN_READ_BUFFER_BYTES, file))),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                File::open(dir.join(compressed_name(number))).map(Self::compressed)
            }
            Err(error) => Err(error),
        }
    }

    fn compressed(file: File) -> Self {
        Self::Compressed { content: Box::new(BufReader::new(GzDecoder::new(file))), offset: 0 }
    }

    /// Continues at an offset of the original content.
    pub(super) fn seek(&mut self, target_offset: u64) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.seek(SeekFrom::Start(target_offset)).map(drop),
            Self::Compressed { content, offset } => {
                // A gzip stream cannot go backwards, so the file below the decoder is read again.
                if target_offset < *offset {
                    let mut file = content.get_ref().get_ref().try_clone()?;
                    file.rewind()?;
                    *self = Self::compressed(file);
                    return self.seek(target_offset);
                }
                let skipped = target_offset - *offset;
                io::copy(&mut self.take(skipped), &mut io::sink()).map(drop)
            }
        }
    }
}

impl Read for LogFile {
    #[inline] // This is called twice for each record.
    fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        match self {
            // `BufReader` has a fast path for this, which usually only copies from its buffer.
            Self::Plain(file) => file.read_exact(buffer),
            // `Take` provides the default `read_exact`, which calls `read` below.
            Self::Compressed { .. } => self.take(u64::MAX).read_exact(buffer),
        }
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(buffer),
            Self::Compressed { content, offset } => {
                let count = match content.read(buffer) {
                    Ok(count) => count,
                    // Damage from a power failure counts as end of file, as in a plain file.
                    Err(error) if is_damage(&error) => 0,
                    Err(error) => return Err(error),
                };
                *offset += count as u64;
                Ok(count)
            }
        }
    }
}

fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::InvalidInput)
}
