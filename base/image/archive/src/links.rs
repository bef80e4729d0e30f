//! Files with several names, which an archive contains once.

use std::collections::HashMap;

use rustix::fs::Stat;

/// Memory limit for the paths of these files. Further ones are written as separate files.
const PATHS_BYTES_MAX: usize = 64 << 20;

/// The first paths of files that have further names, by device and inode.
#[derive(Default)]
pub(crate) struct Links {
    files: HashMap<(u64, u64), Linked>,
    bytes: usize,
}

struct Linked {
    path: Vec<u8>,
    /// Number of names that were not found yet.
    left: u64,
}

impl Links {
    /// Returns the path of an earlier entry with the same file, or remembers this one.
    pub(crate) fn find(&mut self, stat: &Stat, path: &[u8]) -> Option<Vec<u8>> {
        #[allow(clippy::useless_conversion, reason = "the type depends on the architecture")]
        let names = u64::from(stat.st_nlink);
        if names < 2 {
            return None;
        }
        let key = (stat.st_dev, stat.st_ino);
        if let Some(linked) = self.files.get_mut(&key) {
            linked.left -= 1;
            if linked.left > 0 {
                return Some(linked.path.clone());
            }
            let linked = self.files.remove(&key)?;
            self.bytes -= linked.path.len();
            return Some(linked.path);
        }
        if self.bytes < PATHS_BYTES_MAX {
            self.bytes += path.len();
            let linked = Linked { path: path.to_owned(), left: names - 1 };
            self.files.insert(key, linked);
        }
        None
    }
}
