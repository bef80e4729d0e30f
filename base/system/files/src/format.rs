//! Format versions of directories. Files that have no version field of their own share the version
//! in the file `format` of their directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::{FileError, failed_to};

const FILE: &str = "format";

/// Checks that the files in the existing directory `dir` are not newer than `version`, and records
/// that version. A directory without the file `format` has version 1. Migrate older files first,
/// then call this before reading them.
///
/// # Errors
/// A newer daemon has written the files, or `format` is damaged. The caller must then leave the
/// files unchanged.
pub fn require_format(dir: &Path, version: u32) -> Result<(), FileError> {
    let path = dir.join(FILE);
    let content = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => vec![],
        read => read.map_err(failed_to("read", &path))?,
    };
    let text = String::from_utf8_lossy(&content);
    let problem = match text.trim().parse::<u32>() {
        Ok(found) if found == version => return Ok(()),
        Ok(found) if found > version => format!(
            "its files have format {found}, but this version of swarmd supports up to {version}: \
             install a newer version"
        ),
        // No release has written version 0.
        Ok(0) | Err(_) if !text.trim().is_empty() => {
            format!("the file {FILE} is damaged: it must contain a number from 1 to {version}")
        }
        // The file is missing or empty, or has an older version.
        Ok(_) | Err(_) => {
            return match crate::replace(&path, format!("{version}\n").as_bytes()) {
                // Version 1 needs no file, so a daemon also starts on a full disk.
                Err(_) if version == 1 => Ok(()),
                written => written.map_err(failed_to("write", &path)),
            };
        }
    };
    let problem = io::Error::new(ErrorKind::InvalidData, problem);
    Err(failed_to("open", dir)(problem))
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn files_of_a_newer_format_are_not_opened() {
        // The file before version 2 is required, and then its new content or a part of the error.
        for (old_content, expected) in [
            (None, Ok("2\n")),
            (Some(""), Ok("2\n")),
            (Some("1\n"), Ok("2\n")),
            (Some("2\r\n"), Ok("2\r\n")),
            (Some("3\n"), Err("format 3")),
            (Some("two"), Err("damaged")),
            (Some("0\n"), Err("damaged")),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(FILE);
            if let Some(text) = old_content {
                std::fs::write(&path, text).unwrap();
            }
            let result = require_format(dir.path(), 2);
            let new_content = std::fs::read_to_string(&path).unwrap();
            match expected {
                Ok(text) => assert_eq!((result.is_ok(), &*new_content), (true, text)),
                Err(expected_reason) => {
                    let reason = result.unwrap_err().source().unwrap().to_string();
                    assert!(reason.contains(expected_reason), "{reason}");
                    assert_eq!(Some(&*new_content), old_content);
                }
            }
        }
    }
}
