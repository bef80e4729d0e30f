//! Removes what the stored directory of the builder has in an old format, when it is opened.

use std::path::Path;

use crate::context::NAME_PREFIX;

/// Removes the copies of whole contexts. They can have files that no build reads, such as
/// passwords. No build may run. Blocks.
pub(crate) fn remove_whole_contexts(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(NAME_PREFIX) {
            files::remove_tree(&entry.path())?;
        }
    }
    Ok(())
}
