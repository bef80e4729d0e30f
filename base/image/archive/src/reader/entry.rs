//! Entries of a tar archive.

use std::collections::BTreeMap;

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
    pub(super) link: Option<Vec<u8>>,
    /// All other pax records, by key.
    pub(super) records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.path.is_none() && self.link.is_none() && self.records.is_empty()
    }

    /// Adds an attribute for each access control list that the archive only has as a text.
    pub(super) fn convert_acls(&mut self) -> Result<(), String> {
        for (acl_key, name) in super::acl::RECORDS {
            let key = [b"SCHILY.xattr.", name].concat();
            if let Some(text) = self.records.get(acl_key)
                && !self.records.contains_key(&key)
            {
                let value = super::acl::attribute(text)?;
                if !value.is_empty() {
                    self.records.insert(key, value);
                }
            }
        }
        Ok(())
    }

    /// The extended attributes, which Docker, GNU tar and star write as `SCHILY.xattr.NAME`.
    pub(super) fn xattrs(self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.records
            .into_iter()
            .filter_map(|(key, value)| {
                let name = key.strip_prefix(b"SCHILY.xattr.")?;
                (!name.is_empty()).then(|| (name.to_vec(), value))
            })
            .collect()
    }
}
