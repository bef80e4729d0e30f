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
    /// Copies everything in a directory.
    pub(super) fn copy_content(&mut self, from: &AnyFile, destination: &str) -> Result<(), Error> {
        let existing = self.target.open(destination, OFlags::PATH);
        if let Ok(existing) = existing
            && !Node::new(existing).is_ok_and(|node| node.is_directory())
        {
            return Err(Error::Refused(format!("cannot copy to non-directory: {destination}")));
        }
        self.create_directories(destination)?;
        let mut helper = Copier::new(self.target, self.owner, None, &[])?;
        helper.mode.clone_from(&self.mode);
        let (batches, received) = sync_channel(1);
        let work = move || received.iter().try_for_each(|batch| helper.copy_batch(batch));
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .spawn_scoped(scope, work)
                .map_err(|error| Error::file("copy to", destination.as_ref(), error))?;
            let own_result = self.walk_and_copy(from, destination, &batches);
            drop(batches);
            let helper_result = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            helper_result.and(own_result)
        })
    }

    /// Copies everything in a directory, but passes a batch to the helper if its queue has room.
    fn walk_and_copy(
        &mut self,
        directory: &AnyFile,
        destination: &str,
        batches: &SyncSender<Batch>,
    ) -> Result<(), Error> {
        // The patterns leave `self` during the walk, whose closure borrows `self` mutably.
        let excluded = std::mem::take(&mut self.excluded);
        let mut batch = Batch::new();
        let mut result = Ok(());
        let walked = walk(directory, &mut |path, node| {
            if is_excluded(&excluded, path, node)? {
                return Ok(Next::Skip);
            }
            let path = [destination.as_bytes(), b"/", path].concat();
            let has_links = node.stat().st_nlink > 1 || self.inodes_by_path.contains_key(&path);
            if node.kind() == FileType::RegularFile && !has_links {
                batch.push((node.clone(), path));
            } else {
                result = self.copy_entry(node, &path);
            }
            if batch.len() == BATCH_FILES_MAX {
                match batches.try_send(std::mem::take(&mut batch)) {
                    Ok(()) => {}
                    Err(TrySendError::Full(batch)) => result = self.copy_batch(batch),
                    // The helper has failed. Joining it returns the reason.
                    Err(TrySendError::Disconnected(_)) => {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                }
            }
            match result {
                Ok(()) => Ok(Next::Enter),
                // This only ends the walk: `result` has the reason.
                Err(_) => Err(io::ErrorKind::Interrupted.into()),
            }
        });
        self.excluded = excluded;
        result?;
        walked.map_err(|error| Error::file("read", destination.as_ref(), error))?;
        self.copy_batch(batch)
    }

    fn copy_batch(&mut self, batch: Batch) -> Result<(), Error> {
        batch.into_iter().try_for_each(|(node, path)| self.copy_entry(&node, &path))
    }
}
