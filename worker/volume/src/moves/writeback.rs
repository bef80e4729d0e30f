//! Writes a copy to disk while it arrives. Linux would begin only after half a minute, or with
//! gigabytes.

use std::fs::File;
use std::io::{self, Read};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Builder, Scope, ScopedJoinHandle};

/// Input after which a sync begins, in bytes. More frequent ones delay the creation of small files.
const UNSYNCED_BYTES_MAX: usize = 32 << 20;

/// Input that makes a thread sync a file system from time to time, and once more when it is
/// dropped.
pub(super) struct Writeback<R> {
    input: R,
    unsynced_bytes: usize,
    requests: SyncSender<()>,
}

impl<R> Writeback<R> {
    /// Wraps `input`, and starts the thread that syncs `disk`. The thread ends with its first
    /// error.
    pub(super) fn start<'s>(
        scope: &'s Scope<'s, '_>,
        disk: &'s File,
        input: R,
    ) -> io::Result<(Self, ScopedJoinHandle<'s, io::Result<()>>)> {
        let (requests, requested) = sync_channel(1);
        let builder = Builder::new().name("volume sync".to_owned());
        let thread = builder.spawn_scoped(scope, move || {
            requested.iter().try_for_each(|()| sync(disk))?;
            sync(disk)
        })?;
        let writeback = Self { input, unsynced_bytes: 0, requests };
        Ok((writeback, thread))
    }
}

impl<R: Read> Read for Writeback<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.unsynced_bytes += length;
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            // A request is already waiting, or the thread has an error for its owner.
            let _ = self.requests.try_send(());
        }
        Ok(length)
    }
}

/// Reports the errors of all writes since the descriptor was opened, each one once.
pub(super) fn sync(disk: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(disk)?)
}
