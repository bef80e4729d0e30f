//! Layers of interrupted pulls. A later pull uses them instead of downloading them again. They are
//! in one directory (`kept_dir`), which has a subdirectory for each digest.

use std::path::Path;
use std::time::Duration;

use files::remove_tree;
use oci::Digest;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::record::LayerRecord;
use crate::staging::StagedLayer;
use crate::unsynced::boot_id;

/// Time after which unused layers are removed.
const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// The file with the [`PartialRecord`]. It is written last, so only complete layers have it.
const RECORD: &str = "layer.json";

#[derive(Serialize, Deserialize)]
struct PartialRecord {
    /// The boot during which the layer was written. Its files are not synced, so they can be
    /// incomplete after a reboot.
    boot_id: String,
    layer: LayerRecord,
}

/// Moves a verified layer from the staging area to `kept_dir`. If that has the layer already, the
/// new one is removed with the staging area.
pub(crate) fn keep(kept_dir: &Path, layer: &StagedLayer) -> Result<(), Error> {
    let record = PartialRecord { boot_id: boot_id(), layer: layer.record };
    let json = serde_json::to_vec(&record).expect("texts and numbers become JSON");
    let record_path = layer.path.join(RECORD);
    std::fs::write(&record_path, json).map_err(Error::failed_to("write", &record_path))?;
    let layer_dir = kept_dir.join(layer.digest.hex());
    if layer_dir.exists() {
        return Ok(());
    }
    std::fs::rename(&layer.path, &layer_dir).map_err(Error::failed_to("create", &layer_dir))
}

/// Finds a complete layer in `kept_dir` that was written since the last boot.
pub(crate) fn find(kept_dir: &Path, digest: Digest) -> Option<StagedLayer> {
    let layer_dir = kept_dir.join(digest.hex());
    let record = read_record(&layer_dir)?;
    Some(StagedLayer { digest, path: layer_dir, record: record.layer })
}

/// Removes layers that are old or possibly incomplete. Unreadable entries wait for the next start.
pub(crate) fn sweep(kept_dir: &Path) {
    let Ok(entries) = std::fs::read_dir(kept_dir) else { return };
    for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
        let modified = path.metadata().and_then(|metadata| metadata.modified());
        // A time in the future counts as new.
        let age = modified.map(|time| time.elapsed().unwrap_or_default());
        let is_new = age.is_ok_and(|age| age < KEPT_FOR);
        if !is_new || read_record(&path).is_none() {
            remove(&path);
        }
    }
}

/// Removes the directory of a layer. A failure is only logged.
pub(crate) fn remove(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove the layer of a pull");
    }
}

/// Reads the record of a layer. `None` if it is missing, damaged or from an earlier boot.
fn read_record(layer_dir: &Path) -> Option<PartialRecord> {
    let json = std::fs::read(layer_dir.join(RECORD)).ok()?;
    let record: PartialRecord = serde_json::from_slice(&json).ok()?;
    (record.boot_id == boot_id()).then_some(record)
}
