//! Detects hard links, so that an archive contains the content of their file only once.

use std::collections::HashMap;

use rustix::fs::Stat;

/// Memory limit for the remembered paths. Beyond it, hard links are written as separate files.
const PATHS_BYTES_MAX: usize = 64 << 20;

/// The first path of each file that has further hard links, by device and inode.
#[derive(Default)]
pub(crate) struct Links {
    files: HashMap<(u64, u64), FirstLink>,
    /// The total length of the paths in `files`.
    paths_bytes: usize,
}

struct FirstLink {
    path: Vec<u8>,
    /// Number of hard links that were not found yet. At 0, the file is forgotten.
    links_left: u64,
}

impl Links {
    /// Returns the path of an earlier entry with the same file, or remembers this one.
    pub(crate) fn earlier_path(&mut self, stat: &Stat, path: &[u8]) -> Option<Vec<u8>> {
        #[allow(clippy::useless_conversion, reason = "the type depends on the architecture")]
        let link_count = u64::from(stat.st_nlink);
        if link_count < 2 {
            return None;
        }
        let key = (stat.st_dev, stat.st_ino);
        if let Some(first) = self.files.get_mut(&key) {
            first.links_left -= 1;
            if first.links_left > 0 {
                return Some(first.path.clone());
            }
            let first = self.files.remove(&key)?;
            self.paths_bytes -= first.path.len();
            return Some(first.path);
        }
        if self.paths_bytes < PATHS_BYTES_MAX {
            self.paths_bytes += path.len();
            let first = FirstLink { path: path.to_owned(), links_left: link_count - 1 };
            self.files.insert(key, first);
        }
        None
    }
}
