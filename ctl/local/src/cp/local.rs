//! The side of `swarmctl cp` that is on this machine: opens a source, or examines a destination.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

#[cfg(target_os = "linux")]
use archive::{Descriptors, Ids, Node, Packer};
use ctl_client::error::Error;
#[cfg(target_os = "linux")]
use rustix::fs::{CWD, Mode, OFlags, openat};

use super::plan::{Destination, Existing};
#[cfg(not(target_os = "linux"))]
pub(super) use super::portable::LocalFile;

/// Maximum length of a chain of symbolic links, as in the kernel.
const LINKS_MAX: usize = 40;

/// The source path as text. A path that ends with `..` is resolved, so that its last component is
/// the name of the directory. If that fails, opening the path reports the reason.
pub(super) fn source_text(path: &Path) -> Result<String, Error> {
    let resolved = if path.ends_with("..") {
        path.canonicalize().unwrap_or_else(|_| path.to_owned())
    } else {
        path.to_owned()
    };
    resolved.into_os_string().into_string().map_err(|invalid| {
        let problem = "the name is not valid UTF-8: copy the content of its directory with /.";
        Error::Usage(format!("{}: {problem}", invalid.display()))
    })
}

/// The source of a copy.
#[cfg(target_os = "linux")]
pub(super) struct LocalFile(Node);

#[cfg(target_os = "linux")]
impl LocalFile {
    /// A symbolic link is opened itself, unless `follow_link` is set.
    pub(super) fn open(path: &Path, follow_link: bool) -> Result<Self, Error> {
        let node = if follow_link {
            openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
                .map_err(Into::into)
                .and_then(Node::new)
        } else {
            Node::at(CWD, path)
        };
        node.map(Self).map_err(Error::at(path))
    }

    pub(super) fn is_directory(&self) -> bool {
        self.0.is_directory()
    }

    /// Writes a tar archive in which the file or directory has this name.
    pub(super) fn pack(&self, name: &str, out: impl std::io::Write) -> std::io::Result<()> {
        let mut packer = Packer::new(out, Descriptors::open()?, Ids::default());
        packer.tree(name.as_bytes(), &self.0)?;
        packer.finish().map(drop)
    }
}

/// Finds out what exists at the destination of a copy.
pub(super) fn destination(path: &Path) -> Result<Destination, Error> {
    let given_path = path.to_string_lossy();
    let resolved = resolve_links(path);
    let existing = match path.metadata() {
        Ok(metadata) if metadata.is_dir() => Existing::Directory,
        Ok(metadata)
            if metadata.file_type().is_char_device() || metadata.file_type().is_block_device() =>
        {
            return Err(Error::Failed(format!(
                "invalid output path: {given_path:?} must be a directory or a regular file: got a device"
            )));
        }
        Ok(_) => Existing::File,
        // The path treats a file as a directory, as `file/` does.
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            return Err(Error::Failed(format!("{given_path}: not a directory")));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            // An empty parent is the working directory.
            let is_missing = |parent: &&Path| !parent.as_os_str().is_empty() && !parent.exists();
            if let Some(parent) = resolved.parent().filter(is_missing) {
                return Err(Error::Failed(format!(
                    "invalid output path: directory {parent:?} does not exist"
                )));
            }
            Existing::Missing
        }
        Err(source) => return Err(Error::File { path: path.to_owned(), source }),
    };
    let Some(resolved_text) = resolved.to_str() else {
        let problem = "the path is not valid UTF-8: change to the directory and use .";
        return Err(Error::Usage(format!("{given_path}: {problem}")));
    };
    Ok(Destination::new(existing, resolved_text.to_owned(), &given_path))
}

/// Follows a chain of symbolic links. Unlike `canonicalize`, it accepts a dangling link.
fn resolve_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = path.read_link() else { break };
        path = path.parent().unwrap_or(Path::new("")).join(target);
    }
    path
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn destinations_are_found_behind_links_or_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir(path("dir")).unwrap();
        std::fs::write(path("file"), "").unwrap();
        for (link, to) in [("to-file", "file"), ("to-dir", "dir"), ("dangling", "dir/new")] {
            symlink(to, path(link)).unwrap();
        }
        for (name, existing, resolved) in [
            ("dir", Existing::Directory, "dir"),
            ("to-dir", Existing::Directory, "dir"),
            ("to-file", Existing::File, "file"),
            ("dangling", Existing::Missing, "dir/new"),
            ("new", Existing::Missing, "new"),
            ("new/", Existing::Missing, "new/"),
        ] {
            let destination = destination(&path(name)).unwrap();
            let resolved = path(resolved).to_str().unwrap().to_owned();
            assert_eq!((destination.existing, destination.path), (existing, resolved), "{name}");
            assert_eq!(destination.must_be_directory, name.ends_with('/'));
        }
        for (name, expected) in [
            ("file/", "not a directory"),
            ("none/new", "does not exist"),
            ("/dev/null", "got a device"),
        ] {
            let error = destination(&path(name)).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
