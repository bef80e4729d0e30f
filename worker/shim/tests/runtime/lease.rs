//! A file lease, which blocks every process that opens or executes the file.
#![allow(unsafe_code, reason = "no crate offers file leases")]

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Blocks other processes until it is dropped, or for the time in `/proc/sys/fs/lease-break-time`.
pub(crate) struct Lease {
    _file: File,
    /// Catches the SIGIO that announces a lease break and would otherwise terminate this process.
    _break_signal: Signal,
}

impl Lease {
    /// Takes a lease on a file that is not open. Fails on file systems without leases.
    pub(crate) fn take(path: &Path) -> std::io::Result<Self> {
        let break_signal = signal(SignalKind::io())?;
        let file = File::open(path)?;
        // SAFETY: `F_SETLEASE` takes no pointers, and `file` keeps the descriptor open.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK) };
        if result == -1 {
            return Err(std::io::Error::last_os_error());
        }
        Ok(Self { _file: file, _break_signal: break_signal })
    }
}
