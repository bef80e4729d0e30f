//! Extracts an archive into a directory, the [`Tree`]. Other programs may use it at the same time,
//! unless the tree is *exact*: a new, unused directory that gets all metadata of the archive.

use std::fs::File;
use std::io::{Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use oci::printable;

use crate::entry_path::components;
use crate::reader::{Entry, Kind, TarReader};
use crate::{Error, Tree, xattrs};

const BUFFER_BYTES: usize = 256 << 10;
/// Bits that let a program run with the rights of its owner.
const SET_ID_BITS: u32 = 0o6000;

/// Extracts all entries of an archive. `label` names it in errors. Unless the tree is exact, a
/// file gets its name only when it is complete, so an interrupted copy leaves the previous file.
///
/// Unless the tree keeps the owners of the archive, files lose capabilities and set-ID bits, which
/// would otherwise grant the rights of the extracting user.
pub fn extract<R: Read>(tar: &mut TarReader<R>, tree: Tree, label: &str) -> Result<(), Error> {
    let mut extraction = Extraction {
        tar,
        tree,
        label,
        partial_name: format!(".swarm-copy-{}", std::process::id()).into_bytes(),
        buffer: vec![0; BUFFER_BYTES],
    };
    let extracted = extraction.run();
    // The tree is also finished after an error, because new directories only get their modes then.
    extracted.and(extraction.tree.finish())
}

struct Extraction<'a, R> {
    tar: &'a mut TarReader<R>,
    tree: Tree,
    label: &'a str,
    /// The temporary name of a file while it is written.
    partial_name: Vec<u8>,
    buffer: Vec<u8>,
}

impl<R: Read> Extraction<'_, R> {
    fn run(&mut self) -> Result<(), Error> {
        while let Some(mut entry) = self.tar.next_entry()? {
            self.restrict_metadata(&mut entry);
            self.extract_entry(&entry)?;
        }
        // Without its end marker, the archive may have been cut between two entries.
        self.tar.require_end_marker()
    }

    /// Drops the attributes and mode bits that the tree must not get. Files and directories keep
    /// their user attributes, and in an exact tree also ACLs and others, except security labels.
    fn restrict_metadata(&self, entry: &mut Entry) {
        let keeps_owners = self.tree.keeps_owners();
        let is_file_or_dir = matches!(entry.kind, Kind::File | Kind::Directory);
        let is_exact = self.tree.is_exact();
        // Archives for an exact tree escape attribute names as GNU tar does. Docker's do not.
        if is_exact {
            entry.xattrs = std::mem::take(&mut entry.xattrs)
                .into_iter()
                .map(|(name, value)| (xattrs::unescaped(&name), value))
                .collect();
        }
        entry.xattrs.retain(|name, _| {
            let is_copied = name.starts_with(b"user.") || (is_exact && xattrs::is_portable(name));
            let is_capability = entry.kind == Kind::File && name == b"security.capability";
            (is_file_or_dir && is_copied) || (keeps_owners && is_capability)
        });
        if !keeps_owners && entry.kind == Kind::File {
            entry.mode &= !SET_ID_BITS;
        }
    }

    fn extract_entry(&mut self, entry: &Entry) -> Result<(), Error> {
        let names = components(&entry.path).map_err(|error| Error::BadEntry {
            what: self.label.to_owned(),
            entry: printable(&entry.path),
            reason: error.reason().to_owned(),
        })?;
        let Some((&name, parents)) = names.split_last() else {
            if self.tree.is_exact() && entry.kind == Kind::Directory {
                return self.tree.root_directory(entry);
            }
            // The entry is the destination itself, which exists and keeps its metadata.
            return Ok(());
        };
        self.tree.enter(parents)?;
        if entry.kind != Kind::File {
            return self.tree.create_other(parents, name, entry);
        }
        // No other program uses an exact tree yet, so its files need no temporary name.
        if self.tree.is_exact() {
            let file = self.tree.file(name)?;
            self.write_content(&file)?;
            return self.tree.finish_file(&file, entry);
        }
        let file = self.tree.file(&self.partial_name)?;
        let written = self
            .write_content(&file)
            .and_then(|()| self.tree.finish_file(&file, entry))
            .and_then(|()| self.tree.rename_file(&file, &self.partial_name, name));
        if written.is_err() {
            // A failed removal must not hide the error of the write.
            let _ = self.tree.remove(&self.partial_name);
        }
        written
    }

    /// Writes the content of the current entry. The holes of a sparse file stay holes.
    fn write_content(&mut self, mut file: &File) -> Result<(), Error> {
        let failed = |error| Error::file("write a file of", Path::new(self.label), error);
        let mut size = 0;
        while self.tar.left() > 0 {
            let hole = self.tar.skip_hole();
            if hole > 0 {
                size += hole;
                file.set_len(size).map_err(failed)?;
                file.seek(SeekFrom::End(0)).map_err(failed)?;
            }
            let count = self.tar.read_part(&mut self.buffer)?;
            file.write_all(&self.buffer[..count]).map_err(failed)?;
            size += count as u64;
        }
        Ok(())
    }
}
