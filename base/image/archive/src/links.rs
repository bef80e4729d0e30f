//! Detects hard links, so that an archive contains the content of their file only once.

use std::collections::HashMap;

use rustix::fs::Stat;

/// Memory limit for the remembered paths. Beyond it, hard links are written as separate files.
const PATHS_BYTES_MAX: usize = 64 << 20;

/// The first path of each file that has further hard links, by device and inode.
#[derive(Default)]
pub(crate) struct Links {
    files: HashMap<(u64, u64), Linked>,
    paths_bytes: usize,
}

struct Linked {
    path: Vec<u8>,
    /// Number of hard links that were not found yet. At 0, the file is forgotten.
    links_left: u64,
}

impl Links {
    /// Returns the path of an earlier entry with the same file, or remembers this one.
    pub(crate) fn find(&mut self, stat: &Stat, path: &[u8]) -> Option<Vec<u8>> {
        #[allow(clippy::useless_conversion, reason = "the type depends on the architecture")]
        let link_count = u64::from(stat.st_nlink);
        if link_count < 2 {
            return None;
        }
        let key = (stat.st_dev, stat.st_ino);
        if let Some(linked) = self.files.get_mut(&key) {
            linked.links_left -= 1;
            if linked.links_left > 0 {
                return Some(linked.path.clone());
            }
            let linked = self.files.remove(&key)?;
            self.paths_bytes -= linked.path.len();
            return Some(linked.path);
        }
        if self.paths_bytes < PATHS_BYTES_MAX {
            self.paths_bytes += path.len();
            let linked = Linked { path: path.to_owned(), links_left: link_count - 1 };
            self.files.insert(key, linked);
        }
        None
    }
}
