//! Writes files to an archive, in a fixed order and with bounded memory.
//!
//! Headers have the format of GNU tar, except those of sparse files. Only extended attributes and
//! large holes need extended headers (POSIX, pax), which programs without support for them ignore.

mod attributes;
mod header;
mod small;

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read as _, Seek as _, SeekFrom, Write};
use std::os::fd::AsFd;

use oci::printable;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, openat, readlinkat, statat};
use rustix::io::Errno;
use tar::EntryType;

use crate::entry_path::DEPTH_MAX;
use crate::links::Links;
use crate::node::{NAMES_BYTES_MAX, next_names};
use crate::{Descriptors, Ids, Node};
use attributes::{exact_records, is_opaque_directory, record, user_records};
use header::NO_LINK;

/// Size of a tar block, and the unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// Maximum size of content that is copied through the packer's buffer.
const BUFFERED_BYTES_MAX: u64 = 64 << 10;
/// A file whose holes have at least this total size is written as a sparse file. The size is large,
/// because some programs cannot read sparse entries.
const HOLES_BYTES_MIN: u64 = 16 << 20;
/// Replaces [`HOLES_BYTES_MIN`] for [`Flavor::Exact`]: one block of most file systems.
const EXACT_HOLES_BYTES_MIN: u64 = 4096;
/// In the archive of an image layer, this prefix of a name hides that file in lower layers.
const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// An empty file with this name hides the content of its directory in lower layers.
const OPAQUE_MARKER: &[u8] = b".wh..wh..opq";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flavor {
    Plain,
    /// An image layer. Whiteouts of overlayfs become marker files, and no file is sparse, because
    /// holes depend on the file system, and the layer's digest must not.
    Layer,
    /// An archive with all attributes, all holes and the nanoseconds of times.
    Exact,
}

/// Writes files to a tar archive.
pub struct Packer<W: Write> {
    out: BufWriter<W>,
    descriptors: Descriptors,
    ids: Ids,
    links: Links,
    /// The memory in bytes that the names read from the current directory and its parents use.
    names_bytes: usize,
    flavor: Flavor,
    buffer: Vec<u8>,
    packed: Packed,
}

/// The number and size of the entries in the archive of a layer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packed {
    pub entries: u64,
    /// Total size of the regular files. A file counts once for each of its hard links.
    pub bytes: u64,
}

impl Packed {
    fn add(&mut self, stat: &Stat) {
        self.entries += 1;
        if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile {
            self.bytes += u64::try_from(stat.st_size).unwrap_or_default();
        }
    }
}

impl<W: Write> Packer<W> {
    /// Writes to `out`. `ids` maps the owners on disk to those in the archive.
    pub fn new(out: W, descriptors: Descriptors, ids: Ids) -> Self {
        Self {
            // Twice the size lets the largest buffered file fit together with its headers.
            out: BufWriter::with_capacity(2 * BUFFERED_BYTES_MAX as usize, out),
            descriptors,
            ids,
            links: Links::default(),
            names_bytes: 0,
            flavor: Flavor::Plain,
            buffer: Vec::new(),
            packed: Packed::default(),
        }
    }

    /// Writes the archive of a layer, whose files have the format of overlayfs. `is_opaque` is true
    /// if the layer hides all lower ones. No program may change the files meanwhile.
    pub fn layer(mut self, files: &Node, is_opaque: bool) -> io::Result<Packed> {
        self.flavor = Flavor::Layer;
        if is_opaque {
            self.write_marker(OPAQUE_MARKER)?;
        }
        self.tree(b".", files)?;
        let packed = self.packed;
        self.finish()?.flush()?;
        Ok(packed)
    }

    /// Writes a directory with all metadata, so that [`crate::Tree::exact`] can restore it.
    pub fn exact(mut self, directory: &Node) -> io::Result<W> {
        self.flavor = Flavor::Exact;
        self.tree(b".", directory)?;
        self.finish()
    }

    /// Writes a file, and everything below it, under the name `path`.
    pub fn tree(&mut self, path: &[u8], node: &Node) -> io::Result<()> {
        self.entry(path, node)?;
        if node.is_directory() {
            self.write_children(path, node, 1)?;
        }
        Ok(())
    }

    /// Writes the content of a directory, but not the directory itself.
    pub fn content(&mut self, directory: &Node) -> io::Result<()> {
        self.write_children(b"", directory, 1)
    }

    /// Writes everything below a directory. `depth` is that of its children, starting at 1.
    fn write_children(&mut self, path: &[u8], directory: &Node, depth: usize) -> io::Result<()> {
        if depth > DEPTH_MAX {
            let reason = format!("{} lies more than {DEPTH_MAX} directories deep", printable(path));
            return Err(io::Error::new(ErrorKind::InvalidFilename, reason));
        }
        let mut listing =
            Dir::new(directory.open_directory().map_err(|error| with_path(path, error))?)?;
        loop {
            // Only half of the remaining memory is used, so that subdirectories have some too.
            let bytes_max = NAMES_BYTES_MAX.saturating_sub(self.names_bytes) / 2;
            let names = match next_names(&mut listing, bytes_max) {
                Err(error) if is_gone(&error) => return Ok(()),
                names => names.map_err(|error| with_path(path, error))?,
            };
            if names.is_empty() {
                return Ok(());
            }
            let bytes: usize = names.iter().map(|name| size_of_val(name) + name.len()).sum();
            self.names_bytes += bytes;
            for batch in names.chunks(small::BATCH_FILES_MAX) {
                // A layer's small files are read ahead in parallel. Other names get `None`.
                let is_batched = self.flavor == Flavor::Layer && depth <= small::BATCH_DEPTH_MAX;
                let read_ahead = is_batched.then(|| small::read_batch(directory, batch, self.ids));
                let mut small_files = read_ahead.unwrap_or_default().into_iter();
                for name in batch {
                    let path = child_path(path, name);
                    match small_files.next().flatten() {
                        Some(file) => self.write_small_file(&path, &file)?,
                        None => self.write_child(&path, name, directory, depth)?,
                    }
                }
            }
            self.names_bytes -= bytes;
        }
    }

    fn write_child(
        &mut self,
        path: &[u8],
        name: &[u8],
        directory: &Node,
        depth: usize,
    ) -> io::Result<()> {
        if self.flavor == Flavor::Layer
            && let Some((stat, file)) = open_regular(directory, name)
        {
            self.packed.add(&stat);
            return self.write_file(path, &stat, file);
        }
        let node = match Node::at(directory, name) {
            Err(error) if is_gone(&error) => return Ok(()),
            node => node.map_err(|error| with_path(path, error))?,
        };
        self.packed.add(node.stat());
        // Overlayfs stores a whiteout as the character device 0:0.
        let is_whiteout = node.kind() == FileType::CharacterDevice && node.stat().st_rdev == 0;
        if self.flavor == Flavor::Layer && is_whiteout {
            return self.whiteout(path);
        }
        self.entry(path, &node)?;
        if !node.is_directory() || has_omitted_content(directory, &node, name)? {
            return Ok(());
        }
        if self.flavor == Flavor::Layer && is_opaque_directory(&node.open_directory()?)? {
            self.write_marker(&child_path(path, OPAQUE_MARKER))?;
        }
        self.write_children(path, &node, depth + 1)
    }

    /// Writes a file without those below it. Sockets are left out, because archives cannot contain
    /// them.
    pub fn entry(&mut self, path: &[u8], node: &Node) -> io::Result<()> {
        let stat = node.stat();
        if !node.is_directory()
            && let Some(first_path) = self.links.earlier_path(stat, path)
        {
            return self.write_empty(path, EntryType::Link, stat, &first_path);
        }
        // Files and directories get their time record below, together with their attributes.
        let kind = node.kind();
        if matches!(
            kind,
            FileType::Symlink | FileType::Fifo | FileType::CharacterDevice | FileType::BlockDevice
        ) {
            self.write_records(&self.mtime_record(stat))?;
        }
        match kind {
            FileType::RegularFile => {
                let file = node.open_file(&self.descriptors);
                self.write_file(path, stat, file.map_err(|error| with_path(path, error))?)
            }
            FileType::Directory => {
                let directory = node.open_directory().map_err(|error| with_path(path, error))?;
                self.write_records(&self.records(&directory, stat)?)?;
                let path_with_slash = child_path(path, b"");
                self.write_empty(&path_with_slash, EntryType::Directory, stat, NO_LINK)
            }
            FileType::Symlink => {
                let target = readlinkat(node, c"", Vec::new())?;
                self.write_empty(path, EntryType::Symlink, stat, target.as_bytes())
            }
            FileType::Fifo => self.write_empty(path, EntryType::Fifo, stat, NO_LINK),
            FileType::CharacterDevice => self.write_empty(path, EntryType::Char, stat, NO_LINK),
            FileType::BlockDevice => self.write_empty(path, EntryType::Block, stat, NO_LINK),
            FileType::Socket | FileType::Unknown => Ok(()),
        }
    }

    /// The records of the extended header of a file or directory.
    fn records(&self, file: impl AsFd, stat: &Stat) -> io::Result<Vec<u8>> {
        if self.flavor == Flavor::Exact {
            Ok([exact_records(file)?, self.mtime_record(stat)].concat())
        } else {
            user_records(file, self.ids)
        }
    }

    /// The record for a time before 1970 or with a fraction of a second, if the archive needs one.
    fn mtime_record(&self, stat: &Stat) -> Vec<u8> {
        const NANOS_PER_SECOND: i128 = 1_000_000_000;
        let time = i128::from(stat.st_mtime) * NANOS_PER_SECOND + i128::from(stat.st_mtime_nsec);
        if self.flavor == Flavor::Exact && (time < 0 || time % NANOS_PER_SECOND != 0) {
            let sign = if time < 0 { "-" } else { "" };
            let secs = time.abs() / NANOS_PER_SECOND;
            let nanos = time.abs() % NANOS_PER_SECOND;
            record(b"mtime", format!("{sign}{secs}.{nanos:09}").as_bytes())
        } else {
            Vec::new()
        }
    }

    fn write_file(&mut self, path: &[u8], stat: &Stat, mut file: File) -> io::Result<()> {
        let mut records = self.records(&file, stat)?;
        let size = u64::try_from(stat.st_size).unwrap_or_default();
        let allocated = u64::try_from(stat.st_blocks).unwrap_or_default() * BLOCK_BYTES;
        let holes_min =
            if self.flavor == Flavor::Exact { EXACT_HOLES_BYTES_MIN } else { HOLES_BYTES_MIN };
        if self.flavor == Flavor::Layer || size.saturating_sub(allocated) < holes_min {
            self.write_records(&records)?;
            self.begin_regular(path, stat, size)?;
            self.copy_content(&mut file, size)?;
            return self.pad(size);
        }
        // GNU tar's sparse format 1.0: a map of the parts that have data, and then these parts.
        let parts = data_parts(&file, size)?;
        let mut map = format!("{}\n", parts.len());
        for (offset, bytes) in &parts {
            map.push_str(&format!("{offset}\n{bytes}\n"));
        }
        let data_bytes: u64 = parts.iter().map(|(_, bytes)| bytes).sum();
        let map_bytes = (map.len() as u64).next_multiple_of(BLOCK_BYTES);
        records.extend(record(b"GNU.sparse.major", b"1"));
        records.extend(record(b"GNU.sparse.minor", b"0"));
        records.extend(record(b"GNU.sparse.name", path));
        records.extend(record(b"GNU.sparse.realsize", size.to_string().as_bytes()));
        self.write_records(&records)?;
        self.begin_sparse(path, stat, map_bytes + data_bytes)?;
        self.out.write_all(map.as_bytes())?;
        self.pad(map.len() as u64)?;
        for (offset, bytes) in parts {
            file.seek(SeekFrom::Start(offset))?;
            self.copy_content(&mut file, bytes)?;
        }
        self.pad(data_bytes)
    }

    /// Writes exactly `size` bytes of a file, even if it has become shorter or longer.
    fn copy_content(&mut self, file: &mut File, size: u64) -> io::Result<()> {
        let mut content = file.take(size);
        let written = if size <= BUFFERED_BYTES_MAX {
            self.buffer.clear();
            content.read_to_end(&mut self.buffer)?;
            self.out.write_all(&self.buffer)?;
            self.buffer.len() as u64
        } else {
            // The kernel copies the data if both are files or pipes.
            io::copy(&mut content, &mut self.out)?
        };
        io::copy(&mut io::repeat(0).take(size - written), &mut self.out).map(drop)
    }

    /// Hides a file of lower layers, in the archive of a layer.
    pub fn whiteout(&mut self, path: &[u8]) -> io::Result<()> {
        let last_slash = path.iter().rposition(|byte| *byte == b'/');
        let (parent, name) = path.split_at(last_slash.map_or(0, |slash| slash + 1));
        self.write_marker(&[parent, WHITEOUT_PREFIX, name].concat())
    }

    /// Fills the last block of content that has `size` bytes with zeroes.
    fn pad(&mut self, size: u64) -> io::Result<()> {
        let zeroes = [0; BLOCK_BYTES as usize];
        let missing = size.next_multiple_of(BLOCK_BYTES) - size;
        self.out.write_all(&zeroes[..missing as usize])
    }

    /// Writes the end of the archive, which is two blocks of zeroes.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[0; 2 * BLOCK_BYTES as usize])?;
        self.out.into_inner().map_err(io::IntoInnerError::into_error)
    }
}

/// Opens a regular file without further hard links, or returns `None`, also after errors. This is
/// faster than a [`Node`], but only safe in a layer, where no program can swap in a device.
fn open_regular(directory: &Node, name: &[u8]) -> Option<(Stat, File)> {
    let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile || stat.st_nlink != 1 {
        return None;
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NOATIME | OFlags::CLOEXEC;
    let file = openat(directory, name, flags, Mode::empty()).ok()?;
    Some((stat, file.into()))
}

/// The path of a file in a directory of the archive.
pub(crate) fn child_path(directory: &[u8], name: &[u8]) -> Vec<u8> {
    match directory {
        b"" | b"/" => [directory, name].concat(),
        directory => [directory, b"/", name].concat(),
    }
}

/// Whether another program has removed or replaced a file in the meantime.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    let gone = [Errno::NOENT, Errno::NOTDIR, Errno::STALE];
    gone.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Adds the path of a file to the message of an error.
pub(crate) fn with_path(path: &[u8], error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", printable(path)))
}

/// Whether a directory is the mount point of a kernel file system such as procfs, or of a
/// container's `/dev`. Docker's archives omit the content of both.
fn has_omitted_content(parent: &Node, node: &Node, name: &[u8]) -> io::Result<bool> {
    const TMPFS_MAGIC: u64 = 0x0102_1994;
    if parent.stat().st_dev == node.stat().st_dev {
        return Ok(false);
    }
    Ok(node.is_of_kernel()? || (name == b"dev" && node.file_system_magic()? == TMPFS_MAGIC))
}

/// Offsets and sizes of the parts of a sparse file that have data.
fn data_parts(file: &File, size: u64) -> io::Result<Vec<(u64, u64)>> {
    let mut parts = Vec::new();
    let mut end = 0;
    while end < size {
        let start = match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(end)) {
            Ok(start) if start < size => start,
            // `NXIO` means that no more data follows.
            Ok(_) | Err(Errno::NXIO) => break,
            Err(errno) => return Err(errno.into()),
        };
        // Our reader limits the parts, and this one and the end marker below count too. At the
        // limit, this part covers the rest of the file, including its holes.
        end = if parts.len() + 2 < crate::reader::SPARSE_PARTS_MAX {
            rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(start))?.min(size)
        } else {
            size
        };
        parts.push((start, end - start));
    }
    // Marks the end of a file that ends with a hole.
    if end < size || parts.is_empty() {
        parts.push((size, 0));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests;
