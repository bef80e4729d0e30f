//! Finds and describes files of a container.

use archive::Node;
use rustix::fs::{FileType, OFlags, readlinkat};
use rustix::io::Errno;

use super::{FileDescription, FileError, Result, lookup_error};
use crate::container_root::ContainerRoot;

/// Maximum length of a chain of symbolic links, as in the kernel.
const LINKS_MAX: usize = 40;

/// The treatment of a symbolic link at the end of a path.
#[derive(Clone, Copy)]
pub(super) enum LastLink {
    Follow,
    Keep,
}

/// Opens an `O_PATH` handle of a file. Links before the last component are always followed.
pub(super) fn find(root: &ContainerRoot, path: &str, link: LastLink) -> Result<Node> {
    let link_flags = match link {
        LastLink::Follow => OFlags::empty(),
        LastLink::Keep => OFlags::NOFOLLOW,
    };
    // The first slash is optional, as in Docker.
    let path = format!("/{path}");
    let handle = root.open(path.as_str(), OFlags::PATH | link_flags).map_err(lookup_error)?;
    Ok(Node::new(handle)?)
}

/// Describes a file without following a link at the end. A path without a file name is called `/`.
pub(super) fn describe(root: &ContainerRoot, path: &str) -> Result<FileDescription> {
    let node = find(root, path, LastLink::Keep)?;
    let stat = node.stat();
    let whole_seconds_ns = stat.st_mtime.saturating_mul(1_000_000_000);
    Ok(FileDescription {
        name: file_name(path).unwrap_or("/").to_owned(),
        size: u64::try_from(stat.st_size).unwrap_or_default(),
        mode: stat.st_mode,
        modified_ns: whole_seconds_ns.saturating_add_unsigned(stat.st_mtime_nsec),
        link_target: match node.kind() {
            FileType::Symlink => final_target(root, path)?,
            _ => String::new(),
        },
    })
}

/// The name of a file; `None` for the root, and for paths that end with `.` or `..`.
pub(super) fn file_name(path: &str) -> Option<&str> {
    let last = path.rsplit('/').find(|component| !component.is_empty())?;
    (!matches!(last, "." | "..")).then_some(last)
}

/// Follows a chain of symbolic links, which may end at a missing file. Returns an absolute path.
fn final_target(root: &ContainerRoot, path: &str) -> Result<String> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let node = match find(root, &path, LastLink::Keep) {
            Err(FileError::NotFound) => return Ok(path),
            node => node?,
        };
        if node.kind() != FileType::Symlink {
            return Ok(path);
        }
        let target = readlinkat(&node, c"", Vec::new()).map_err(lookup_error)?;
        let target = target.into_string().map_err(|_| {
            FileError::Refused("it links to a path that is not valid UTF-8".to_owned())
        })?;
        path = if target.starts_with('/') {
            target
        } else {
            // A relative target starts in the directory of the link: `dir/up` to `x` is `/dir/x`.
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            format!("/{}/{target}", parent.trim_matches('/')).replace("//", "/")
        };
    }
    Err(lookup_error(Errno::LOOP))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn names_are_those_of_the_last_component() {
        for (path, expected) in [
            ("/a/b", Some("b")),
            ("b/", Some("b")),
            ("", None),
            ("/", None),
            ("/a/.", None),
            ("/a/..", None),
        ] {
            assert_eq!(file_name(path), expected, "{path}");
        }
    }

    #[test]
    fn files_and_links_are_described_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("dir")).unwrap();
        std::fs::write(dir.path().join("dir/file"), "text").unwrap();
        for (link, to) in [
            ("relative", "dir/file"),
            ("dir/up", "../dir/file"),
            ("absolute", "/relative"),
            ("outside", "../../../etc/shadow.new"),
            ("loop", "loop"),
        ] {
            symlink(to, dir.path().join(link)).unwrap();
        }
        let root = ContainerRoot::at_path(dir.path()).unwrap();
        // A file that is not a link has an empty target.
        for (path, expected) in [
            ("relative", "/dir/file"),
            ("/dir/up", "/dir/../dir/file"),
            ("absolute", "/dir/file"),
            ("outside", "/../../../etc/shadow.new"),
            ("dir/file", ""),
        ] {
            let found = describe(&root, path).unwrap();
            assert_eq!(found.link_target, expected, "{path}");
        }
        assert_eq!(describe(&root, "dir/file").unwrap().size, "text".len() as u64);
        assert_eq!(describe(&root, "/").unwrap().name, "/");
        assert_eq!(describe(&root, "none"), Err(FileError::NotFound));
        for path in ["loop", "dir/file/", "dir/file/x"] {
            let refused = describe(&root, path);
            assert!(matches!(refused, Err(FileError::Refused(_))), "{refused:?}");
        }
    }
}
