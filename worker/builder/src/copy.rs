//! Copies files to an image.

mod content;
pub(crate) mod empty;
pub(crate) mod unpack;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use archive::{Descriptors, Entry, Ids, Kind, ModifiedAt, Node, Replaced, Tree};
use dockerfile::{Ignore, is_pattern};
use image::Room;
use runtime::LayerMount;
use rustix::fs::{FileType, OFlags, readlinkat};
use types::Timestamp;

use crate::error::Error;
use crate::mode::FileMode;
use crate::selection::{Selected, copied_xattrs, exclusions, select, select_all};
use crate::step::CopyStep;
use crate::walk::AnyFile;

/// Mode of missing parent directories, which have no counterpart in the source.
const DIRECTORY_MODE: u32 = 0o755;
const DOCUMENT_MODE: u32 = 0o644;
/// Size up to which a file is copied through a buffer, which needs fewer system calls.
const SMALL_BYTES: usize = 32 << 10;
/// Size from which a file is only copied after a request for room. Smaller ones fill the disk slowly
/// enough for the periodic check of the build.
const LARGE_BYTES: u64 = 256 << 10;

/// Maximum number of symbolic links in a row, as in Linux.
const LINKS_MAX: usize = 40;

/// User ID and group ID of all copied files; `None` keeps those of the source.
type Owner = Option<(u32, u32)>;

/// Writes the content of a new file.
type WriteContent<'a> = dyn Fn(&mut File) -> io::Result<()> + 'a;

/// Copies to the files of an image.
pub(crate) struct Copier<'a> {
    target: &'a LayerMount,
    /// Creates the files in `target`.
    tree: Tree,
    owner: Owner,
    mode: Option<FileMode>,
    excluded: Ignore,
    /// Reopens `O_PATH` handles for reading.
    descriptors: Descriptors,
    /// The first copied path of each file with hard links, by device and inode of its source.
    paths_by_inode: BTreeMap<(u64, u64), Vec<u8>>,
    /// The reverse of `paths_by_inode`, to forget a file when a later one replaces it.
    inodes_by_path: BTreeMap<Vec<u8>, (u64, u64)>,
    /// Modification time of here-documents and of missing parent directories; 1970 by default.
    created_at: ModifiedAt,
    room: Room,
}

/// Creates a directory and its parents for `WORKDIR`, owned by a user of the image. Returns whether
/// the user exists. If it does not exist yet, root owns the directories.
///
/// The directories have the time 1970, so that every node produces the same layer. The cache keys
/// of the following steps contain its digest, and would otherwise differ between nodes.
pub(crate) fn make_directory(target: &LayerMount, path: &str, user: &str) -> Result<bool, Error> {
    let owner = resolve_owner(target, user);
    let has_user = owner.is_ok();
    let mut copier = Copier::new(target, owner.unwrap_or_default())?;
    copier.create_directories(path)?;
    copier.tree.finish()?;
    Ok(has_user)
}

/// The IDs for `user[:group]`; `None` for an empty text. `root` needs no entry in `/etc/passwd`.
pub(crate) fn resolve_owner(target: &LayerMount, text: &str) -> Result<Owner, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let ids: Vec<_> = text.split(':').map(|name| if name == "root" { "0" } else { name }).collect();
    Ok(Some(target.owner(&ids.join(":"))?))
}

/// Runs a `COPY` or `ADD` instruction.
pub(crate) fn copy(step: &CopyStep, source: &LayerMount, target: &LayerMount) -> Result<(), Error> {
    copy_as(step, source, target, resolve_owner(target, &step.owner)?, &Room::default())
}

/// Like [`copy`], for a caller that has already resolved `step.owner` to IDs.
pub(crate) fn copy_as(
    step: &CopyStep,
    source: &LayerMount,
    target: &LayerMount,
    owner: Owner,
    room: &Room,
) -> Result<(), Error> {
    let mut copier = Copier::for_step(step, target, owner)?;
    copier.room = room.clone();
    let selected = select_all(source, step)?;
    let destination = &step.destination;
    let is_into_directory = destination.ends_with('/')
        || step.keeps_parents
        || target.open(destination, OFlags::PATH | OFlags::DIRECTORY).is_ok();
    // Several directories can be merged into one destination, but files cannot.
    if selected.len() + step.documents.len() > 1 && !is_into_directory {
        let is_file = |selection: &Selected| {
            open_node(source, &selection.path, OFlags::PATH).is_ok_and(|node| !node.is_directory())
        };
        if !step.documents.is_empty() || selected.iter().any(is_file) {
            return Err(Error::Refused(format!(
                "several files cannot have the name {destination}: add a slash if it is a directory"
            )));
        }
    }
    for selection in &selected {
        copier.copy_selected(step, source, selection, is_into_directory)?;
    }
    for (name, text) in &step.documents {
        copier.write_here_document(destination, name, text, is_into_directory)?;
    }
    Ok(copier.tree.finish()?)
}

/// Whether a pattern matches a directory, of which only the content is copied, so that the caller
/// can warn. Errors are ignored, because the copy itself reports them.
pub(crate) fn matches_directory(step: &CopyStep, source: &LayerMount) -> bool {
    let patterns = step.sources.iter().filter(|text| is_pattern(text));
    let mut selected = patterns.flat_map(|text| select(source, text).unwrap_or_default());
    let flags = OFlags::PATH | OFlags::DIRECTORY;
    !step.keeps_parents && selected.any(|selection| source.open(&selection.path, flags).is_ok())
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _name)| parent)
}

/// Opens a file of any type. `flags` must contain `O_PATH`.
fn open_node(files: &LayerMount, path: &str, flags: OFlags) -> io::Result<Node> {
    Node::new(files.open(path, flags)?)
}

fn file_error(action: &'static str, path: &[u8], error: io::Error) -> Error {
    Error::file(action, Path::new(&*String::from_utf8_lossy(path)), error)
}

/// Copies the content of a file that has this size.
fn copy_bytes(mut source: &File, size: i64, target: &mut File) -> io::Result<()> {
    let Some(size) = usize::try_from(size).ok().filter(|size| *size <= SMALL_BYTES) else {
        return io::copy(&mut source, target).map(drop);
    };
    let mut content = vec![0; size];
    source.read_exact(&mut content)?;
    target.write_all(&content)
}

impl<'a> Copier<'a> {
    fn for_step(step: &CopyStep, target: &'a LayerMount, owner: Owner) -> Result<Self, Error> {
        let mode = (!step.mode.is_empty()).then(|| FileMode::parse(&step.mode));
        let mut copier = Self::new(target, owner)?;
        copier.mode = mode.transpose().map_err(Error::Refused)?;
        copier.excluded = exclusions(&step.excluded)?;
        let since_1970 = Timestamp::now().since(Timestamp::default());
        copier.created_at.secs = since_1970.as_secs().cast_signed();
        Ok(copier)
    }

    /// Creates a copier without `--chmod` and `--exclude`.
    fn new(target: &'a LayerMount, owner: Owner) -> Result<Self, Error> {
        let failed = |error| Error::file("open", Path::new("/"), error);
        let root = target
            .open("", OFlags::RDONLY | OFlags::DIRECTORY)
            .map_err(|errno| failed(errno.into()))?;
        let name = "the image";
        let unmapped_ids = Some(Ids::default());
        Ok(Self {
            tree: Tree::at(root, Path::new(name), name, unmapped_ids, Replaced::Kept),
            target,
            owner,
            mode: None,
            excluded: Ignore::default(),
            descriptors: Descriptors::open().map_err(failed)?,
            paths_by_inode: BTreeMap::new(),
            inodes_by_path: BTreeMap::new(),
            created_at: ModifiedAt::default(),
            room: Room::default(),
        })
    }

    fn copy_selected(
        &mut self,
        step: &CopyStep,
        source: &LayerMount,
        selection: &Selected,
        is_into_directory: bool,
    ) -> Result<(), Error> {
        let failed = |error| Error::file("read", selection.path.as_ref(), error);
        let selected =
            AnyFile::from(open_node(source, &selection.path, OFlags::PATH).map_err(failed)?);
        let name = selection.path.rsplit('/').next().unwrap_or_default();
        let top = step.destination.trim_end_matches('/');
        let destination = self.copy_parents(source, selection, selected.is_directory(), top)?;
        if selected.is_directory() {
            return self.copy_content(&selected, &destination);
        }
        if step.unpacks && selected.kind() == FileType::RegularFile {
            let file = selected.open_file(&self.descriptors).map_err(failed)?;
            if unpack::is_archive(&file) {
                self.create_directories(&destination)?;
                return unpack::unpack(
                    file,
                    self.target,
                    &destination,
                    self.owner,
                    name,
                    &self.room,
                );
            }
        }
        let path = if is_into_directory { format!("{destination}/{name}") } else { destination };
        self.copy_file(&selected, &path)
    }

    /// Creates the missing directories of `--parents` below `destination`, with the attributes of
    /// those in the source. Returns the path of the deepest one.
    fn copy_parents(
        &mut self,
        source: &LayerMount,
        selection: &Selected,
        is_directory: bool,
        destination: &str,
    ) -> Result<String, Error> {
        // A selected directory is itself created too, after its parents.
        let last_name = selection.path.split('/').skip(selection.skipped_parents).last();
        let selected_directory = match last_name {
            Some(name) if is_directory && !name.is_empty() => Some((selection.path.as_str(), name)),
            _ => None,
        };
        let mut path = destination.to_owned();
        for (parent, name) in selection.kept_parents().chain(selected_directory) {
            self.create_directories(&path)?;
            path = format!("{path}/{name}");
            if self.target.open(&path, OFlags::PATH).is_err() {
                let node = open_node(source, parent, OFlags::PATH)
                    .map_err(|error| Error::file("read", parent.as_ref(), error))?;
                let resolved = self.follow_links(&path)?;
                self.copy_entry(&node.into(), resolved.as_bytes())?;
            }
        }
        Ok(path)
    }

    /// Copies something that is not a directory, with the directories above it.
    fn copy_file(&mut self, original: &AnyFile, path: &str) -> Result<(), Error> {
        let existing = self.target.open(path, OFlags::PATH | OFlags::DIRECTORY);
        if existing.is_ok() {
            let problem = format!("cannot replace to directory {path} with file");
            return Err(Error::Refused(problem));
        }
        self.create_directories(parent_of(path))?;
        // If the destination is a symbolic link, its target is replaced.
        let resolved = self.follow_links(path)?;
        self.copy_entry(original, resolved.as_bytes())
    }

    /// The path to which a symbolic link at the destination leads.
    fn follow_links(&self, path: &str) -> Result<String, Error> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let Ok(link) = open_node(self.target, &path, OFlags::PATH | OFlags::NOFOLLOW) else {
                return Ok(path);
            };
            if link.kind() != FileType::Symlink {
                return Ok(path);
            }
            let pointee = readlinkat(&link, c"", Vec::new())
                .map_err(|errno| Error::file("read", path.as_ref(), errno))?;
            path = match pointee.to_string_lossy() {
                absolute if absolute.starts_with('/') => absolute.into_owned(),
                relative => format!("{}/{relative}", parent_of(&path)),
            };
        }
        Err(Error::Refused(format!("{path} leads through too many symbolic links")))
    }

    /// Creates missing directories. Existing ones stay as they are.
    fn create_directories(&mut self, path: &str) -> Result<(), Error> {
        let mut current = String::new();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            current = format!("{current}/{name}");
            if self.target.open(&current, OFlags::PATH | OFlags::DIRECTORY).is_ok() {
                continue;
            }
            let entry = self.new_entry(Kind::Directory, &current, DIRECTORY_MODE)?;
            self.create(entry, None)?;
        }
        Ok(())
    }

    /// Describes a file that has no source. If `path` is a symbolic link, its target is created.
    fn new_entry(&self, kind: Kind, path: &str, mode: u32) -> Result<Entry, Error> {
        let path = self.follow_links(path)?.into_bytes();
        let modified_at = self.created_at;
        Ok(Entry { kind, path, mode, uid: 0, gid: 0, modified_at, xattrs: BTreeMap::new() })
    }

    fn write_here_document(
        &mut self,
        destination: &str,
        name: &str,
        text: &str,
        is_into_directory: bool,
    ) -> Result<(), Error> {
        let path = if is_into_directory {
            format!("{}/{name}", destination.trim_end_matches('/'))
        } else {
            destination.to_owned()
        };
        self.create_directories(parent_of(&path))?;
        let entry = self.new_entry(Kind::File, &path, DOCUMENT_MODE)?;
        let write = |file: &mut File| file.write_all(text.as_bytes());
        self.create(entry, Some(&write))
    }

    /// Copies a single file, directory or link. Skips sockets, which a layer cannot hold.
    fn copy_entry(&mut self, original: &AnyFile, path: &[u8]) -> Result<(), Error> {
        let stat = original.stat();
        let failed = |error: io::Error| file_error("copy a file to", path, error);
        let is_file = original.kind() == FileType::RegularFile;
        let is_directory = original.is_directory();
        let major = rustix::fs::major(stat.st_rdev);
        let minor = rustix::fs::minor(stat.st_rdev);
        let mut kind = match original.kind() {
            FileType::RegularFile => Kind::File,
            FileType::Directory => Kind::Directory,
            FileType::Symlink => Kind::Symlink {
                target: readlinkat(original.open_node().map_err(failed)?, c"", Vec::new())
                    .map_err(|errno| failed(errno.into()))?
                    .into_bytes(),
            },
            // A whiteout, which marks a deleted file in overlayfs. It is visible if the source has
            // a single layer, which is read without an overlay.
            FileType::CharacterDevice if stat.st_rdev == 0 => return Ok(()),
            FileType::CharacterDevice => Kind::CharDevice { major, minor },
            FileType::BlockDevice => Kind::BlockDevice { major, minor },
            FileType::Fifo => Kind::Fifo,
            FileType::Socket | FileType::Unknown => return Ok(()),
        };
        if let Some(replaced) = self.inodes_by_path.remove(path) {
            self.paths_by_inode.remove(&replaced);
        }
        if is_file && stat.st_nlink > 1 {
            let inode = (stat.st_dev, stat.st_ino);
            if let Some(target) = self.paths_by_inode.get(&inode).cloned() {
                kind = Kind::Hardlink { target };
            } else {
                self.paths_by_inode.insert(inode, path.to_vec());
                self.inodes_by_path.insert(path.to_vec(), inode);
            }
        }
        let file = match kind {
            Kind::File => Some(original.open_file(&self.descriptors).map_err(failed)?),
            _ => None,
        };
        let xattrs = file.as_ref().map(copied_xattrs).unwrap_or_default();
        let mode = stat.st_mode & 0o7777;
        let entry = Entry {
            kind,
            path: path.to_vec(),
            mode: if is_directory && mode == 0 { DIRECTORY_MODE } else { mode },
            uid: stat.st_uid,
            gid: stat.st_gid,
            modified_at: ModifiedAt {
                secs: stat.st_mtime,
                nanos: u32::try_from(stat.st_mtime_nsec).unwrap_or_default(),
            },
            xattrs,
        };
        match &file {
            Some(source) => {
                if let Ok(bytes @ LARGE_BYTES..) = u64::try_from(stat.st_size) {
                    self.room.make(bytes);
                }
                let write = |file: &mut File| copy_bytes(source, stat.st_size, file);
                self.create(entry, Some(&write))
            }
            None => self.create(entry, None),
        }
    }

    /// Creates an entry with the owner and mode of the instruction.
    fn create(&mut self, mut entry: Entry, write: Option<&WriteContent<'_>>) -> Result<(), Error> {
        if let Some((uid, gid)) = self.owner {
            entry.uid = uid;
            entry.gid = gid;
        }
        let is_link = matches!(entry.kind, Kind::Symlink { .. } | Kind::Hardlink { .. });
        if !is_link && let Some(mode) = &self.mode {
            entry.mode = mode.apply(entry.mode, entry.kind == Kind::Directory);
        }
        let path = entry.path.clone();
        let names =
            archive::confined(&path).map_err(|error| Error::Refused(error.reason().to_owned()))?;
        // The root has no name, and exists already.
        let Some((&name, parents)) = names.split_last() else { return Ok(()) };
        self.tree.enter(parents)?;
        let Some(write) = write else { return Ok(self.tree.create_other(parents, name, &entry)?) };
        let mut file = self.tree.file(name)?;
        write(&mut file).map_err(|error| file_error("write", &path, error))?;
        Ok(self.tree.finish_file(&file, &entry)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whiteouts_are_not_copied() {
        if !rustix::process::geteuid().is_root() {
            return test_machine::skip("only root can create files of root");
        }
        let source_dir = tempfile::tempdir().unwrap();
        let target_dir = tempfile::tempdir().unwrap();
        let kind = FileType::CharacterDevice;
        let mode = rustix::fs::Mode::empty();
        let whiteout = source_dir.path().join("gone");
        if let Err(error) = rustix::fs::mknodat(rustix::fs::CWD, &whiteout, kind, mode, 0) {
            return test_machine::skip(&format!("cannot create a whiteout: {error}"));
        }
        std::fs::write(source_dir.path().join("kept"), "").unwrap();
        let source = LayerMount::directory(source_dir.path()).unwrap();
        let target = LayerMount::directory(target_dir.path()).unwrap();
        copy(&CopyStep::content_of("."), &source, &target).unwrap();
        assert!(!target_dir.path().join("gone").exists());
        assert!(target_dir.path().join("kept").exists());
    }
}
