//! The wire format of a *pass*, which sends the changes of a directory to its copy: the frame
//! `Begin`, any number of `Create`, `Update` and `Remove`, and `End`. Numbers have 8 bytes in
//! little-endian order, byte strings start with their length, and frames with their type.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};

use crate::reader::PERMISSION_BITS;
use crate::xattrs::XATTR_BYTES_MAX;
use crate::{Entry, Kind, ModifiedAt};

/// Size of the parts in which files are compared and sent.
pub(super) const BLOCK_BYTES: usize = 64 << 10;
/// Maximum length of a path, or of an extended attribute.
const STRING_BYTES_MAX: usize = XATTR_BYTES_MAX;
/// Maximum size of all extended attributes of a file, as in an archive.
const ALL_XATTRS_BYTES_MAX: usize = 1 << 20;
/// Takes the place of an offset after the last block of a file. The size of the file follows.
const NO_BLOCK: u64 = u64::MAX;

// The types of frames.
const CREATE: u64 = 1;
const UPDATE: u64 = 2;
const REMOVE: u64 = 3;
const END: u64 = 4;
const BEGIN: u64 = 5;
const CLONE: u64 = 6;
const LINK: u64 = 7;

/// A keyed hash, by which blocks are compared.
pub(super) type Tag = [u8; 16];
/// The secret key for tags.
pub(super) type Key = [u8; 16];

/// A change of the copy.
#[derive(Debug)]
pub(super) enum Frame {
    /// Begins a pass with the key of its tags.
    Begin(Key),
    /// Creates or replaces an entry. A directory keeps its content. The blocks of a file follow.
    Create(Entry),
    /// Changes a file. Its blocks follow, the unchanged ones without data.
    Update(Entry),
    /// Creates or replaces a file with the clone that has this number. Never sent to another node.
    Clone(Entry, u64),
    /// Creates a hard link to the file of the base with this path. Never sent to another node.
    Link(Vec<u8>),
    /// Removes the entry with this path.
    Remove(Vec<u8>),
    End,
}

impl Frame {
    pub(super) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        match self {
            Self::Create(entry) => put_number(out, CREATE).and_then(|()| put_entry(out, entry)),
            Self::Update(entry) => put_number(out, UPDATE).and_then(|()| put_entry(out, entry)),
            Self::Clone(entry, number) => {
                put_number(out, CLONE)?;
                put_entry(out, entry)?;
                put_number(out, *number)
            }
            Self::Link(path) => put_number(out, LINK).and_then(|()| put_bytes(out, path)),
            Self::Remove(path) => put_number(out, REMOVE).and_then(|()| put_bytes(out, path)),
            Self::End => put_number(out, END),
            Self::Begin(key) => put_number(out, BEGIN).and_then(|()| out.write_all(key)),
        }
    }

    pub(super) fn read(input: &mut impl Read) -> io::Result<Self> {
        Ok(match get_number(input)? {
            CREATE => Self::Create(get_entry(input)?),
            UPDATE => Self::Update(get_entry(input)?),
            CLONE => Self::Clone(get_entry(input)?, get_number(input)?),
            LINK => Self::Link(get_bytes(input)?),
            REMOVE => Self::Remove(get_bytes(input)?),
            END => Self::End,
            BEGIN => Self::Begin(get_array(input)?),
            _ => return Err(invalid("type of change")),
        })
    }
}

/// A block of a file. Holes have no blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) offset: u64,
    pub(super) tag: Tag,
}

/// Writes the offset, length and tag of a block. If it `is_new` to the receiver, its data follows.
pub(super) fn put_block(
    out: &mut impl Write,
    block: Block,
    data: &[u8],
    is_new: bool,
) -> io::Result<()> {
    put_number(out, block.offset)?;
    put_number(out, data.len() as u64)?;
    out.write_all(&block.tag)?;
    out.write_all(&[u8::from(is_new)])?;
    if is_new {
        out.write_all(data)?;
    }
    Ok(())
}

/// Ends the blocks of a file.
pub(super) fn put_size(out: &mut impl Write, size: u64) -> io::Result<()> {
    put_number(out, NO_BLOCK)?;
    put_number(out, size)
}

/// The next part of a file.
pub(super) enum Part<'a> {
    /// `data` is `None` if the block is unchanged. `length` never exceeds the buffer that
    /// [`get_part`] receives.
    Block { block: Block, length: usize, data: Option<&'a [u8]> },
    /// The size of the file, which follows its last block.
    Size(u64),
}

pub(super) fn get_part<'a>(input: &mut impl Read, buffer: &'a mut [u8]) -> io::Result<Part<'a>> {
    let offset = get_number(input)?;
    if offset == NO_BLOCK {
        return get_number(input).map(Part::Size);
    }
    let length = usize::try_from(get_number(input)?).unwrap_or(usize::MAX);
    let data = buffer.get_mut(..length).ok_or_else(|| invalid("size of a block"))?;
    let tag = get_array(input)?;
    let is_new = get_array::<1>(input)? != [0];
    if is_new {
        input.read_exact(data)?;
    }
    Ok(Part::Block { block: Block { offset, tag }, length, data: is_new.then_some(&*data) })
}

fn put_entry(out: &mut impl Write, entry: &Entry) -> io::Result<()> {
    // The type flags are those of tar. Fields that a kind does not have are empty or 0.
    let (type_flag, target, major, minor): (u32, &[u8], u32, u32) = match &entry.kind {
        Kind::File => (0, &[], 0, 0),
        Kind::Hardlink { target } => (1, target.as_slice(), 0, 0),
        Kind::Symlink { target } => (2, target.as_slice(), 0, 0),
        Kind::CharDevice { major, minor } => (3, &[], *major, *minor),
        Kind::BlockDevice { major, minor } => (4, &[], *major, *minor),
        Kind::Directory => (5, &[], 0, 0),
        Kind::Fifo => (6, &[], 0, 0),
    };
    let time = entry.modified_at;
    for number in [type_flag, major, minor, entry.mode, entry.uid, entry.gid, time.nanos] {
        put_number(out, number.into())?;
    }
    put_number(out, time.secs.cast_unsigned())?;
    put_bytes(out, &entry.path)?;
    put_bytes(out, target)?;
    put_number(out, entry.xattrs.len() as u64)?;
    for (name, value) in &entry.xattrs {
        put_bytes(out, name)?;
        put_bytes(out, value)?;
    }
    Ok(())
}

fn get_entry(input: &mut impl Read) -> io::Result<Entry> {
    let mut numbers = [0_u32; 7];
    for number in &mut numbers {
        // `chown` reads the ID `u32::MAX` as "do not change", and no other field needs it.
        let valid = u32::try_from(get_number(input)?).ok().filter(|number| *number < u32::MAX);
        *number = valid.ok_or_else(|| invalid("number"))?;
    }
    let [type_flag, major, minor, mode, uid, gid, nanos] = numbers;
    let secs = get_number(input)?.cast_signed();
    let path = get_bytes(input)?;
    let target = get_bytes(input)?;
    let kind = match type_flag {
        0 => Kind::File,
        1 => Kind::Hardlink { target },
        2 => Kind::Symlink { target },
        3 => Kind::CharDevice { major, minor },
        4 => Kind::BlockDevice { major, minor },
        5 => Kind::Directory,
        6 => Kind::Fifo,
        _ => return Err(invalid("type of file")),
    };
    let mut xattrs = BTreeMap::new();
    let mut xattrs_bytes = 0;
    for _ in 0..get_number(input)? {
        let name = get_bytes(input)?;
        let value = get_bytes(input)?;
        // The two vectors count too, so that the number of empty attributes is limited.
        xattrs_bytes += 2 * size_of::<Vec<u8>>() + name.len() + value.len();
        if xattrs_bytes > ALL_XATTRS_BYTES_MAX || !crate::xattrs::is_portable(&name) {
            return Err(invalid("extended attribute"));
        }
        xattrs.insert(name, value);
    }
    Ok(Entry {
        kind,
        path,
        mode: mode & PERMISSION_BITS,
        uid,
        gid,
        modified_at: ModifiedAt { secs, nanos },
        xattrs,
    })
}

fn put_number(out: &mut impl Write, number: u64) -> io::Result<()> {
    out.write_all(&number.to_le_bytes())
}

fn get_number(input: &mut impl Read) -> io::Result<u64> {
    get_array(input).map(u64::from_le_bytes)
}

fn get_array<const BYTES: usize>(input: &mut impl Read) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn put_bytes(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    put_number(out, bytes.len() as u64)?;
    out.write_all(bytes)
}

fn get_bytes(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let length = usize::try_from(get_number(input)?).unwrap_or(usize::MAX);
    if length > STRING_BYTES_MAX {
        return Err(invalid("length of a text"));
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("invalid {what}"))
}
