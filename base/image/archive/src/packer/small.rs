//! Reads the small files of an image layer with two threads, as system calls take most time.

use std::io::{self, Read as _, Write};
use std::panic::resume_unwind;

use rustix::fs::Stat;

use super::attributes::user_records;
use super::{Packer, open_regular};
use crate::{Ids, Node};

/// Maximum number of files in a batch, which is read at once.
pub(super) const BATCH_FILES_MAX: usize = 128;
/// Number of files from which a second thread saves more time than its start takes.
const PARALLEL_FILES_MIN: usize = 32;
/// Maximum size of a small file, including its attributes.
const FILE_BYTES_MAX: usize = 8 << 10;
/// Maximum depth at which files are read in batches. It limits the memory to 16 MiB, because each
/// directory above the current one can hold a batch.
pub(super) const BATCH_DEPTH_MAX: usize = 16;

/// A regular file without further hard links. Its pax records hold its extended attributes.
pub(super) struct SmallFile {
    stat: Stat,
    pax_records: Vec<u8>,
    content: Vec<u8>,
}

/// Reads the small files among `names`, in order. The result is `None` for other files and after
/// errors, and lacks the second half if no thread can start. The packer reads those files itself.
pub(super) fn read_batch(directory: &Node, names: &[Vec<u8>], ids: Ids) -> Vec<Option<SmallFile>> {
    let read_all = |names: &[Vec<u8>]| -> Vec<_> {
        names.iter().map(|name| read_one(directory, name, ids)).collect()
    };
    if names.len() < PARALLEL_FILES_MIN {
        return read_all(names);
    }
    let (front, back) = names.split_at(names.len() / 2);
    std::thread::scope(|scope| {
        let second_thread = std::thread::Builder::new().spawn_scoped(scope, || read_all(back));
        let mut files = read_all(front);
        if let Ok(second_thread) = second_thread {
            files.extend(second_thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        files
    })
}

fn read_one(directory: &Node, name: &[u8], ids: Ids) -> Option<SmallFile> {
    let (stat, mut file) = open_regular(directory, name)?;
    let size = usize::try_from(stat.st_size).ok().filter(|size| *size <= FILE_BYTES_MAX)?;
    let mut content = vec![0; size];
    file.read_exact(&mut content).ok()?;
    let pax_records = user_records(&file, ids).ok()?;
    let is_small = content.len() + pax_records.len() <= FILE_BYTES_MAX;
    is_small.then_some(SmallFile { stat, pax_records, content })
}

impl<W: Write> Packer<W> {
    /// Writes a file that [`read_batch`] has read, without accessing it again.
    pub(super) fn write_small_file(&mut self, path: &[u8], file: &SmallFile) -> io::Result<()> {
        let size = file.content.len() as u64;
        self.packed.add(&file.stat);
        self.write_records(&file.pax_records)?;
        self.begin_regular(path, &file.stat, size)?;
        self.out.write_all(&file.content)?;
        self.pad(size)
    }
}
