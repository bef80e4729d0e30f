//! Sends a directory in *passes*. A pass consists of the frames `Begin`, then `Create`, `Update` or
//! `Remove` for each change since the previous pass, and `End`. A file is not read again if its
//! [`Stamp`] is unchanged and was *settled*: so old that any later change must give it a new one.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Stat, major, minor, readlinkat, statat, syncfs};
use sha2::{Digest as _, Sha256};

use super::base::Digest;
use super::blocks::Blocks;
use super::frame::{BLOCK_BYTES, Block, Frame, Key, put_size};
use super::{Base, Clones, FILE_NAME, check_depth, is_copied};
use crate::links::Links;
use crate::packer::{child_path, is_gone, with_path};
use crate::reader::PERMISSION_BITS;
use crate::{Descriptors, Entry, Kind, ModifiedAt, Node, xattrs};

/// The numbers of ext4, XFS, Btrfs and F2FS in `linux/magic.h`. They update a file's time at the
/// first write to its memory mapping after a sync. On others, each pass reads all files.
const FILE_SYSTEMS_WITH_TIMES: [u64; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
/// File times are coarse: within this period after a change, another one can leave them the same.
const TIME_GRANULARITY_SECS: i64 = 2;

/// Sends the passes that keep one copy of a directory current. After an error, it is unusable.
pub struct Sender {
    descriptors: Descriptors,
    key: Key,
    blocks: Blocks,
    base: Option<Base>,
    clones: Option<Clones>,
    /// The whole directory; `None` before the first pass.
    root: Option<Sent>,
}

/// An entry as the previous pass has sent it.
struct Sent {
    name: Box<[u8]>,
    /// `None` if the file can change without getting a new stamp, so the next pass must read it.
    stamp: Option<Stamp>,
    content: Content,
}

/// The metadata by which a change of a file is noticed.
#[derive(PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: i64,
    changed_secs: i64,
    changed_nanos: u32,
}

impl Stamp {
    fn digest(&self, path: &[u8]) -> Digest {
        let mut hash = Sha256::new_with_prefix(self.inode.to_le_bytes());
        for number in [self.size, self.changed_secs, self.changed_nanos.into()] {
            hash.update(number.to_le_bytes());
        }
        hash.update(path);
        let whole = hash.finalize();
        std::array::from_fn(|index| whole[index])
    }
}

enum Content {
    /// The children, sorted by name.
    Directory(Box<[Sent]>),
    /// The blocks of a regular file. Its further hard links are `Other`.
    File(Box<[Block]>),
    /// A regular file whose copy is a clone, or a link to the base. It is never changed in place.
    Cloned,
    /// Links, special files and placeholders for clones, which each pass creates again.
    Other,
}

impl Sender {
    /// `key` is for hashing blocks. It must be random, so that no program can cause a collision.
    pub fn new(key: &Key) -> io::Result<Self> {
        Ok(Self {
            descriptors: Descriptors::open()?,
            key: *key,
            blocks: Blocks::new(key),
            base: None,
            clones: None,
            root: None,
        })
    }

    /// Clones large files, for a receiver with the same `clones`. Those that have just changed stay
    /// empty until the last pass, because a clone makes the writers of its original wait.
    #[must_use]
    pub fn with_clones(self, clones: Option<Clones>) -> Self {
        Self { clones, ..self }
    }

    /// Links the files that an earlier copy has, for a receiver with the same `base`.
    #[must_use]
    pub fn with_base(self, base: Option<Base>) -> Self {
        Self { base, ..self }
    }

    /// The stamps with which this copy becomes a [`Base`].
    #[must_use]
    pub fn stamps(&self) -> Vec<u8> {
        let mut stamps = vec![];
        let mut open = Vec::from_iter(self.root.iter().map(|root| (root.name.to_vec(), root)));
        while let Some((path, sent)) = open.pop() {
            match (&sent.content, &sent.stamp) {
                (Content::Directory(children), _) => {
                    open.extend(children.iter().map(|sent| (child_path(&path, &sent.name), sent)));
                }
                (Content::File(_) | Content::Cloned, Some(stamp)) => {
                    stamps.extend(stamp.digest(&path));
                }
                (Content::File(_) | Content::Cloned | Content::Other, _) => {}
            }
        }
        stamps
    }

    /// Sends the changes of a directory, or of a single file, whose copy is [`FILE_NAME`]. `now_secs` is the Unix time. The last pass gives `None`,
    /// which skips the sync that only later passes rely on.
    pub fn pass(
        &mut self,
        directory: &Path,
        now_secs: Option<i64>,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let root = Node::at(CWD, directory)?;
        let has_times = FILE_SYSTEMS_WITH_TIMES.contains(&root.file_system_magic()?);
        let is_file = root.kind() == FileType::RegularFile;
        let opened = if is_file {
            root.open_file(&self.descriptors)?.into()
        } else {
            root.open_directory()?
        };
        // Without a sync, a program can change a mapped page again and leave the file's time as is.
        // So if the sync fails, no stamp is settled, and the next pass reads the files again.
        let is_synced = now_secs.is_some() && has_times && syncfs(&opened).is_ok();
        let settled_before =
            now_secs.filter(|_| is_synced).map(|secs| secs - TIME_GRANULARITY_SECS);
        Frame::Begin(self.key).write(out)?;
        let mut pass = Pass {
            descriptors: &self.descriptors,
            blocks: &mut self.blocks,
            base: self.base.as_ref(),
            clones: self.clones.as_ref(),
            clone_count: 0,
            is_last: now_secs.is_none(),
            links: Links::default(),
            settled_before,
            out: &mut *out,
        };
        // The root directory has an empty path and name, and the depth 0.
        let name = if is_file { FILE_NAME.as_bytes() } else { b"" };
        self.root = Some(pass.send(name, name, &root, self.root.take(), 0)?);
        Frame::End.write(out)
    }
}

struct Pass<'a, W> {
    descriptors: &'a Descriptors,
    blocks: &'a mut Blocks,
    base: Option<&'a Base>,
    clones: Option<&'a Clones>,
    clone_count: u64,
    is_last: bool,
    links: Links,
    /// A file last changed before this Unix time surely gets a new stamp with its next change.
    /// `None` if no stamp of this pass is reliable.
    settled_before: Option<i64>,
    out: &'a mut W,
}

impl<W: Write> Pass<'_, W> {
    /// Sends a file and everything below it, as far as it differs from the `previous` pass.
    fn send(
        &mut self,
        path: &[u8],
        name: &[u8],
        node: &Node,
        previous: Option<Sent>,
        depth: usize,
    ) -> io::Result<Sent> {
        let stat = node.stat();
        let is_unchanged = previous.as_ref().is_some_and(|sent| sent.stamp == Some(stamp(stat)));
        let mut is_settled = is_unchanged || self.is_settled(stat);
        let hard_link_target =
            if node.is_directory() { None } else { self.links.earlier_path(stat, path) };
        let content = match (hard_link_target, previous.map(|sent| sent.content)) {
            (Some(target), _) => self.send_other(path, stat, Kind::Hardlink { target })?,
            (None, Some(same @ (Content::File(_) | Content::Cloned))) if is_unchanged => same,
            (None, old_content) if node.is_directory() => {
                let children = match old_content {
                    Some(Content::Directory(children)) => Some(children),
                    Some(Content::File(_) | Content::Cloned | Content::Other) | None => None,
                };
                if !is_unchanged || children.is_none() {
                    let directory =
                        node.open_directory().map_err(|error| with_path(path, error))?;
                    let xattrs = xattrs::portable_attributes(directory)?;
                    let entry = new_entry(path, stat, Kind::Directory, xattrs);
                    Frame::Create(entry).write(self.out)?;
                }
                let old_children = children.unwrap_or_default();
                Content::Directory(self.send_children(path, node, old_children, depth)?)
            }
            (None, None)
                if node.kind() == FileType::RegularFile
                    && self
                        .base
                        .is_some_and(|base| base.has(path, || stamp(stat).digest(path))) =>
            {
                Frame::Link(path.to_owned()).write(self.out)?;
                is_settled = true;
                Content::Cloned
            }
            (None, old_content) if node.kind() == FileType::RegularFile => {
                // The receiver may release the clones of a last pass, so none of them is settled.
                is_settled = self.is_settled(stat);
                self.send_file(path, node, old_content).map_err(|error| with_path(path, error))?
            }
            (None, _) => self.send_other(path, stat, special_kind(node)?)?,
        };
        Ok(Sent { name: name.into(), stamp: is_settled.then(|| stamp(stat)), content })
    }

    fn is_settled(&self, stat: &Stat) -> bool {
        self.settled_before.is_some_and(|secs| stat.st_ctime < secs)
    }

    fn send_children(
        &mut self,
        path: &[u8],
        directory: &Node,
        previous: Box<[Sent]>,
        depth: usize,
    ) -> io::Result<Box<[Sent]>> {
        check_depth(depth)?;
        let names = match directory.names() {
            Err(error) if is_gone(&error) => Vec::new(),
            names => names.map_err(|error| with_path(path, error))?,
        };
        let mut previous = previous.into_vec().into_iter().peekable();
        let mut children = Vec::with_capacity(names.len());
        // Both lists are sorted by name, so an old child that is passed over has been removed.
        for name in names {
            while let Some(removed) = previous.next_if(|sent| *sent.name < *name.as_slice()) {
                Frame::Remove(child_path(path, &removed.name)).write(self.out)?;
            }
            let old_child = previous.next_if(|sent| *sent.name == *name.as_slice());
            if old_child.as_ref().is_some_and(|sent| is_unchanged_file(directory, sent)) {
                children.extend(old_child);
                continue;
            }
            let entry_path = child_path(path, &name);
            let node = match Node::at(directory, name.as_slice()) {
                Err(error) if is_gone(&error) => None,
                node => Some(node.map_err(|error| with_path(&entry_path, error))?),
            };
            match node.filter(|node| is_copied(node.kind())) {
                Some(node) => {
                    children.push(self.send(&entry_path, &name, &node, old_child, depth + 1)?)
                }
                None if old_child.is_some() => Frame::Remove(entry_path).write(self.out)?,
                None => {}
            }
        }
        for removed in previous {
            Frame::Remove(child_path(path, &removed.name)).write(self.out)?;
        }
        Ok(children.into())
    }

    fn send_file(
        &mut self,
        path: &[u8],
        node: &Node,
        previous: Option<Content>,
    ) -> io::Result<Content> {
        let file = node.open_file(self.descriptors)?;
        let entry = new_entry(path, node.stat(), Kind::File, xattrs::portable_attributes(&file)?);
        let old_blocks = match previous {
            Some(Content::File(blocks)) => Some(blocks),
            Some(Content::Directory(_) | Content::Cloned | Content::Other) | None => None,
        };
        let is_large = node.stat().st_size.cast_unsigned() >= Clones::FILE_BYTES_MIN;
        // A large file only has blocks if the kernel has refused its clone.
        let was_refused = old_blocks
            .as_ref()
            .is_some_and(|blocks| (blocks.len() * BLOCK_BYTES) as u64 > Clones::FILE_BYTES_MIN);
        if let Some(clones) = self.clones.filter(|_| is_large && !was_refused) {
            if !self.is_last && !self.is_settled(node.stat()) {
                // Further hard links of the file need a target.
                Frame::Create(entry).write(self.out)?;
                put_size(self.out, 0)?;
                return Ok(Content::Other);
            }
            self.clone_count += 1;
            if clones.add(&file, self.clone_count)? {
                Frame::Clone(entry, self.clone_count).write(self.out)?;
                return Ok(Content::Cloned);
            }
        }
        let frame = if old_blocks.is_some() { Frame::Update(entry) } else { Frame::Create(entry) };
        frame.write(self.out)?;
        let blocks = old_blocks.unwrap_or_default();
        self.blocks.send(&file, node.stat(), &blocks, self.out).map(Content::File)
    }

    fn send_other(&mut self, path: &[u8], stat: &Stat, kind: Kind) -> io::Result<Content> {
        Frame::Create(new_entry(path, stat, kind, BTreeMap::new())).write(self.out)?;
        Ok(Content::Other)
    }
}

fn stamp(stat: &Stat) -> Stamp {
    let changed_nanos = u32::try_from(stat.st_ctime_nsec).unwrap_or_default();
    Stamp { inode: stat.st_ino, size: stat.st_size, changed_secs: stat.st_ctime, changed_nanos }
}

/// Recognizes most unchanged files with one system call. Those with several hard links are left to
/// [`Pass::send`], which must see each link.
fn is_unchanged_file(directory: &Node, sent: &Sent) -> bool {
    matches!(sent.content, Content::File(_) | Content::Cloned)
        && statat(directory, &*sent.name, AtFlags::SYMLINK_NOFOLLOW)
            .is_ok_and(|stat| stat.st_nlink == 1 && sent.stamp == Some(stamp(&stat)))
}

/// The kind of a symbolic link, device or named pipe. [`is_copied`] excludes all other types.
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

fn new_entry(path: &[u8], stat: &Stat, kind: Kind, xattrs: BTreeMap<Vec<u8>, Vec<u8>>) -> Entry {
    Entry {
        kind,
        path: path.to_owned(),
        mode: stat.st_mode & PERMISSION_BITS,
        uid: stat.st_uid,
        gid: stat.st_gid,
        modified_at: ModifiedAt {
            secs: stat.st_mtime,
            nanos: u32::try_from(stat.st_mtime_nsec).unwrap_or_default(),
        },
        xattrs,
    }
}
