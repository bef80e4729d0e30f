//! Creates the entries of an archive below a root directory, which they cannot leave.
//!
//! Every system call is relative to an open directory, uses a single path component, and follows no
//! symbolic link. Links in the parent path of an entry are resolved here, so that they never leave
//! the root. Other programs may change the files at the same time.
//!
//! In an image layer, a *whiteout* (the character device 0:0) hides a file of lower layers, and an
//! *opaque* directory hides their content of that directory.

#[cfg(target_os = "linux")]
mod container;
mod entries;
mod metadata;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oci::printable;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::Error;
use crate::entry_path::DEPTH_MAX;
use crate::reader::ModifiedAt;
pub use metadata::Ids;
use metadata::{times, to_mode};

/// Memory limit for the paths of directories whose times are set at the end, in bytes.
const DIRECTORY_PATHS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Maximum number of names to follow for one entry, including those of symbolic links. Ends loops.
const STEPS_MAX: usize = 1024;
/// Mode of directories that the archive does not list.
const IMPLIED_DIRECTORY_MODE: u32 = 0o755;

const NO_FOLLOW: AtFlags = AtFlags::SYMLINK_NOFOLLOW;
const DIRECTORY_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The destination of an extraction, and the current directory below it.
pub struct Tree {
    /// The path of the root in error messages.
    path: PathBuf,
    archive_name: String,
    /// The directory that symbolic links and `..` cannot leave, as in a chroot.
    root: OwnedFd,
    /// Path of the directory that receives the entries, without links, from the root.
    start: Arc<[Vec<u8>]>,
    /// Maps the owners of entries to IDs on disk. If `None`, all belong to this process's user.
    owners: Option<Ids>,
    replaced: Replaced,
    /// Whether files and directories lose the extended attributes that their entries lack.
    is_exact: bool,
    /// Number of directories in the trash of [`Replaced::Moved`]. Each is named after its number.
    trashed: u64,
    /// The open directories from the root to the current one, with their names.
    open_dirs: Vec<(Vec<u8>, OwnedFd)>,
    /// The metadata that [`Tree::finish`] sets, by path.
    directories: BTreeMap<Vec<u8>, FinalMetadata>,
    directory_paths_bytes: usize,
    /// Set if this process has entered a container, whose `/proc` it cannot use.
    #[cfg(target_os = "linux")]
    container_descriptors: Option<crate::Descriptors>,
}

/// Treatment of an existing directory in the place of a file, and the reverse.
#[derive(Debug)]
pub enum Replaced {
    /// Replaced directories move to this trash directory on the same file system. No other process
    /// may use the tree.
    Moved(OwnedFd),
    /// The existing file or directory is removed.
    Removed,
    /// The existing file or directory stays, and the entry is an error.
    Kept,
}

/// Mode and time of a directory. Directories that the archive does not list have no time.
#[derive(Clone, Copy)]
struct FinalMetadata {
    mode: u32,
    modified_at: Option<ModifiedAt>,
}

/// Treatment of directories that do not exist on the way to an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Create,
    Stop,
}

/// Something in the place of a parent directory.
enum Obstacle {
    Link(Vec<u8>),
    Whiteout,
    File,
}

impl Tree {
    /// Creates a tree in the empty directory `path`, in which entries keep their owners. `trash`,
    /// on the same file system, receives replaced directories.
    pub fn new(path: &Path, trash: &Path, archive_name: &str) -> Result<Self, Error> {
        let open = |path: &Path| {
            rustix::fs::open(path, DIRECTORY_FLAGS, Mode::empty())
                .map_err(|error| Error::file("open", path, error))
        };
        let replaced = Replaced::Moved(open(trash)?);
        let mut tree = Self::at(open(path)?, path, archive_name, Some(Ids::default()), replaced);
        let root_path = Vec::new();
        tree.finish_later(root_path, IMPLIED_DIRECTORY_MODE, None)?;
        Ok(tree)
    }

    /// Like [`Tree::new`], for a copy that differs in nothing from its original. The directory
    /// itself receives its metadata too, and entries inherit no access control lists.
    pub fn exact(path: &Path, trash: &Path, archive_name: &str) -> Result<Self, Error> {
        let mut tree = Self::new(path, trash, archive_name)?;
        tree.is_exact = true;
        Ok(tree)
    }

    pub(crate) fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// Uses an existing directory, which is called `path` in error messages. The umask must be 0,
    /// because special files get their modes when they are created.
    pub fn at(
        root: OwnedFd,
        path: &Path,
        archive_name: &str,
        owners: Option<Ids>,
        replaced: Replaced,
    ) -> Self {
        Self {
            path: path.to_owned(),
            archive_name: archive_name.to_owned(),
            root,
            start: Arc::default(),
            owners,
            replaced,
            is_exact: false,
            trashed: 0,
            open_dirs: Vec::new(),
            directories: BTreeMap::new(),
            directory_paths_bytes: 0,
            #[cfg(target_os = "linux")]
            container_descriptors: None,
        }
    }

    /// Whether entries keep the owners of the archive.
    pub fn keeps_owners(&self) -> bool {
        self.owners.is_some()
    }

    /// Makes the directory with this path from the root receive the entries. False if it is absent.
    pub fn start_at(&mut self, components: &[&[u8]]) -> Result<bool, Error> {
        let exists = self.walk(components, Missing::Stop)?;
        self.start = self.open_dirs.iter().map(|(name, _)| name.clone()).collect();
        Ok(exists)
    }

    /// Changes to the directory with this path from the start, and creates missing ones. Symbolic
    /// links lead to directories below the root, as in a chroot.
    pub fn enter(&mut self, components: &[&[u8]]) -> Result<(), Error> {
        self.walk_from_start(components, Missing::Create).map(drop)
    }

    /// Whether a name in the directory `parents` is a symbolic link to a directory below the root.
    /// A name that is missing or cannot be examined is not. Changes the current directory.
    pub fn is_link_to_directory(&mut self, parents: &[&[u8]], name: &[u8]) -> Result<bool, Error> {
        self.enter(parents)?;
        if !matches!(self.obstacle(name), Ok(Obstacle::Link(_))) {
            return Ok(false);
        }
        let mut names = parents.to_vec();
        names.push(name);
        self.walk_from_start(&names, Missing::Stop)
    }

    /// Whether the current directory has the depth of the start, which is the root of the archive.
    pub fn is_at_root(&self) -> bool {
        self.open_dirs.len() == self.start.len()
    }

    fn walk_from_start(&mut self, components: &[&[u8]], missing: Missing) -> Result<bool, Error> {
        let start = Arc::clone(&self.start);
        let components: Vec<&[u8]> =
            start.iter().map(Vec::as_slice).chain(components.iter().copied()).collect();
        self.walk(&components, missing)
    }

    /// Changes to the directory with this path from the root. Returns false if it is still missing.
    fn walk(&mut self, components: &[&[u8]], missing: Missing) -> Result<bool, Error> {
        let common = self.leave(components);
        // A stack with the next name on top, so that the names of a link's target can be pushed.
        let mut remaining: Vec<Cow<'_, [u8]>> =
            components[common..].iter().rev().map(|&name| name.into()).collect();
        let mut steps = 0;
        while let Some(name) = remaining.pop() {
            steps += 1;
            if steps > STEPS_MAX || self.open_dirs.len() == DEPTH_MAX {
                let reason =
                    format!("lies more than {DEPTH_MAX} directories deep or below a loop of links");
                return Err(self.bad_entry(&self.path_of(&name), &reason));
            }
            match &*name {
                b"" | b"." => continue,
                b".." => {
                    self.open_dirs.pop();
                    continue;
                }
                _ => {}
            }
            let fd = match self.open_directory(&name) {
                Ok(fd) => fd,
                Err(Errno::NOENT) if missing == Missing::Create => self.make_implied_dir(&name)?,
                Err(Errno::NOENT) => return Ok(false),
                Err(Errno::NOTDIR | Errno::LOOP) => match self.obstacle(&name)? {
                    // The archive has a directory here, so another program has made this link.
                    Obstacle::Link(_) if self.directories.contains_key(&self.path_of(&name)) => {
                        let reason = "was replaced by a symbolic link during the copy";
                        return Err(self.bad_entry(&self.path_of(&name), reason));
                    }
                    Obstacle::Link(target) => {
                        if target.starts_with(b"/") {
                            self.open_dirs.clear();
                        }
                        let target_names = target.split(|&byte| byte == b'/').rev();
                        remaining.extend(target_names.map(|name| name.to_vec().into()));
                        continue;
                    }
                    Obstacle::Whiteout if missing == Missing::Create => {
                        self.remove_entry(&name)?;
                        self.make_opaque_dir(&name)?
                    }
                    Obstacle::File if missing == Missing::Create => {
                        let reason = "is not a directory and another entry lies below it";
                        return Err(self.bad_entry(&self.path_of(&name), reason));
                    }
                    Obstacle::Whiteout | Obstacle::File => return Ok(false),
                },
                Err(error) => return Err(self.failed("open a directory in", error)),
            };
            #[cfg(target_os = "linux")]
            self.refuse_kernel_directory(&name, &fd)?;
            self.open_dirs.push((name.into_owned(), fd));
        }
        Ok(true)
    }

    /// Leaves the directories that are not on the way to `names`. Returns how many stay open.
    fn leave(&mut self, names: &[&[u8]]) -> usize {
        let pairs = self.open_dirs.iter().zip(names);
        let common = pairs.take_while(|((open_name, _), name)| open_name == *name).count();
        self.open_dirs.truncate(common);
        common
    }

    /// Changes to a directory of the archive without following links. Returns false after any
    /// error, which usually means that another program has removed or replaced it.
    fn return_to(&mut self, names: &[&[u8]]) -> bool {
        let common = self.leave(names);
        for name in &names[common..] {
            match self.open_directory(name) {
                Ok(fd) => self.open_dirs.push((name.to_vec(), fd)),
                Err(_) => return false,
            }
        }
        true
    }

    /// Determines why a name is not a directory.
    fn obstacle(&self, name: &[u8]) -> Result<Obstacle, Error> {
        let stat = rustix::fs::statat(self.current(), name, NO_FOLLOW)
            .map_err(|error| self.failed("look into", error))?;
        if is_whiteout(&stat) {
            return Ok(Obstacle::Whiteout);
        }
        if FileType::from_raw_mode(stat.st_mode) != FileType::Symlink {
            return Ok(Obstacle::File);
        }
        let target = rustix::fs::readlinkat(self.current(), name, Vec::new())
            .map_err(|error| self.failed("read a symbolic link in", error))?;
        Ok(Obstacle::Link(target.into_bytes()))
    }

    /// Sets the modes and times of directories. This comes last, because restrictive modes would
    /// prevent adding entries, and adding entries changes the time. It can be repeated after further
    /// entries.
    pub fn finish(&mut self) -> Result<(), Error> {
        let directories = std::mem::take(&mut self.directories);
        // In reverse order, so that parents follow their children.
        for (path, metadata) in directories.iter().rev() {
            let names: Vec<&[u8]> =
                path.split(|&byte| byte == b'/').filter(|name| !name.is_empty()).collect();
            if !self.return_to(&names) {
                continue;
            }
            rustix::fs::fchmod(self.current(), to_mode(metadata.mode))
                .map_err(|error| self.failed("set the mode of a directory in", error))?;
            if let Some(at) = metadata.modified_at {
                rustix::fs::futimens(self.current(), &times(at))
                    .map_err(|error| self.failed("set the time of a directory in", error))?;
            }
        }
        self.directories = directories;
        Ok(())
    }

    fn current(&self) -> BorrowedFd<'_> {
        self.open_dirs.last().map_or(self.root.as_fd(), |(_, fd)| fd.as_fd())
    }

    fn path_of(&self, name: &[u8]) -> Vec<u8> {
        let mut path = Vec::new();
        for (parent, _) in &self.open_dirs {
            path.extend_from_slice(parent);
            path.push(b'/');
        }
        path.extend_from_slice(name);
        path
    }

    fn open_directory(&self, name: &[u8]) -> Result<OwnedFd, Errno> {
        rustix::fs::openat(self.current(), name, DIRECTORY_FLAGS, Mode::empty())
    }

    fn make_dir(&self, name: &[u8]) -> Result<OwnedFd, Errno> {
        rustix::fs::mkdirat(self.current(), name, Mode::RWXU)?;
        self.open_directory(name)
    }

    /// Creates a directory that the archive does not list, or not yet.
    fn make_implied_dir(&mut self, name: &[u8]) -> Result<OwnedFd, Error> {
        let fd =
            self.make_dir(name).map_err(|error| self.failed("create a directory in", error))?;
        self.finish_later(self.path_of(name), IMPLIED_DIRECTORY_MODE, None)?;
        Ok(fd)
    }

    /// Creates a directory in the place of a whiteout. It must hide the lower layers too.
    fn make_opaque_dir(&mut self, name: &[u8]) -> Result<OwnedFd, Error> {
        let fd = self.make_implied_dir(name)?;
        self.set_opaque(fd.as_fd())?;
        Ok(fd)
    }

    /// Records the mode and time that [`Tree::finish`] gives a directory. The root's path is empty.
    fn finish_later(
        &mut self,
        path: Vec<u8>,
        mode: u32,
        modified_at: Option<ModifiedAt>,
    ) -> Result<(), Error> {
        let bytes = path.len();
        let previous = self.directories.insert(path, FinalMetadata { mode, modified_at });
        if previous.is_none() {
            self.directory_paths_bytes += bytes;
        }
        if self.directory_paths_bytes > DIRECTORY_PATHS_BYTES_MAX {
            return Err(Error::TooLarge {
                what: self.archive_name.clone(),
                limit: format!("{DIRECTORY_PATHS_BYTES_MAX} bytes of directory paths"),
            });
        }
        Ok(())
    }

    /// Keeps [`Tree::finish`] from setting the metadata of a removed directory and those below it.
    fn forget_directories(&mut self, path: &[u8]) {
        // `0` follows `/` in ASCII, so this range contains all paths below.
        let below = [path, b"/"].concat()..[path, b"0"].concat();
        let mut gone: Vec<Vec<u8>> =
            self.directories.range(below).map(|(path, _)| path.clone()).collect();
        gone.push(path.to_vec());
        for path in gone {
            if self.directories.remove(&path).is_some() {
                self.directory_paths_bytes -= path.len();
            }
        }
    }

    fn failed(&self, doing: &'static str, error: Errno) -> Error {
        Error::file(doing, &self.path, error)
    }

    fn bad_entry(&self, path: &[u8], reason: &str) -> Error {
        Error::BadEntry {
            what: self.archive_name.clone(),
            entry: printable(path),
            reason: reason.to_owned(),
        }
    }
}

fn is_whiteout(stat: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice && stat.st_rdev == 0
}
