//! The version of files that contain none, in the file `format` of their directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::{FileError, failed_to};

const FILE: &str = "format";

/// Records that the files in an existing directory have this version. Without the file, they have
/// version 1. Call it before reading them, and migrate earlier versions before that.
///
/// # Errors
/// A newer version has written the files, or their version is damaged. They must then stay as they
/// are.
pub fn require_format(dir: &Path, version: u32) -> Result<(), FileError> {
    let path = dir.join(FILE);
    let found = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => vec![],
        read => read.map_err(failed_to("read", &path))?,
    };
    let found = String::from_utf8_lossy(&found);
    let problem = match found.trim().parse::<u32>() {
        Ok(found) if found == version => return Ok(()),
        Ok(found) if found > version => format!(
            "its files have format {found}, but this version of swarmd supports up to {version}: \
             install a newer version"
        ),
        // No release has written version 0.
        Ok(0) | Err(_) if !found.trim().is_empty() => {
            format!("the file {FILE} is damaged: it must contain a number from 1 to {version}")
        }
        Ok(_) | Err(_) => {
            let written = crate::replace(&path, format!("{version}\n").as_bytes());
            // Version 1 needs no file, so a daemon also starts on a full disk.
            let written = written.or_else(|error| if version == 1 { Ok(()) } else { Err(error) });
            return written.map_err(failed_to("write", &path));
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
        for (before, expected) in [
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
            if let Some(text) = before {
                std::fs::write(&path, text).unwrap();
            }
            let result = require_format(dir.path(), 2);
            let after = std::fs::read_to_string(&path).unwrap();
            match expected {
                Ok(text) => assert_eq!((result.is_ok(), &*after), (true, text)),
                Err(words) => {
                    let reason = result.unwrap_err().source().unwrap().to_string();
                    assert!(reason.contains(words), "{reason}");
                    assert_eq!(Some(&*after), before);
                }
            }
        }
    }
}
