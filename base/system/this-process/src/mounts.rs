//! The mount table of a process, as in `/proc/PID/mountinfo`. Format: proc_pid_mountinfo(5).

use std::io;
use std::path::{Path, PathBuf};

/// The table of this process.
pub const TABLE: &str = "/proc/self/mountinfo";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub id: u64,
    pub parent_id: u64,
    pub point: PathBuf,
    /// Whether mounts below it propagate to its peers.
    pub is_shared: bool,
    /// The type of the file system, such as `ext4`.
    pub file_system: String,
    /// The options of the file system, separated by commas.
    pub options: String,
}

/// Reads a table such as [`TABLE`]. A path that is not UTF-8 gets replacement characters.
pub fn read(table: impl AsRef<Path>) -> io::Result<Vec<Mount>> {
    Ok(parse(&String::from_utf8_lossy(&std::fs::read(table)?)))
}

#[must_use]
pub fn parse(table: &str) -> Vec<Mount> {
    table.lines().filter_map(parse_line).collect()
}

/// A line is `ID PARENT DEVICE ROOT MOUNT_POINT OPTIONS [TAG...] - TYPE SOURCE OPTIONS`.
fn parse_line(line: &str) -> Option<Mount> {
    let (mount, file_system) = line.split_once(" - ")?;
    let fields: Vec<&str> = mount.split(' ').collect();
    let [id, parent_id, _device, _root, point, ref tags @ ..] = fields[..] else { return None };
    // The kernel writes these characters as octal numbers. The backslash must come last.
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let point =
        escapes.iter().fold(point.to_owned(), |text, (code, plain)| text.replace(code, plain));
    Some(Mount {
        id: id.parse().ok()?,
        parent_id: parent_id.parse().ok()?,
        point: point.into(),
        is_shared: tags.iter().any(|tag| tag.starts_with("shared:")),
        file_system: file_system.split(' ').next()?.to_owned(),
        options: file_system.rsplit(' ').next()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_and_escapes_are_decoded() {
        let expected = Mount {
            id: 32,
            parent_id: 31,
            point: r"/ä b\040".into(),
            is_shared: true,
            file_system: "tmpfs".to_owned(),
            options: "rw,mode=755".to_owned(),
        };
        // The source of this mount is empty.
        let line = r"32 31 0:29 / /ä\040b\134040 rw master:1 shared:3 - tmpfs  rw,mode=755";
        assert_eq!(parse(line), [expected]);
        assert!(!parse("27 1 254:0 / / rw - ext4 shared:1 rw")[0].is_shared);
    }
}
