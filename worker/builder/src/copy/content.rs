//! Copies the content of a directory with two threads, because creating files takes most of the
//! time of a copy.

use std::io;
use std::panic::resume_unwind;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use archive::Node;
use rustix::fs::{FileType, OFlags};

use super::Copier;
use crate::error::Error;
use crate::selection::is_excluded;
use crate::walk::{Found, walk};

/// Number of files that a thread copies in a row. With fewer, the threads often wait for the lock
/// of the same directory.
const BATCH_FILES_MAX: usize = 128;

/// Regular files without hard links, and their paths in existing directories. They can be copied in
/// any order.
type Batch = Vec<(Found, Vec<u8>)>;

impl Copier<'_> {
    /// Copies everything in a directory.
    pub(super) fn content(&mut self, directory: &Found, destination: &str) -> Result<(), Error> {
        let existing = self.target.open(destination, OFlags::PATH);
        if let Ok(existing) = existing
            && !Node::new(existing).is_ok_and(|node| node.is_directory())
        {
            return Err(Error::Refused(format!("cannot copy to non-directory: {destination}")));
        }
        self.directory(destination)?;
        let mut second = Copier::new(self.target, self.owner, "", &[])?;
        second.mode.clone_from(&self.mode);
        let (batches, received) = sync_channel(1);
        let work = move || received.iter().try_for_each(|batch| second.batch(batch));
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .spawn_scoped(scope, work)
                .map_err(|error| Error::file("copy to", destination.as_ref(), error))?;
            let own = self.share(directory, destination, &batches);
            drop(batches);
            let other = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            other.and(own)
        })
    }

    /// Copies everything in a directory, except the files for which the second thread has time.
    fn share(
        &mut self,
        directory: &Found,
        destination: &str,
        batches: &SyncSender<Batch>,
    ) -> Result<(), Error> {
        let excluded = std::mem::take(&mut self.excluded);
        let mut batch = Batch::new();
        let mut result = Ok(());
        let walked = walk(directory, &mut |path, node| {
            if is_excluded(&excluded, path, node)? {
                return Ok(false);
            }
            let path = [destination.as_bytes(), b"/", path].concat();
            let has_links = node.stat().st_nlink > 1 || self.linked.contains_key(&path);
            if node.kind() == FileType::RegularFile && !has_links {
                batch.push((node.clone(), path));
            } else {
                result = self.entry(node, &path);
            }
            if batch.len() == BATCH_FILES_MAX {
                match batches.try_send(std::mem::take(&mut batch)) {
                    Ok(()) => {}
                    Err(TrySendError::Full(batch)) => result = self.batch(batch),
                    // The second thread has failed, and returns the reason.
                    Err(TrySendError::Disconnected(_)) => {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                }
            }
            match result {
                Ok(()) => Ok(true),
                // This only ends the walk: `result` has the reason.
                Err(_) => Err(io::ErrorKind::Interrupted.into()),
            }
        });
        self.excluded = excluded;
        result?;
        walked.map_err(|error| Error::file("read", destination.as_ref(), error))?;
        self.batch(batch)
    }

    fn batch(&mut self, batch: Batch) -> Result<(), Error> {
        batch.into_iter().try_for_each(|(node, path)| self.entry(&node, &path))
    }
}
