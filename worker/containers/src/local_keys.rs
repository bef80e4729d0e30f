//! The keys that are trusted to sign the images of builds and local containers. They are stored on
//! disk, because builds and local containers also work without a manager.

use std::path::{Path, PathBuf};

use files::{FileError, failed_to};
use image_transfer::ImagePuller;
use parking_lot::Mutex;
use types::trust::TrustedKey;

/// File with the keys in the state directory. It is absent if there are no keys.
const FILE: &str = "trusted-keys.json";

/// The trusted keys that the managers have sent last.
pub(crate) struct LocalKeys {
    path: PathBuf,
    /// The content of the file.
    stored: Mutex<Vec<TrustedKey>>,
}

impl LocalKeys {
    /// Reads the stored keys, and passes them to the puller if the node has one.
    pub(crate) fn open(state_dir: &Path, puller: Option<&ImagePuller>) -> Result<Self, FileError> {
        let path = state_dir.join(FILE);
        let keys: Vec<TrustedKey> = files::optional(std::fs::read(&path))
            .and_then(|json| json.map_or(Ok(vec![]), |json| Ok(serde_json::from_slice(&json)?)))
            .map_err(failed_to("read", &path))?;
        if let Some(puller) = puller {
            puller.set_local_keys(keys.clone());
        }
        Ok(Self { path, stored: Mutex::new(keys) })
    }

    /// Passes the keys to the puller. Blocks to store a change, and only logs if that fails.
    pub(crate) fn set(&self, puller: &ImagePuller, keys: Vec<TrustedKey>) {
        let mut stored = self.stored.lock();
        let written = if keys == *stored {
            Ok(())
        } else if keys.is_empty() {
            files::remove(&self.path)
        } else {
            files::replace(&self.path, &serde_json::to_vec(&keys).expect("keys are texts"))
        };
        match written {
            Ok(()) => stored.clone_from(&keys),
            Err(error) => {
                let path = self.path.display();
                tracing::error!(%error, %path, "failed to store the trusted keys");
            }
        }
        puller.set_local_keys(keys);
    }
}
