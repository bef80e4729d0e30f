//! Reads the small files of a layer with two threads, because system calls take most of the time of
//! its archive.

use std::io::{self, Read as _, Write};
use std::panic::resume_unwind;

use rustix::fs::Stat;
use tar::EntryType;

use super::attributes::attributes;
use super::{Packer, open_plain};
use crate::{Ids, Node};

/// Number of files that are read at once.
pub(super) const FILES_MAX: usize = 128;
/// Number of files from which a second thread saves more time than its start takes.
const SHARED_FILES_MIN: usize = 32;
/// Maximum size of a small file, including its attributes.
const BYTES_MAX: usize = 8 << 10;
/// Maximum depth at which files are read in batches. It limits the memory to 16 MiB, because each
/// directory above the current one can hold a batch.
pub(super) const DEPTH_MAX: usize = 16;

/// A regular file with a single name.
pub(super) struct SmallFile {
    stat: Stat,
    records: Vec<u8>,
    content: Vec<u8>,
}

/// Reads the small files among `names`. The packer handles names for which the result is `None` or
/// missing, and reports their errors.
pub(super) fn read(directory: &Node, names: &[Vec<u8>], ids: Ids) -> Vec<Option<SmallFile>> {
    let read_all = |names: &[Vec<u8>]| -> Vec<_> {
        names.iter().map(|name| read_one(directory, name, ids)).collect()
    };
    if names.len() < SHARED_FILES_MIN {
        return read_all(names);
    }
    let (front, back) = names.split_at(names.len() / 2);
    std::thread::scope(|scope| {
        let second = std::thread::Builder::new().spawn_scoped(scope, || read_all(back));
        let mut files = read_all(front);
        if let Ok(second) = second {
            files.extend(second.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        files
    })
}

fn read_one(directory: &Node, name: &[u8], ids: Ids) -> Option<SmallFile> {
    let (stat, mut file) = open_plain(directory, name)?;
    let size = usize::try_from(stat.st_size).ok();
    let mut content = vec![0; size.filter(|size| *size <= BYTES_MAX)?];
    file.read_exact(&mut content).ok()?;
    let records = attributes(&file, ids).ok()?;
    (content.len() + records.len() <= BYTES_MAX).then_some(SmallFile { stat, records, content })
}

impl<W: Write> Packer<W> {
    /// Writes a file that [`read`] has read, without accessing it again.
    pub(super) fn small_file(&mut self, path: &[u8], file: &SmallFile) -> io::Result<()> {
        let size = file.content.len() as u64;
        self.packed.add(&file.stat);
        self.extended(&file.records)?;
        self.header(path, EntryType::Regular, &file.stat, b"", size)?;
        self.out.write_all(&file.content)?;
        self.pad(size)
    }
}
