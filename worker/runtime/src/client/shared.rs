//! State that the runtime shares with its containers, and their way to run blocking work.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::program::ShimProgram;
use super::trash::Trash;
use crate::cgroup::{Cgroup, Hierarchies};
use crate::error::Result;
use crate::selinux::Policy;
use crate::state::CGROUP_FILE;
use crate::user_namespace::IdRange;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) program: Arc<ShimProgram>,
    /// Removes the directories of containers in the background.
    pub(super) trash: Trash,
    /// Has one directory for each container.
    pub(super) state_dir: PathBuf,
    pub(super) default_cgroup_parent: String,
    /// Custom parent cgroups that containers have or had. Statistics are also read from these.
    pub(super) custom_cgroup_parents: Mutex<BTreeSet<String>>,
    /// Host IDs for the user namespaces of containers; `None` without user namespaces.
    pub(super) ids: Option<IdRange>,
    /// `None` if containers have no SELinux labels.
    pub(super) selinux: Option<Policy>,
    pub(super) hierarchies: Hierarchies,
    /// The start of each container's latest hold, if that was recent.
    pub(super) held_at: Mutex<BTreeMap<String, Instant>>,
}

impl Shared {
    pub(super) fn dir(&self, id: &str) -> PathBuf {
        self.state_dir.join(id)
    }

    /// The parent cgroup of a container. Only one that differs from the default has a file.
    pub(super) fn cgroup_parent(&self, id: &str) -> String {
        let custom = std::fs::read_to_string(self.dir(id).join(CGROUP_FILE));
        custom.unwrap_or_else(|_| self.default_cgroup_parent.clone())
    }

    /// The cgroup of a container; `None` if it has none, as after its exit. Blocks.
    pub(super) fn open_cgroup(&self, id: &str) -> Result<Option<Cgroup>> {
        Cgroup::open(&self.hierarchies, &self.cgroup_parent(id), id)
    }

    pub(super) fn add_custom_cgroup_parent(&self, parent: String) {
        self.custom_cgroup_parents.lock().insert(parent);
    }

    /// Calls `read` with each parent cgroup, and merges the values that it returns by container ID.
    pub(super) fn read_cgroup_parents<T>(
        &self,
        read: impl Fn(&str) -> Result<BTreeMap<String, T>>,
    ) -> Result<BTreeMap<String, T>> {
        let mut all = read(&self.default_cgroup_parent)?;
        let custom_parents = self.custom_cgroup_parents.lock().clone();
        for parent in custom_parents {
            let found = read(&parent)?.into_iter();
            // A custom parent can also contain cgroups of other programs, which are left out.
            all.extend(found.filter(|(id, _)| self.dir(id).exists()));
        }
        Ok(all)
    }
}
