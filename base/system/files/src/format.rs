//! Format versions of directories. Files that have no version field of their own share the version
//! in the file `format` of their directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::{FileError, failed_to};

const FORMAT_FILE: &str = "format";

/// Checks that the files in the existing directory `dir` are not newer than `version`, and records
/// that version. A directory without the file `format` has version 1. This marks the files as
/// current, so it must follow a migration of older ones, and precede any other use.
///
/// # Errors
/// A newer daemon has written the files, or `format` is damaged or cannot be read or written. The
/// caller must then leave the files unchanged.
pub fn require_format(dir: &Path, version: u32) -> Result<(), FileError> {
    let path = dir.join(FORMAT_FILE);
    let content = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return record_version(&path, version),
        read => read.map_err(failed_to("read", &path))?,
    };
    let text = String::from_utf8_lossy(&content);
    let problem = match text.trim().parse::<u32>() {
        Err(_) if text.trim().is_empty() => return record_version(&path, version),
        Ok(found) if found == version => return Ok(()),
        Ok(found) if found > version => format!(
            "its files have format {found}, but this version of swarmd supports up to {version}: \
             install a newer version"
        ),
        // The text is not a number, or it is 0, which no release has written.
        Ok(0) | Err(_) => {
            format!(
                "the file {FORMAT_FILE} is damaged: it must contain a number from 1 to {version}"
            )
        }
        Ok(_older) => return record_version(&path, version),
    };
    let to_file_error = failed_to("open", dir);
    Err(to_file_error(io::Error::new(ErrorKind::InvalidData, problem)))
}

fn record_version(path: &Path, version: u32) -> Result<(), FileError> {
    match crate::replace(path, format!("{version}\n").as_bytes()) {
        // Version 1 needs no file, so a daemon also starts on a full disk.
        Err(_) if version == 1 => Ok(()),
        written => written.map_err(failed_to("write", path)),
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn older_formats_are_raised_and_others_refused() {
        // Each row has the old content, and the result of requiring version 2.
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
            let path = dir.path().join(FORMAT_FILE);
            if let Some(text) = old_content {
                std::fs::write(&path, text).unwrap();
            }
            let result = require_format(dir.path(), 2);
            let new_content = std::fs::read_to_string(&path).unwrap();
            match expected {
                Ok(text) => assert_eq!(result.map(|()| new_content).unwrap(), text),
                Err(expected_reason) => {
                    let reason = result.unwrap_err().source().unwrap().to_string();
                    assert!(reason.contains(expected_reason), "{reason}");
                    assert_eq!(Some(&*new_content), old_content);
                }
            }
        }
    }
}
