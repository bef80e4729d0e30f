//! Flushes the files of new images to disk. This is slow, so it happens after they become usable.

use std::fs::File;

use crate::{Error, ImageStore};

impl ImageStore {
    /// Writes new images to disk. Until then, a power failure removes them.
    ///
    /// # Errors
    /// If the file system returns an error. The images remain available.
    pub fn sync(&self) -> Result<(), Error> {
        // Any directory of the store identifies its file system.
        let path = self.dir.tmp();
        let _alone = self.dir.syncing.lock();
        let mut state = self.dir.state();
        if state.database.unsynced.is_empty() {
            return Ok(());
        }
        state.added_during_sync.clear();
        drop(state);
        // Syncing the file system is faster than syncing each file.
        File::open(&path)
            .and_then(|dir| Ok(rustix::fs::syncfs(dir)?))
            .map_err(Error::failed_to("write", &path))?;
        let mut state = self.dir.state();
        let mut database = state.database.clone();
        database.unsynced.layers.retain(|layer| state.added_during_sync.contains(layer));
        self.dir.write_silently(&mut state, database)
    }
}
