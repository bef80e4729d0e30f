//! The file with the names of recently removed volumes. Its loss is safe: the managers then count
//! a removal that they have missed as a lost volume, and a user decides.

use std::collections::VecDeque;

use super::{Directory, save_json};

const REMOVED: &str = ".removed.json";

impl Directory {
    pub(crate) fn read_removed(&self) -> VecDeque<String> {
        let content = std::fs::read(self.root.join(REMOVED)).ok();
        content.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// An error is only logged, because users remove volumes to make room on a full disk.
    pub(crate) fn save_removed(&self, names: &VecDeque<String>) {
        let path = self.root.join(REMOVED);
        if let Err(error) = save_json(&path, names) {
            tracing::warn!(%error, "failed to save the names of removed volumes");
            // The old list may name a volume that exists again, and would hide its loss.
            drop(files::remove(&path));
        }
    }
}
