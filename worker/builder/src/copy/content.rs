//! Copies the content of a directory with two threads, because creating files takes most of the
//! time of a copy. The calling thread walks the directory, and passes batches of files to a helper.

use std::io;
use std::panic::resume_unwind;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use archive::Node;
use rustix::fs::{FileType, OFlags};

use super::Copier;
use crate::error::Error;
use crate::selection::is_excluded;
use crate::walk::{AnyFile, Next, walk};

/// Number of files that a thread copies in a row. With fewer, the threads often wait for the lock
/// of the same directory.
const BATCH_FILES_MAX: usize = 128;

/// Regular files without hard links, and their paths in existing directories. They can be copied in
/// any order.
type Batch = Vec<(AnyFile, Vec<u8>)>;

impl Copier<'_> {
    /// Copies everything in a directory. A destination that cannot be opened is created.
    pub(super) fn copy_content(&mut self, dir: &AnyFile, destination: &str) -> Result<(), Error> {
        if let Ok(existing) = self.target.open(destination, OFlags::PATH)
            && !Node::new(existing).is_ok_and(|node| node.is_directory())
        {
            return Err(Error::Refused(format!("cannot copy to non-directory: {destination}")));
        }
        self.create_directories(destination)?;
        let mut helper = Copier::new(self.target, self.owner)?;
        helper.mode.clone_from(&self.mode);
        helper.room = self.room.clone();
        let (sender, receiver) = sync_channel(1);
        let work = move || receiver.iter().try_for_each(|batch| helper.copy_batch(batch));
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .spawn_scoped(scope, work)
                .map_err(|error| Error::file("copy to", destination.as_ref(), error))?;
            let own_result = self.walk_and_copy(dir, destination, &sender);
            // This ends the helper. Its error has priority, because it only interrupts the walk.
            drop(sender);
            let helper_result = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            helper_result.and(own_result)
        })
    }

    /// Like [`Self::copy_content`], and passes a batch to the helper if its queue has room.
    fn walk_and_copy(
        &mut self,
        dir: &AnyFile,
        destination: &str,
        batches: &SyncSender<Batch>,
    ) -> Result<(), Error> {
        // The exclude patterns are moved out of `self`, which the walk's closure borrows mutably.
        let excluded = std::mem::take(&mut self.excluded);
        let mut batch = Batch::new();
        let mut copy_result = Ok(());
        let walked = walk(dir, &mut |relative, file| {
            if is_excluded(&excluded, relative, file)? {
                return Ok(Next::Skip);
            }
            let path = [destination.as_bytes(), b"/", relative].concat();
            // Only this copier knows the hard links, also those to a file that `path` replaces.
            let has_links = file.stat().st_nlink > 1 || self.inodes_by_path.contains_key(&path);
            if file.kind() == FileType::RegularFile && !has_links {
                batch.push((file.clone(), path));
            } else {
                copy_result = self.copy_entry(file, &path);
            }
            if batch.len() == BATCH_FILES_MAX {
                match batches.try_send(std::mem::take(&mut batch)) {
                    Ok(()) => {}
                    Err(TrySendError::Full(batch)) => copy_result = self.copy_batch(batch),
                    // The helper has failed. Joining it returns the reason.
                    Err(TrySendError::Disconnected(_)) => {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                }
            }
            match copy_result {
                Ok(()) => Ok(Next::Enter),
                // This only ends the walk: `copy_result` has the reason.
                Err(_) => Err(io::ErrorKind::Interrupted.into()),
            }
        });
        self.excluded = excluded;
        copy_result?;
        walked.map_err(|error| Error::file("read", destination.as_ref(), error))?;
        self.copy_batch(batch)
    }

    fn copy_batch(&mut self, batch: Batch) -> Result<(), Error> {
        batch.into_iter().try_for_each(|(file, path)| self.copy_entry(&file, &path))
    }
}
