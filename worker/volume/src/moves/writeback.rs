//! Syncs the copy of a moving volume while it arrives, because the service is stopped during the
//! last sync. On its own, Linux only writes after half a minute, or when gigabytes are dirty.

use std::fs::File;
use std::io::{self, Read};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Builder, Scope, ScopedJoinHandle};

/// Bytes of input after which a sync begins. More frequent syncs slow the creation of small files.
const UNSYNCED_BYTES_MAX: usize = 32 << 20;

/// A reader that makes a thread sync a file system after every [`UNSYNCED_BYTES_MAX`] bytes, and
/// once more when the reader is dropped.
pub(super) struct Writeback<R> {
    input: R,
    unsynced_bytes: usize,
    sync_requests: SyncSender<()>,
}

impl<R> Writeback<R> {
    /// Wraps `input`, and starts the thread that syncs `disk`. `disk` is any open file of
    /// the file system. The thread ends with its first error.
    pub(super) fn start<'s>(
        scope: &'s Scope<'s, '_>,
        disk: &'s File,
        input: R,
    ) -> io::Result<(Self, ScopedJoinHandle<'s, io::Result<()>>)> {
        let (sync_requests, receiver) = sync_channel(1);
        let builder = Builder::new().name("volume sync".to_owned());
        let thread = builder.spawn_scoped(scope, move || {
            receiver.iter().try_for_each(|()| sync(disk))?;
            sync(disk) // The last one, after the reader was dropped.
        })?;
        let writeback = Self { input, unsynced_bytes: 0, sync_requests };
        Ok((writeback, thread))
    }
}

impl<R: Read> Read for Writeback<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.unsynced_bytes += length;
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            // Fails if a request already waits, or if the thread has failed, which `join` reports.
            let _ = self.sync_requests.try_send(());
        }
        Ok(length)
    }
}

/// Syncs the file system of `disk`. Linux reports a write error only to the first sync after it,
/// so no result may be dropped.
pub(super) fn sync(disk: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(disk)?)
}
