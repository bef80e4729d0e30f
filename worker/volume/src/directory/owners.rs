//! The file with the owners of a volume. Its loss is safe, because the owners are then unknown.

use std::io;
use std::path::Path;

use files::{FileError, failed_to};
use types::volume_owner::Ownership;

use super::{Directory, read_json};
use crate::owner_record::OwnerRecord;

const OWNERS: &str = "owners.json";

impl Directory {
    pub(super) fn read_owners(&self, name: &str) -> OwnerRecord {
        read_json(&self.root.join(name).join(OWNERS)).unwrap_or_default()
    }

    pub(crate) fn save_owners(&self, name: &str, record: &OwnerRecord) -> Result<(), FileError> {
        let dir = self.root.join(name);
        write(&dir, record).or_else(|error| {
            // The old record may say that there is no owner. A removal also works on a full disk.
            let path = dir.join(OWNERS);
            files::remove(&path).map_err(failed_to("remove", &path))?;
            Err(failed_to("write", &path)(error))
        })
    }
}

/// Writes the record into the directory of a volume. Only a record with owners waits for the disk.
pub(super) fn write(dir: &Path, record: &OwnerRecord) -> io::Result<()> {
    let path = dir.join(OWNERS);
    let content = serde_json::to_vec(record)?;
    if record.ownership.owners().is_empty() && record.ownership != Ownership::Former {
        std::fs::write(path, content)
    } else {
        files::replace(&path, &content)
    }
}
