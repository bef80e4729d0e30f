//! Visits the files of a layer or context, which no program changes meanwhile.

use std::fs::File;
use std::io;
use std::sync::Arc;

use archive::{Descriptors, Node};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, openat, statat};

const DEPTH_MAX: usize = 256;

/// A file of any type. A [`Node`] is the `O_PATH` descriptor of a file.
#[derive(Clone, Debug)]
pub(crate) enum AnyFile {
    /// A regular file that a walk has found. It is not opened, because most are never read.
    Regular { directory: Arc<Node>, name: Vec<u8>, stat: Stat },
    /// Any other file, or the start of a walk.
    Open(Arc<Node>),
}

impl From<Node> for AnyFile {
    fn from(node: Node) -> Self {
        Self::Open(Arc::new(node))
    }
}

impl AnyFile {
    fn at(directory: &Arc<Node>, name: Vec<u8>) -> io::Result<Self> {
        let stat = statat(directory, name.as_slice(), AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Node::at(directory, name).map(Self::from);
        }
        let directory = Arc::clone(directory);
        Ok(Self::Regular { directory, name, stat })
    }

    pub(crate) fn stat(&self) -> &Stat {
        match self {
            Self::Regular { stat, .. } => stat,
            Self::Open(node) => node.stat(),
        }
    }

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat().st_mode)
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.kind() == FileType::Directory
    }

    pub(crate) fn open_node(&self) -> io::Result<Arc<Node>> {
        match self {
            Self::Regular { directory, name, .. } => {
                Node::at(directory, name.as_slice()).map(Arc::new)
            }
            Self::Open(node) => Ok(Arc::clone(node)),
        }
    }

    /// Opens a regular file for reading. A [`Node`] is reopened through `descriptors`.
    pub(crate) fn open_file(&self, descriptors: &Descriptors) -> io::Result<File> {
        match self {
            Self::Regular { directory, name, .. } => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                Ok(openat(directory, name.as_slice(), flags, Mode::empty())?.into())
            }
            Self::Open(node) => node.open_file(descriptors),
        }
    }
}

/// Whether the walk continues inside the file that was just visited, if that is a directory.
#[derive(PartialEq, Eq)]
pub(crate) enum Next {
    Enter,
    Skip,
}

/// Receives each file with its path relative to the start.
pub(crate) type Visit<'a> = dyn FnMut(&[u8], &AnyFile) -> io::Result<Next> + 'a;

/// Visits all files below `dir`, if any, in a fixed order, parents first. Follows no symlinks.
pub(crate) fn walk(dir: &AnyFile, visit: &mut Visit<'_>) -> io::Result<()> {
    enter(dir, &mut Vec::new(), 1, visit)
}

fn enter(dir: &AnyFile, path: &mut Vec<u8>, depth: usize, visit: &mut Visit<'_>) -> io::Result<()> {
    if !dir.is_directory() {
        return Ok(());
    }
    if depth > DEPTH_MAX {
        let reason = format!("a file lies more than {DEPTH_MAX} directories deep");
        return Err(io::Error::new(io::ErrorKind::InvalidFilename, reason));
    }
    let node = dir.open_node()?;
    for name in node.names()? {
        let parent_length = path.len();
        if parent_length > 0 {
            path.push(b'/');
        }
        path.extend_from_slice(&name);
        let found = AnyFile::at(&node, name)?;
        if visit(path, &found)? == Next::Enter {
            enter(&found, path, depth + 1, visit)?;
        }
        path.truncate(parent_length);
    }
    Ok(())
}
