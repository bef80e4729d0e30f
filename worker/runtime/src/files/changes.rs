//! Compares the files of a container with those of its image.
//!
//! The comparison uses three trees of overlayfs: `upper` (the writable layer), `merged` (the
//! container's view) and `image`. `upper` only selects the names to compare, so unchanged
//! directories are not read. The files themselves come from `merged`, because an entry of `upper`
//! can refer to a file of the image under another name. A [`Node`] is a handle of any file.

use std::io::{self, ErrorKind};
use std::rc::Rc;

use archive::{Descriptors, Node};
use rustix::fs::{FileType, Stat, fgetxattr};
use rustix::io::Errno;

const DEPTH_MAX: usize = 256;
/// Longest value of the extended attributes that are read here, which is a path.
const ATTRIBUTE_BYTES_MAX: usize = 4096;

/// Paths that the runtime creates in every container if they are missing: its mount points, and
/// `/.dockerenv`. Like its link `/etc/mtab`, they do not count as changes.
const RUNTIME_PATHS: [&[u8]; 8] = [
    b"/.dockerenv",
    b"/dev",
    b"/etc",
    b"/etc/hostname",
    b"/etc/hosts",
    b"/etc/resolv.conf",
    b"/proc",
    b"/sys",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Added,
    /// The file differs, or is a directory with changed files.
    Modified,
    Deleted,
}

/// Called for each changed file with its absolute path. Deleted ones have no node.
pub(super) type Report<'a> = dyn FnMut(Change, &[u8], Option<&Node>) -> io::Result<()> + 'a;

/// A comparison that reports changes in a fixed order, directories before their files.
pub(super) struct Comparison<'a, 'b> {
    descriptors: &'a Descriptors,
    report: &'a mut Report<'b>,
    /// Paths and nodes of the unchanged parent directories, until a change is found below them.
    unreported_parents: Vec<(Vec<u8>, Rc<Node>)>,
}

impl<'a, 'b> Comparison<'a, 'b> {
    pub(super) fn new(descriptors: &'a Descriptors, report: &'a mut Report<'b>) -> Self {
        Self { descriptors, report, unreported_parents: Vec::new() }
    }

    /// Compares the root directories. As in Docker, their own attributes do not matter.
    pub(super) fn run(mut self, upper: &Node, merged: &Node, image: &Node) -> io::Result<()> {
        // The root has an empty path, to which `/NAME` is appended, and the depth 1.
        self.compare_directory(b"", Some(upper), merged, Some(image), 1)
    }

    fn compare_directory(
        &mut self,
        path: &[u8],
        upper: Option<&Node>,
        merged: &Node,
        image: Option<&Node>,
        depth: usize,
    ) -> io::Result<()> {
        if depth > DEPTH_MAX {
            let reason = format!("a changed file lies more than {DEPTH_MAX} directories deep");
            return Err(io::Error::new(ErrorKind::InvalidFilename, reason));
        }
        let names = match upper {
            Some(upper) if !hides_image(upper)? => upper.names()?,
            // `upper` lacks this directory or hides that of the image, so all names are compared.
            _ => {
                let mut names = merged.names()?;
                if let Some(image) = image {
                    names.extend(image.names()?);
                }
                names.sort_unstable();
                names.dedup();
                names
            }
        };
        for name in names {
            let child_path = [path, b"/", &name].concat();
            let in_upper = child(upper, &name)?;
            let in_image = child(image, &name)?;
            let in_merged = child(Some(merged), &name)?;
            self.compare_file(&child_path, in_upper.as_ref(), in_merged, in_image.as_ref(), depth)?;
        }
        Ok(())
    }

    fn compare_file(
        &mut self,
        path: &[u8],
        upper: Option<&Node>,
        merged: Option<Node>,
        image: Option<&Node>,
        depth: usize,
    ) -> io::Result<()> {
        let Some(merged) = merged else {
            return match image {
                Some(_) => self.emit(Change::Deleted, path, None),
                // The container has created the file and deleted it again.
                None => Ok(()),
            };
        };
        let merged = Rc::new(merged);
        let change = match image {
            Some(image) => self.differs(&merged, image)?.then_some(Change::Modified),
            None => (!is_made_by_runtime(path, &merged)).then_some(Change::Added),
        };
        match change {
            Some(change) => self.emit(change, path, Some(&*merged))?,
            None if merged.is_directory() => {
                self.unreported_parents.push((path.to_owned(), merged.clone()));
            }
            None => {}
        }
        if merged.is_directory() {
            let upper = upper.filter(|upper| upper.is_directory());
            let image = image.filter(|image| image.is_directory());
            self.compare_directory(path, upper, &merged, image, depth + 1)?;
            // The directory is still on the stack if nothing in it has changed.
            self.unreported_parents.pop_if(|(parent, _)| *parent == path);
        }
        Ok(())
    }

    /// Reports a change, after the parent directories that were not reported yet.
    fn emit(&mut self, change: Change, path: &[u8], node: Option<&Node>) -> io::Result<()> {
        for (parent_path, directory) in self.unreported_parents.drain(..) {
            (self.report)(Change::Modified, &parent_path, Some(&*directory))?;
        }
        (self.report)(change, path, node)
    }

    /// Compares metadata like Docker, and no content. A time without a fraction matches any time in
    /// that second, because copies of a file can lose the fraction.
    fn differs(&self, new: &Node, old: &Node) -> io::Result<bool> {
        let new_stat = new.stat();
        let old_stat = old.stat();
        let attributes = |stat: &Stat| (stat.st_mode, stat.st_uid, stat.st_gid, stat.st_rdev);
        if attributes(new_stat) != attributes(old_stat) {
            return Ok(true);
        }
        if new.is_directory() {
            return Ok(false);
        }
        let new_ns = new_stat.st_mtime_nsec;
        let old_ns = old_stat.st_mtime_nsec;
        let has_same_time = new_stat.st_mtime == old_stat.st_mtime
            && (new_ns == old_ns || new_ns == 0 || old_ns == 0);
        if !has_same_time || new_stat.st_size != old_stat.st_size {
            return Ok(true);
        }
        let is_regular = new.kind() == FileType::RegularFile;
        Ok(is_regular && self.capability_attribute(new)? != self.capability_attribute(old)?)
    }

    fn capability_attribute(&self, file: &Node) -> io::Result<Vec<u8>> {
        attribute(file.open_file(self.descriptors)?, "security.capability")
    }
}

/// A file in a directory; `None` if either does not exist, or was just removed (`ESTALE`).
fn child(directory: Option<&Node>, name: &[u8]) -> io::Result<Option<Node>> {
    let Some(directory) = directory else { return Ok(None) };
    let missing = [ErrorKind::NotFound, ErrorKind::StaleNetworkFileHandle];
    match Node::at(directory, name) {
        Err(error) if missing.contains(&error.kind()) => Ok(None),
        result => result.map(Some),
    }
}

/// Whether a file that the image lacks comes from the runtime instead of the container.
fn is_made_by_runtime(path: &[u8], node: &Node) -> bool {
    if path == b"/etc/mtab" {
        let target = rustix::fs::readlinkat(node, c"", Vec::new());
        return target.is_ok_and(|target| target.as_bytes() == b"/proc/mounts");
    }
    // The runtime only creates empty files, so one with content comes from the container.
    RUNTIME_PATHS.contains(&path) && (node.is_directory() || node.stat().st_size == 0)
}

/// Whether a directory of the writable layer hides the same directory of the image: in terms of
/// overlayfs, it is opaque or redirected.
fn hides_image(directory: &Node) -> io::Result<bool> {
    let directory = directory.open_directory()?;
    let is_opaque = attribute(&directory, archive::opaque_attribute())? == b"y";
    Ok(is_opaque || !attribute(&directory, "trusted.overlay.redirect")?.is_empty())
}

/// The value of an extended attribute; empty if there is none.
fn attribute(file: impl std::os::fd::AsFd, name: &str) -> io::Result<Vec<u8>> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    match fgetxattr(file, name, &mut value) {
        Ok(length) => {
            value.truncate(length);
            Ok(value)
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(Vec::new()),
        Err(errno) => Err(errno.into()),
    }
}
