//! The space that a volume occupies, and the part of the disk that its copy may take.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use archive::mirror::Clones;

use crate::directory;

/// Upper limit of the tenth of the disk that copies leave free for the containers. It is twice
/// the free space below which a node accepts no new tasks.
const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// The same for inodes, of which a copy needs as many as its volume.
const RESERVE_INODES_MAX: u64 = 100_000;

/// The file system of the volumes. One without a limit for inodes reports none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) free_bytes: u64,
    pub(crate) bytes: u64,
    pub(crate) free_inodes: u64,
    pub(crate) inodes: u64,
}

impl Space {
    /// The free space beyond the reserve for the containers.
    pub(crate) fn spare_bytes(self) -> u64 {
        if self.missing_inodes() > 0 {
            return 0;
        }
        self.free_bytes.saturating_sub(self.reserve_bytes())
    }

    /// The space that must become free, so that some is spare after this much was written. Missing
    /// inodes count as small files.
    pub(crate) fn missing_bytes(self, wanted_bytes: u64) -> u64 {
        const SMALL_FILE_BYTES: u64 = 4096;
        let needed_bytes = wanted_bytes.saturating_add(self.reserve_bytes() + 1);
        needed_bytes.saturating_sub(self.free_bytes).max(self.missing_inodes() * SMALL_FILE_BYTES)
    }

    /// The space as it counts against valuable entries of the trash, which may keep half the reserve.
    pub(crate) fn with_half_reserve(self) -> Self {
        Self {
            free_bytes: self.free_bytes + self.reserve_bytes() / 2,
            free_inodes: self.free_inodes.saturating_add(self.reserve_inodes() / 2),
            ..self
        }
    }

    fn reserve_inodes(self) -> u64 {
        (self.inodes / 10).min(RESERVE_INODES_MAX)
    }

    fn reserve_bytes(self) -> u64 {
        (self.bytes / 10).min(RESERVE_BYTES_MAX)
    }

    fn missing_inodes(self) -> u64 {
        self.reserve_inodes().saturating_sub(self.free_inodes)
    }
}

/// The space that the files of a directory occupy. Holes do not count, and hard links count once.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    /// The part that is never cloned.
    pub(crate) small_file_bytes: u64,
}

impl Usage {
    /// Blocks.
    pub(crate) fn of(path: &Path) -> Self {
        let mut usage = Self::default();
        match path.metadata() {
            Ok(metadata) if metadata.is_file() => usage.count(&metadata),
            Ok(_) | Err(_) => directory::visit(path, |metadata| usage.count(metadata)),
        }
        usage
    }

    pub(crate) fn count(&mut self, metadata: &Metadata) {
        let names = if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
        let bytes = directory::occupied_bytes(metadata) / names;
        self.bytes += bytes;
        if !metadata.is_file() || metadata.len() < Clones::FILE_BYTES_MIN {
            self.small_file_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Space;

    #[test]
    fn reserve_is_relative_with_an_upper_limit() {
        for (free_mib, disk_mib, free_inodes, inodes, spare_mib) in [
            (500, 1_000, 0, 0, 400),
            (99, 1_000, 0, 0, 0),
            (20_048, 250_000, 100_000, 9_000_000, 18_000),
            (500, 1_000, 99, 1_000, 0),
        ] {
            let space =
                Space { free_bytes: free_mib << 20, bytes: disk_mib << 20, free_inodes, inodes };
            assert_eq!(space.spare_bytes() >> 20, spare_mib, "{space:?}");
        }
    }
}
