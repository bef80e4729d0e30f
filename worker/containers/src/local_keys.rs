//! The trusted keys for containers without a service and for builds. They are stored, because both also work
//! while no manager is reachable.

use std::io;
use std::path::Path;

use files::{FileError, failed_to};
use image_transfer::ImagePuller;
use types::trust::TrustedKey;

/// Only exists while there are keys.
const FILE: &str = "trusted-keys.json";

pub(crate) fn restore(state_dir: &Path, puller: &ImagePuller) -> Result<(), FileError> {
    let path = state_dir.join(FILE);
    let read = std::fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?));
    match read {
        Ok(keys) => puller.set_local_keys(keys),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed_to("read", &path)(error)),
    }
    Ok(())
}

/// Blocks for one small file if the keys have changed.
pub(crate) fn set(state_dir: &Path, puller: &ImagePuller, keys: Vec<TrustedKey>) {
    let path = state_dir.join(FILE);
    let json = serde_json::to_vec(&keys).expect("keys are texts");
    let stored = match std::fs::read(&path) {
        Ok(stored) if stored == json => Ok(()),
        Err(_) if keys.is_empty() => Ok(()),
        _ if keys.is_empty() => files::remove(&path),
        _ => files::replace(&path, &json),
    };
    if let Err(error) = stored {
        tracing::error!(%error, path = %path.display(), "failed to store the trusted keys");
    }
    puller.set_local_keys(keys);
}
