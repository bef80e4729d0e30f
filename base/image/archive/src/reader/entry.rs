//! Entries of a tar archive.

use std::collections::BTreeMap;

use crate::xattrs::RECORD_PREFIX;

/// The type of an entry, with the fields that only this type has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    File,
    Directory,
    Symlink { target: Vec<u8> },
    Hardlink { target: Vec<u8> },
    CharDevice { major: u32, minor: u32 },
    BlockDevice { major: u32, minor: u32 },
    Fifo,
}

/// Seconds since the epoch and nanoseconds within the second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ModifiedAt {
    pub secs: i64,
    pub nanos: u32,
}

/// The metadata of an entry. Its content is read from the [`super::TarReader`].
#[derive(Clone, Debug)]
pub struct Entry {
    pub kind: Kind,
    /// The path in the archive, without NUL, neither normalized nor checked.
    pub path: Vec<u8>,
    /// Permission bits, including setuid, setgid and sticky.
    pub mode: u32,
    /// Never `u32::MAX`, which system calls interpret as "do not change".
    pub uid: u32,
    /// Never `u32::MAX`.
    pub gid: u32,
    pub modified_at: ModifiedAt,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The values from pax headers and GNU long names that apply to the next entry.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) path: Option<Vec<u8>>,
    pub(super) link_target: Option<Vec<u8>>,
    /// All other pax records, by key.
    pub(super) records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.path.is_none() && self.link_target.is_none() && self.records.is_empty()
    }

    pub(super) fn record(&self, key: &str) -> Option<&[u8]> {
        self.records.get(key.as_bytes()).map(Vec::as_slice)
    }

    /// Tar writes access control lists as text records, but the kernel needs binary extended
    /// attributes. This adds those that the archive lacks.
    pub(super) fn convert_acls(&mut self) -> Result<(), String> {
        for (text_key, xattr_name) in super::acl::RECORDS {
            let xattr_key = [RECORD_PREFIX, xattr_name].concat();
            if let Some(text) = self.records.get(text_key)
                && !self.records.contains_key(&xattr_key)
                && let Some(value) = super::acl::to_attribute(text)?
            {
                self.records.insert(xattr_key, value);
            }
        }
        Ok(())
    }

    /// The extended attributes among the records, by name.
    pub(super) fn into_xattrs(self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.records
            .into_iter()
            .filter_map(|(key, value)| {
                let name = key.strip_prefix(RECORD_PREFIX)?;
                (!name.is_empty()).then(|| (name.to_vec(), value))
            })
            .collect()
    }
}
