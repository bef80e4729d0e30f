//! Finds the files that have changed since the previous pass, and sends them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Stat, major, minor, readlinkat, statat, syncfs};

use super::blocks::Blocks;
use super::frame::{Block, Frame, Key};
use super::{check_depth, is_copied};
use crate::links::Links;
use crate::packer::{at, child_path, is_gone};
use crate::{Descriptors, Entry, Kind, ModifiedAt, Node, xattrs};

/// Ext4, XFS, Btrfs and F2FS, from `linux/magic.h`. They update the time of a file when a program
/// first writes to its memory mapping after a sync. On other file systems, such as tmpfs, each pass
/// reads all files.
const FILE_SYSTEMS_WITH_TIMES: [u64; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
/// A file that has changed so recently can change again without getting another time.
const RECENT_SECS: i64 = 2;

/// Sends the passes for one copy. After an error, the copy is unusable.
pub struct Sender {
    descriptors: Descriptors,
    key: Key,
    blocks: Blocks,
    root: Option<Sent>,
}

/// An entry of the copy.
struct Sent {
    name: Box<[u8]>,
    /// `None` if the file can change without getting a new stamp, so that the next pass must read
    /// it.
    stamp: Option<Stamp>,
    content: Content,
}

/// The inode of a file, its size, and the time of its last change in seconds and nanoseconds.
type Stamp = (u64, i64, i64, u32);

enum Content {
    /// In the order of their names.
    Directory(Box<[Sent]>),
    /// The first name of a regular file.
    File(Box<[Block]>),
    /// Links and special files, which each pass creates again.
    Other,
}

impl Sender {
    /// `key` must be random.
    pub fn new(key: &Key) -> io::Result<Self> {
        Ok(Self {
            descriptors: Descriptors::open()?,
            key: *key,
            blocks: Blocks::new(key),
            root: None,
        })
    }

    /// Sends the changes of a directory. `now_secs` is the time since 1970, or `None` for the last
    /// pass.
    pub fn pass(
        &mut self,
        directory: &Path,
        now_secs: Option<i64>,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let root = Node::at(CWD, directory)?;
        let has_times = FILE_SYSTEMS_WITH_TIMES.contains(&root.file_system()?);
        // Without a sync, a program can change a mapped page again without changing the time of the
        // file.
        let opened = root.open_directory()?;
        let synced_at = now_secs.filter(|_| has_times && syncfs(&opened).is_ok());
        Frame::Begin(self.key).write(out)?;
        let mut pass = Pass {
            descriptors: &self.descriptors,
            blocks: &mut self.blocks,
            links: Links::default(),
            settled_before: synced_at.map_or(i64::MIN, |secs| secs - RECENT_SECS),
            out: &mut *out,
        };
        self.root = Some(pass.send(b"", b"", &root, self.root.take(), 0)?);
        Frame::End.write(out)
    }
}

struct Pass<'a, W> {
    descriptors: &'a Descriptors,
    blocks: &'a mut Blocks,
    links: Links,
    /// Files that have not changed since this second get another stamp with their next change.
    settled_before: i64,
    out: &'a mut W,
}

impl<W: Write> Pass<'_, W> {
    /// Sends a file and everything below it, as far as it differs from the entry `before`.
    fn send(
        &mut self,
        path: &[u8],
        name: &[u8],
        node: &Node,
        before: Option<Sent>,
        depth: usize,
    ) -> io::Result<Sent> {
        let stat = node.stat();
        let is_unchanged = before.as_ref().is_some_and(|sent| sent.stamp == Some(stamp(stat)));
        let first_name = if node.is_directory() { None } else { self.links.find(stat, path) };
        let content = match (first_name, before.map(|sent| sent.content)) {
            (Some(target), _) => self.other(path, stat, Kind::Hardlink { target })?,
            (None, Some(Content::File(blocks))) if is_unchanged => Content::File(blocks),
            (None, before) if node.is_directory() => {
                let children = match before {
                    Some(Content::Directory(children)) => Some(children),
                    Some(Content::File(_) | Content::Other) | None => None,
                };
                if !is_unchanged || children.is_none() {
                    let directory = node.open_directory().map_err(|error| at(path, error))?;
                    let xattrs = xattrs::of_file(directory)?;
                    Frame::Create(entry(path, stat, Kind::Directory, xattrs)).write(self.out)?;
                }
                Content::Directory(self.children(
                    path,
                    node,
                    children.unwrap_or_default(),
                    depth,
                )?)
            }
            (None, before) if node.kind() == FileType::RegularFile => {
                Content::File(self.file(path, node, before).map_err(|error| at(path, error))?)
            }
            (None, _) => self.other(path, stat, special_kind(node)?)?,
        };
        let is_settled = is_unchanged || stat.st_ctime < self.settled_before;
        Ok(Sent { name: name.into(), stamp: is_settled.then(|| stamp(stat)), content })
    }

    fn children(
        &mut self,
        path: &[u8],
        directory: &Node,
        before: Box<[Sent]>,
        depth: usize,
    ) -> io::Result<Box<[Sent]>> {
        check_depth(depth)?;
        let names = match directory.names() {
            Err(error) if is_gone(&error) => Vec::new(),
            names => names.map_err(|error| at(path, error))?,
        };
        let mut before = before.into_vec().into_iter().peekable();
        let mut children = Vec::with_capacity(names.len());
        for name in names {
            while let Some(removed) = before.next_if(|sent| *sent.name < *name.as_slice()) {
                Frame::Remove(child_path(path, &removed.name)).write(self.out)?;
            }
            let known = before.next_if(|sent| *sent.name == *name.as_slice());
            if known.as_ref().is_some_and(|sent| is_same_file(directory, sent)) {
                children.extend(known);
                continue;
            }
            let path = child_path(path, &name);
            let node = match Node::at(directory, name.as_slice()) {
                Err(error) if is_gone(&error) => None,
                node => Some(node.map_err(|error| at(&path, error))?),
            };
            match node.filter(|node| is_copied(node.kind())) {
                Some(node) => children.push(self.send(&path, &name, &node, known, depth + 1)?),
                None if known.is_some() => Frame::Remove(path).write(self.out)?,
                None => {}
            }
        }
        for removed in before {
            Frame::Remove(child_path(path, &removed.name)).write(self.out)?;
        }
        Ok(children.into())
    }

    fn file(
        &mut self,
        path: &[u8],
        node: &Node,
        before: Option<Content>,
    ) -> io::Result<Box<[Block]>> {
        let file = node.open_file(self.descriptors)?;
        let entry = entry(path, node.stat(), Kind::File, xattrs::of_file(&file)?);
        let (frame, blocks) = match before {
            Some(Content::File(blocks)) => (Frame::Update(entry), blocks),
            Some(Content::Directory(_) | Content::Other) | None => {
                (Frame::Create(entry), Box::default())
            }
        };
        frame.write(self.out)?;
        self.blocks.send(&file, node.stat(), &blocks, self.out)
    }

    fn other(&mut self, path: &[u8], stat: &Stat, kind: Kind) -> io::Result<Content> {
        Frame::Create(entry(path, stat, kind, BTreeMap::new())).write(self.out)?;
        Ok(Content::Other)
    }
}

fn stamp(stat: &Stat) -> Stamp {
    let nanos = u32::try_from(stat.st_ctime_nsec).unwrap_or_default();
    (stat.st_ino, stat.st_size, stat.st_ctime, nanos)
}

/// Recognizes most unchanged files with one system call.
fn is_same_file(directory: &Node, sent: &Sent) -> bool {
    matches!(sent.content, Content::File(_))
        && statat(directory, &*sent.name, AtFlags::SYMLINK_NOFOLLOW)
            .is_ok_and(|stat| stat.st_nlink == 1 && sent.stamp == Some(stamp(&stat)))
}

/// The kind of a symbolic link, device or named pipe.
fn special_kind(node: &Node) -> io::Result<Kind> {
    let device = node.stat().st_rdev;
    let major = major(device);
    let minor = minor(device);
    Ok(match node.kind() {
        FileType::Symlink => {
            Kind::Symlink { target: readlinkat(node, c"", Vec::new())?.into_bytes() }
        }
        FileType::CharacterDevice => Kind::CharDevice { major, minor },
        FileType::BlockDevice => Kind::BlockDevice { major, minor },
        _ => Kind::Fifo,
    })
}

fn entry(path: &[u8], stat: &Stat, kind: Kind, xattrs: BTreeMap<Vec<u8>, Vec<u8>>) -> Entry {
    Entry {
        kind,
        path: path.to_owned(),
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        modified_at: ModifiedAt {
            secs: stat.st_mtime,
            nanos: u32::try_from(stat.st_mtime_nsec).unwrap_or_default(),
        },
        xattrs,
    }
}
