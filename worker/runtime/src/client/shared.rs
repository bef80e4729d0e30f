//! State that the runtime shares with its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::program::ShimProgram;
use super::trash::Trash;
use crate::cgroup::Hierarchies;
use crate::error::Result;
use crate::selinux::Policy;
use crate::state::CGROUP_FILE;
use crate::user_namespace::IdRange;

/// State of the runtime, which all containers use.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) program: Arc<ShimProgram>,
    pub(super) trash: Trash,
    pub(super) state_dir: PathBuf,
    /// The parent cgroup of containers whose spec names none.
    pub(super) cgroup_parent: String,
    /// Custom parent cgroups that containers have or had. Statistics are also read from these.
    pub(super) other_parents: Mutex<BTreeSet<String>>,
    /// Host IDs for the user namespaces of containers; `None` without user namespaces.
    pub(super) ids: Option<IdRange>,
    pub(super) selinux: Option<Policy>,
    pub(super) hierarchies: Hierarchies,
}

impl Shared {
    pub(super) fn dir(&self, id: &str) -> PathBuf {
        self.state_dir.join(id)
    }

    /// The parent cgroup of a container: the one recorded in its directory, or else the default.
    pub(super) fn cgroup_parent(&self, id: &str) -> String {
        let custom = std::fs::read_to_string(self.dir(id).join(CGROUP_FILE));
        custom.unwrap_or_else(|_| self.cgroup_parent.clone())
    }

    /// Notes that a container has another parent cgroup.
    pub(super) fn note_parent(&self, parent: String) {
        self.other_parents.lock().insert(parent);
    }

    /// Reads a value for each container, by ID, from the parent cgroups of all of them.
    pub(super) fn by_container<T>(
        &self,
        read: impl Fn(&str) -> Result<BTreeMap<String, T>>,
    ) -> Result<BTreeMap<String, T>> {
        let mut all = read(&self.cgroup_parent)?;
        let others = self.other_parents.lock().clone();
        for parent in others {
            let found = read(&parent)?.into_iter();
            // A custom parent can also contain cgroups of other programs, which are left out.
            all.extend(found.filter(|(id, _)| self.dir(id).exists()));
        }
        Ok(all)
    }
}

/// Runs blocking work outside of async threads.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Without the box, the compiler would generate a hundred functions of the async runtime for
    // each closure.
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime only cancels blocking work when it shuts down, and then drops the caller
            // first.
            Err(_) => std::future::pending().await,
        },
    }
}
