//! Flushes the files of new images to disk. This is slow, so it happens after they become usable.

use std::fs::File;

use crate::unsynced::Unsynced;
use crate::{Error, ImageStore};

impl ImageStore {
    /// Writes new images to disk. Until then, a power failure removes them.
    ///
    /// # Errors
    /// If the file system returns an error. The images remain available.
    pub fn sync(&self) -> Result<(), Error> {
        // Any directory of the store identifies its file system.
        let path = self.dir.tmp();
        let additions_before = {
            let state = self.dir.state();
            if state.database.unsynced.is_empty() {
                return Ok(());
            }
            state.additions
        };
        // Syncing the file system is faster than syncing each file.
        File::open(&path)
            .and_then(|dir| Ok(rustix::fs::syncfs(dir)?))
            .map_err(Error::failed_to("write", &path))?;
        let mut state = self.dir.state();
        if state.additions != additions_before {
            // The sync may have missed the files of an image that was added meanwhile.
            drop(state);
            return self.sync();
        }
        let mut database = state.database.clone();
        database.unsynced = Unsynced::default();
        self.dir.write_silently(&mut state, database)
    }
}
