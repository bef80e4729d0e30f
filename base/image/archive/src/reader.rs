//! Reads tar archives entry by entry, with bounded memory.
//!
//! The crate `tar` decodes the headers. Its own iterator is not used, because it reads long names
//! and extended headers into memory at any size that the archive claims, and splits extended
//! attributes at line breaks, which breaks binary ones such as `security.capability`.

mod acl;
mod end;
mod entry;
mod fields;
mod sparse;

use std::io::{self, BufReader, Read};

use oci::printable;

use crate::Error;
use entry::Pending;
pub use entry::{Entry, Kind, ModifiedAt};
use fields::{decimal_time, has_valid_checksum, next_record, parse_numeric_field, until_nul};
pub(crate) use sparse::PARTS_MAX as SPARSE_PARTS_MAX;
use sparse::{NextRange, Sparse};

const BLOCK_BYTES: usize = 512;
/// Larger reads of content bypass the buffer.
const BUFFER_BYTES: usize = 64 * 1024;
/// Maximum size of an extended header or long name in bytes: several attributes of 64 KiB (the
/// kernel's XATTR_SIZE_MAX).
const EXTENSION_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum total size of the holes in the sparse files of an archive, in bytes. Unless the caller
/// skips them, they take space on disk, so a tiny archive could fill it.
const HOLES_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum size of a path or link target in bytes (the kernel's PATH_MAX, which includes a NUL).
const PATH_BYTES_MAX: usize = 4095;
/// The bits of a mode without the file's type.
pub(crate) const PERMISSION_BITS: u32 = 0o7777;

/// Reads a tar archive. `Read` returns the content of the current entry.
pub struct TarReader<R> {
    inner: BufReader<R>,
    /// The name of the archive in error messages.
    what: String,
    /// Unread bytes of the current entry, without its holes.
    stored_left: u64,
    /// Bytes between the end of the current entry and the next header.
    padding: u64,
    /// Set if the current entry is a sparse file.
    sparse: Option<Sparse>,
    /// Total size of the holes in all entries so far.
    holes_bytes: u64,
    holes_bytes_max: u64,
    /// Number of attempts to read a header, including the one that finds the end.
    header_attempts: u64,
    has_ended: bool,
    /// Whether the archive has ended with a block of zeros, and not only with the end of the input.
    has_end_marker: bool,
    /// The user and the group of all entries, instead of their own.
    owner: Option<(u32, u32)>,
    reads_acls: bool,
}

impl<R: Read> TarReader<R> {
    /// Reads from `inner`, which error messages call `what`.
    pub fn new(inner: R, what: &str) -> Self {
        Self {
            inner: BufReader::with_capacity(BUFFER_BYTES, inner),
            what: what.to_owned(),
            stored_left: 0,
            padding: 0,
            sparse: None,
            holes_bytes: 0,
            holes_bytes_max: HOLES_BYTES_MAX,
            header_attempts: 0,
            has_ended: false,
            has_end_marker: false,
            owner: None,
            reads_acls: false,
        }
    }

    /// Converts the access control lists of `tar --acls` to extended attributes of the entries.
    #[must_use]
    pub fn with_acls(mut self) -> Self {
        self.reads_acls = true;
        self
    }

    /// Accepts holes of any size, for a caller that skips them.
    #[must_use]
    pub fn with_all_holes(mut self) -> Self {
        self.holes_bytes_max = u64::MAX;
        self
    }

    /// Reports this user and group as the owner of all entries.
    #[must_use]
    pub fn with_owner(mut self, uid: u32, gid: u32) -> Self {
        self.owner = Some((uid, gid));
        self
    }

    /// Skips the rest of the current entry and returns the next one.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, Error> {
        // Extension headers precede their entry, and this collects their values.
        let mut pending = Pending::default();
        loop {
            self.skip(self.stored_left)?;
            // Docker's CLI omits the padding of the last file, which Go accepts.
            let mut padding = self.inner.by_ref().take(self.padding);
            io::copy(&mut padding, &mut io::sink()).map_err(|error| self.read_error(error))?;
            self.stored_left = 0;
            self.padding = 0;
            self.sparse = None;
            let Some(header) = self.read_header()? else {
                return if pending.is_empty() { Ok(None) } else { Err(self.truncated()) };
            };
            let size = self.parse_number(&header.as_old().size, "size")?;
            self.begin_content(size);
            match header.entry_type().as_byte() {
                // Global headers contain comments (git). Docker ignores them, too.
                b'g' => {}
                // A pax extended header; `X` is its name on Solaris.
                b'x' | b'X' => {
                    let records = self.read_extension(size)?;
                    self.parse_records(&records, &mut pending)?;
                }
                // GNU's extensions for a long path and a long link target.
                b'L' => pending.path = Some(until_nul(&self.read_extension(size)?).to_vec()),
                b'K' => pending.link_target = Some(until_nul(&self.read_extension(size)?).to_vec()),
                _ => {
                    let mut entry = self.read_entry(&header, pending)?;
                    (entry.uid, entry.gid) = self.owner.unwrap_or((entry.uid, entry.gid));
                    return Ok(Some(entry));
                }
            }
        }
    }

    /// Number of unread bytes of the current entry, including the holes of a sparse file.
    pub fn left(&self) -> u64 {
        self.sparse.as_ref().map_or(self.stored_left, Sparse::left)
    }

    /// Skips a hole of a sparse file at the current position. Returns its size.
    pub fn skip_hole(&mut self) -> u64 {
        let Some(sparse) = &mut self.sparse else { return 0 };
        match sparse.next_range() {
            NextRange::Data(_) => 0,
            NextRange::Hole(bytes) => {
                sparse.advance(bytes);
                bytes
            }
        }
    }

    /// Returns the stream. Unless [`TarReader::drain`] was called, buffered bytes are lost.
    pub fn into_inner(self) -> R {
        self.inner.into_inner()
    }

    /// Reads some content of the current entry, up to the next hole.
    pub fn read_part(&mut self, buf: &mut [u8]) -> Result<usize, Error> {
        self.read(buf).map_err(|error| self.read_error(error))
    }

    /// Reads content of the current entry until `buf` is full or the entry ends.
    pub fn read_contents(&mut self, buf: &mut [u8]) -> Result<usize, Error> {
        fill(self, buf).map_err(|error| self.read_error(error))
    }

    fn read_header(&mut self) -> Result<Option<tar::Header>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let mut header = tar::Header::new_old();
        let block = header.as_mut_bytes();
        let filled = fill(&mut self.inner, block).map_err(|error| self.read_error(error))?;
        let is_first = self.header_attempts == 0;
        self.header_attempts += 1;
        // Docker accepts layers without an end marker, even empty ones.
        if filled == 0 {
            self.has_ended = true;
            return Ok(None);
        }
        if filled < BLOCK_BYTES {
            return Err(self.truncated());
        }
        if block.iter().all(|&byte| byte == 0) {
            self.has_ended = true;
            self.has_end_marker = true;
            return Ok(None);
        }
        if !has_valid_checksum(&header) {
            return Err(if is_first {
                Error::NotTar { what: self.what.clone() }
            } else {
                self.bad_header("its checksum is wrong")
            });
        }
        Ok(Some(header))
    }

    fn read_entry(&mut self, header: &tar::Header, mut pending: Pending) -> Result<Entry, Error> {
        // The header of a sparse file can have a placeholder as its path.
        let path = match pending.record("GNU.sparse.name").or(pending.path.as_deref()) {
            Some(path) => path.to_vec(),
            None => header.path_bytes().into_owned(),
        };
        let target = match &pending.link_target {
            Some(link) => link.clone(),
            None => header.link_name_bytes().unwrap_or_default().into_owned(),
        };
        for text in [&path, &target] {
            if text.len() > PATH_BYTES_MAX {
                let reason = format!("has a path of more than {PATH_BYTES_MAX} bytes");
                return Err(self.bad_entry(&path, &reason));
            }
            if text.contains(&0) {
                return Err(self.bad_entry(&path, "has a NUL byte in its path"));
            }
        }
        let kind = self.kind_of(header, &path, target)?;
        if kind == Kind::File {
            if let Some(text) = pending.record("size") {
                self.begin_content(self.parse_decimal(text, "size")?);
            }
            self.sparse = self.read_sparse_map(header, &pending)?;
        } else {
            // Other kinds have no content, whatever their size field contains (as in Go's reader).
            self.begin_content(0);
        }
        if self.reads_acls {
            pending.convert_acls().map_err(|reason| self.bad_entry(&path, &reason))?;
        }
        // All formats share the fields of the oldest one.
        let common = header.as_old();
        let mode = self.parse_number(&common.mode, "mode")? & u64::from(PERMISSION_BITS);
        Ok(Entry {
            kind,
            path,
            mode: u32::try_from(mode).expect("the mask has 12 bits"),
            uid: self.owner_id(&common.uid, pending.record("uid"), "uid")?,
            gid: self.owner_id(&common.gid, pending.record("gid"), "gid")?,
            modified_at: self.modified_at(&common.mtime, pending.record("mtime"))?,
            xattrs: pending.into_xattrs(),
        })
    }

    fn kind_of(&self, header: &tar::Header, path: &[u8], target: Vec<u8>) -> Result<Kind, Error> {
        let device = |field: Option<[u8; 8]>| match field {
            Some(field) => u32::try_from(self.parse_number(&field, "device number")?)
                .map_err(|_| self.bad_header("its device number is too large")),
            None => Err(self.bad_header("a device needs a header with device numbers")),
        };
        let ustar = header.as_ustar();
        let gnu = header.as_gnu();
        let major = ustar.map(|ustar| ustar.dev_major).or(gnu.map(|gnu| gnu.dev_major));
        let minor = ustar.map(|ustar| ustar.dev_minor).or(gnu.map(|gnu| gnu.dev_minor));
        Ok(match header.entry_type().as_byte() {
            // Archives before POSIX mark directories only with a trailing slash.
            b'0' | 0 | b'7' if path.ends_with(b"/") => Kind::Directory,
            // NUL is the old flag of a regular file, `7` a contiguous file, and `S` a sparse file.
            b'0' | 0 | b'7' | b'S' => Kind::File,
            b'1' => Kind::Hardlink { target },
            b'2' => Kind::Symlink { target },
            b'3' => Kind::CharDevice { major: device(major)?, minor: device(minor)? },
            b'4' => Kind::BlockDevice { major: device(major)?, minor: device(minor)? },
            b'5' => Kind::Directory,
            b'6' => Kind::Fifo,
            other => {
                let kind = char::from(other).escape_default();
                let reason = format!("has the unsupported type `{kind}`");
                return Err(self.bad_entry(path, &reason));
            }
        })
    }

    fn begin_content(&mut self, size: u64) {
        let block = BLOCK_BYTES as u64;
        self.stored_left = size;
        self.padding = (block - size % block) % block;
    }

    /// Reads the content of an extended header or long name.
    fn read_extension(&mut self, size: u64) -> Result<Vec<u8>, Error> {
        if size > EXTENSION_BYTES_MAX {
            return Err(Error::TooLarge {
                what: format!("an extended header of {}", self.what),
                limit: format!("{EXTENSION_BYTES_MAX} bytes"),
            });
        }
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes).map_err(|error| self.read_error(error))?;
        Ok(bytes)
    }

    /// Parses the records `<length> <key>=<value>\n` of a POSIX extended header.
    fn parse_records(&self, mut records: &[u8], pending: &mut Pending) -> Result<(), Error> {
        while !records.is_empty() {
            let (key, value, rest) = next_record(records)
                .ok_or_else(|| self.bad_header("an extended record is malformed"))?;
            match key {
                b"path" => pending.path = Some(value.to_vec()),
                b"linkpath" => pending.link_target = Some(value.to_vec()),
                _ => {
                    pending.records.insert(key.to_vec(), value.to_vec());
                }
            }
            records = rest;
        }
        Ok(())
    }

    fn skip(&mut self, bytes: u64) -> Result<(), Error> {
        let skipped = io::copy(&mut self.inner.by_ref().take(bytes), &mut io::sink())
            .map_err(|error| self.read_error(error))?;
        if skipped < bytes {
            return Err(self.truncated());
        }
        Ok(())
    }

    /// Parses a non-negative number: octal digits, or binary if the top bit is set.
    fn parse_number(&self, field: &[u8], name: &str) -> Result<u64, Error> {
        parse_numeric_field(field)
            .and_then(|number| u64::try_from(number).ok())
            .ok_or_else(|| self.bad_number(name))
    }

    fn parse_decimal(&self, text: &[u8], name: &str) -> Result<u64, Error> {
        fields::decimal(text).ok_or_else(|| self.bad_number(name))
    }

    /// Parses a user or group ID. `u32::MAX` is invalid: `chown` reads it as "do not change".
    fn owner_id(&self, field: &[u8], record: Option<&[u8]>, name: &str) -> Result<u32, Error> {
        let number = match record {
            Some(text) => self.parse_decimal(text, name)?,
            None => self.parse_number(field, name)?,
        };
        u32::try_from(number)
            .ok()
            .filter(|&id| id != u32::MAX)
            .ok_or_else(|| self.bad_header(&format!("its {name} {number} is too large")))
    }

    fn modified_at(&self, field: &[u8], record: Option<&[u8]>) -> Result<ModifiedAt, Error> {
        let at = match record {
            Some(text) => std::str::from_utf8(text).ok().and_then(decimal_time),
            None => parse_numeric_field(field).map(|secs| ModifiedAt { secs, nanos: 0 }),
        };
        at.ok_or_else(|| self.bad_number("modification time"))
    }

    fn bad_number(&self, name: &str) -> Error {
        self.bad_header(&format!("its {name} is not a valid number"))
    }

    fn truncated(&self) -> Error {
        Error::Truncated { what: self.what.clone() }
    }

    fn bad_header(&self, reason: &str) -> Error {
        Error::BadHeader { what: self.what.clone(), reason: reason.to_owned() }
    }

    fn bad_entry(&self, path: &[u8], reason: &str) -> Error {
        Error::BadEntry {
            what: self.what.clone(),
            entry: printable(path),
            reason: reason.to_owned(),
        }
    }

    fn read_error(&self, source: io::Error) -> Error {
        let what = self.what.clone();
        match source.kind() {
            io::ErrorKind::UnexpectedEof => Error::Truncated { what },
            _ => Error::Read { what, source },
        }
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let range = match &mut self.sparse {
            Some(sparse) => sparse.next_range(),
            None => NextRange::Data(self.stored_left),
        };
        let (NextRange::Data(bytes) | NextRange::Hole(bytes)) = range;
        let limit = buf.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
        let buf = &mut buf[..limit];
        if buf.is_empty() {
            return Ok(0);
        }
        let count = if let NextRange::Hole(_) = range {
            buf.fill(0);
            limit
        } else {
            let count = self.inner.read(buf)?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.stored_left -= count as u64;
            count
        };
        if let Some(sparse) = &mut self.sparse {
            sparse.advance(count as u64);
        }
        Ok(count)
    }
}

/// Reads until `buf` is full or the input ends. Returns the number of bytes.
fn fill(reader: &mut impl Read, buf: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buf.len() {
        match reader.read(&mut buf[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests;
