//! The keys that are trusted to sign the images of builds and of containers without a service. The
//! image puller checks the signatures. The keys are on disk, because both work without a manager.

use std::io;
use std::path::{Path, PathBuf};

use files::{FileError, failed_to};
use image_transfer::ImagePuller;
use parking_lot::Mutex;
use types::trust::TrustedKey;

/// File with the keys in the state directory. It is absent if there are no keys.
const FILE: &str = "trusted-keys.json";

pub(crate) struct LocalKeys {
    path: PathBuf,
    /// The content of the file.
    stored: Mutex<Vec<TrustedKey>>,
}

impl LocalKeys {
    /// Reads the stored keys, and passes them to the puller.
    pub(crate) fn open(state_dir: &Path, puller: Option<&ImagePuller>) -> Result<Self, FileError> {
        let path = state_dir.join(FILE);
        let read = std::fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?));
        let keys: Vec<TrustedKey> = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => vec![],
            read => read.map_err(failed_to("read", &path))?,
        };
        if let Some(puller) = puller {
            puller.set_local_keys(keys.clone());
        }
        Ok(Self { path, stored: Mutex::new(keys) })
    }

    /// Passes the keys to the puller. If they have changed, also blocks to write the file.
    pub(crate) fn set(&self, puller: &ImagePuller, keys: Vec<TrustedKey>) {
        let mut stored = self.stored.lock();
        let written = match &keys {
            keys if *keys == *stored => Ok(()),
            keys if keys.is_empty() => files::remove(&self.path),
            keys => files::replace(&self.path, &serde_json::to_vec(keys).expect("keys are texts")),
        };
        match written {
            Ok(()) => stored.clone_from(&keys),
            Err(error) => {
                tracing::error!(%error, path = %self.path.display(), "failed to store the trusted keys")
            }
        }
        puller.set_local_keys(keys);
    }
}
