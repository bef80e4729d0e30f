//! The file operations that make up a change of the identity files. Tests can stop between them.

use std::fs::{OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use zeroize::Zeroizing;

/// One operation in the identity directory. Names are relative to that directory.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Writes a complete file and syncs it. A crash can leave a partial file, so this is only used
    /// for `.tmp` names.
    Write { name: String, mode: u32, bytes: Zeroizing<Vec<u8>> },
    /// Renames a file and replaces the target.
    Rename { from: String, to: String },
    /// Removes a file if it exists.
    Remove { name: String },
    /// Makes all previous operations durable.
    SyncDir,
}

impl Step {
    pub(super) fn run(&self, dir: &Path) -> io::Result<()> {
        match self {
            Self::Write { name, mode, bytes } => {
                // A file that a crash left under this name could have another mode.
                files::remove(&dir.join(name))?;
                let mut file = OpenOptions::new()
                    .write(true)
                    .create_new(true)
                    .mode(*mode)
                    .open(dir.join(name))?;
                file.write_all(bytes)?;
                file.sync_all()
            }
            Self::Rename { from, to } => std::fs::rename(dir.join(from), dir.join(to)),
            Self::Remove { name } => files::remove(&dir.join(name)),
            Self::SyncDir => files::sync_dir(dir),
        }
    }

    /// Verb for error messages.
    pub(super) fn verb(&self) -> &'static str {
        match self {
            Self::Write { .. } => "write",
            Self::Rename { .. } => "replace",
            Self::Remove { .. } => "remove",
            Self::SyncDir => "sync directory",
        }
    }

    /// File name for error messages; `None` if the step concerns the directory.
    pub(super) fn file_name(&self) -> Option<&str> {
        match self {
            Self::Write { name, .. } | Self::Remove { name } => Some(name),
            Self::Rename { to, .. } => Some(to),
            Self::SyncDir => None,
        }
    }
}

/// Temporary name for the content of `name`.
pub(super) fn tmp_name(name: &str) -> String {
    format!("{name}.tmp")
}

/// Writes `NAME.tmp`, and renames it to `target`: `name` itself, or `NAME.new` if the file must
/// only take effect later, together with others.
pub(super) fn write_and_rename(name: &str, target: &str, mode: u32, bytes: &[u8]) -> [Step; 2] {
    let tmp = tmp_name(name);
    let bytes = Zeroizing::new(bytes.to_vec());
    [
        Step::Write { name: tmp.clone(), mode, bytes },
        Step::Rename { from: tmp, to: target.to_owned() },
    ]
}

/// Sets the file to `mode` if it has permissions beyond that. Returns whether it had any.
pub(super) fn restrict_mode(path: &Path, mode: u32) -> io::Result<bool> {
    let Some(metadata) = files::optional(std::fs::metadata(path))? else { return Ok(false) };
    let has_excess_permissions = (metadata.permissions().mode() & 0o777 & !mode) != 0;
    if has_excess_permissions {
        std::fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    Ok(has_excess_permissions)
}
