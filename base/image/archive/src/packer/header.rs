//! Writes tar headers, and the extension entries for long names and pax records.

use std::io::{self, Write};

use rustix::fs::{Stat, major, minor};
use tar::{EntryType, Header};

use super::Packer;
use crate::reader::PERMISSION_BITS;

/// The link target of an entry that is not a link.
pub(super) const NO_LINK: &[u8] = b"";

impl<W: Write> Packer<W> {
    /// Writes an entry without content: any kind except a regular file.
    pub(super) fn write_empty(
        &mut self,
        path: &[u8],
        kind: EntryType,
        stat: &Stat,
        link: &[u8],
    ) -> io::Result<()> {
        self.fill_and_write(Header::new_gnu(), path, kind, stat, link, 0)
    }

    /// Writes the header of a regular file. The caller writes its `size` bytes of content.
    pub(super) fn begin_regular(&mut self, path: &[u8], stat: &Stat, size: u64) -> io::Result<()> {
        self.fill_and_write(Header::new_gnu(), path, EntryType::Regular, stat, NO_LINK, size)
    }

    /// Writes the header of a sparse file. GNU tar only applies sparse records to a ustar header.
    pub(super) fn begin_sparse(&mut self, path: &[u8], stat: &Stat, size: u64) -> io::Result<()> {
        self.fill_and_write(Header::new_ustar(), path, EntryType::Regular, stat, NO_LINK, size)
    }

    /// Writes a header after GNU extensions for a long path or target. Times before 1970 become 0.
    fn fill_and_write(
        &mut self,
        mut header: Header,
        path: &[u8],
        kind: EntryType,
        stat: &Stat,
        link: &[u8],
        size: u64,
    ) -> io::Result<()> {
        header.set_entry_type(kind);
        header.set_mode(stat.st_mode & PERMISSION_BITS);
        header.set_uid(self.ids.in_archive(stat.st_uid).into());
        header.set_gid(self.ids.in_archive(stat.st_gid).into());
        header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or_default());
        header.set_size(size);
        if matches!(kind, EntryType::Char | EntryType::Block) {
            header.set_device_major(major(stat.st_rdev))?;
            header.set_device_minor(minor(stat.st_rdev))?;
        }
        self.set_text(path, EntryType::GNULongName, &mut header.as_old_mut().name)?;
        let linkname = &mut header.as_old_mut().linkname;
        self.set_text(link, EntryType::GNULongLink, linkname)?;
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    /// Copies a text into a header field. If it does not fit with its final NUL, an extension entry
    /// of type `kind` with the complete text is written too.
    fn set_text(&mut self, text: &[u8], kind: EntryType, field: &mut [u8; 100]) -> io::Result<()> {
        let length = text.len().min(field.len());
        field[..length].copy_from_slice(&text[..length]);
        if text.len() < field.len() {
            return Ok(());
        }
        // The entry includes the final NUL. Readers ignore its name, which is that of GNU tar.
        self.write_extension(b"././@LongLink", kind, &[text, b"\0"].concat())
    }

    /// Writes the records of an extended header for the next entry, if there are any.
    pub(super) fn write_records(&mut self, records: &[u8]) -> io::Result<()> {
        match records {
            [] => Ok(()),
            records => self.write_extension(b"PaxHeaders/x", EntryType::XHeader, records),
        }
    }

    /// Writes a whiteout or opaque marker: an empty file whose name hides files of lower layers.
    pub(super) fn write_marker(&mut self, path: &[u8]) -> io::Result<()> {
        let mut header = bare_header(EntryType::Regular, 0);
        header.set_mode(0);
        self.set_text(path, EntryType::GNULongName, &mut header.as_old_mut().name)?;
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    /// Writes an entry with data about the next one. `name` is only a conventional placeholder.
    fn write_extension(&mut self, name: &[u8], kind: EntryType, data: &[u8]) -> io::Result<()> {
        let mut header = bare_header(kind, data.len() as u64);
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_cksum();
        self.out.write_all(header.as_bytes())?;
        self.out.write_all(data)?;
        self.pad(data.len() as u64)
    }
}

/// A header without an owner and a time.
fn bare_header(kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    header
}
