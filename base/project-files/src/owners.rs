//! The owners of a project's files. They differ between checkouts, so no digest covers them.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use serde::{Deserialize, Serialize};

use crate::FilePath;

/// The highest ID that a container has on a node with user namespaces. Not even its root could
/// read a private file with a higher one.
const ID_MAX: u32 = 65535;

/// The user and the group of a file on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

impl Owner {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        Self { uid: metadata.uid(), gid: metadata.gid() }
    }
}

/// A path is only stored if its owner differs from that of its directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owners(BTreeMap<FilePath, Owner>);

impl Owners {
    /// Add a directory before the paths in it.
    pub(crate) fn add(&mut self, path: &FilePath, owner: Owner) {
        if self.stored(path) != Some(owner) {
            self.0.insert(path.clone(), owner);
        }
    }

    /// The owner for a new file. `user` stands in for an ID that is unknown or too high.
    pub(crate) fn get(&self, path: &FilePath, user: Owner) -> Owner {
        let stored = self.stored(path).unwrap_or(user);
        let usable = |id, other| if id <= ID_MAX { id } else { other };
        Owner { uid: usable(stored.uid, user.uid), gid: usable(stored.gid, user.gid) }
    }

    fn stored(&self, path: &FilePath) -> Option<Owner> {
        path.ancestors().find_map(|dir| self.0.get(&dir)).copied()
    }
}
