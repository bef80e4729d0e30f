//! Lets restic remove the locks that its earlier processes on this machine have left, as after a
//! power cut. They would stop backups for 30 minutes, or much longer if the clock was ahead.
//!
//! `restic unlock` removes a younger lock only if it has restic's own hostname, and its process
//! cannot receive a signal (`Lock.Stale` in restic's `internal/restic/lock.go`). All containers of a
//! machine therefore have one hostname, and `unlock` may send no signals, because restic has PID 1
//! in each of them. That is only right while no other container uses the repository:
//!
//! ```text
//! backup, check, prune      hostname of the machine   share the repository
//! unlock, alone             hostname of the machine   all locks of this machine go
//! unlock, beside a backup   a new hostname            only locks older than 30 minutes go
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use runtime::spec::Seccomp;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use types::TaskId;
use types::id::OsRandom;

const NO_SIGNALS: &str = r#"{
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{ "names": ["kill", "pidfd_send_signal"], "action": "SCMP_ACT_ERRNO" }]
}"#;

/// The repositories that containers of this machine use, by their names.
#[derive(Default)]
pub(super) struct Users(Mutex<BTreeMap<String, Weak<RwLock<()>>>>);

/// The use of a repository by one container, which lasts until this is dropped.
pub(super) enum Use {
    Shared { _guard: OwnedRwLockReadGuard<()> },
    Alone { _guard: OwnedRwLockWriteGuard<()> },
}

impl Users {
    /// Returns the use for a command of restic, with the hostname and the filter of its container.
    pub(super) async fn enter(
        &self,
        repository: &str,
        command: &str,
        machine: TaskId,
    ) -> (Use, String, Seccomp) {
        let users = self.of(repository);
        let mut host = machine;
        if command == "unlock" {
            if let Ok(guard) = Arc::clone(&users).try_write_owned() {
                let profile = NO_SIGNALS.parse().expect("the profile is valid");
                return (Use::Alone { _guard: guard }, hostname(host), Seccomp::Custom(profile));
            }
            host = TaskId::generate(&mut OsRandom);
        }
        (Use::Shared { _guard: users.read_owned().await }, hostname(host), Seccomp::Unprivileged)
    }

    fn of(&self, repository: &str) -> Arc<RwLock<()>> {
        let mut all = self.0.lock();
        all.retain(|_, users| users.strong_count() > 0);
        let users = all.get(repository).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(repository.to_owned(), Arc::downgrade(&users));
        users
    }
}

fn hostname(id: TaskId) -> String {
    format!("restic-{id}")
}

/// The random ID in the hostname of this machine's containers, which is stored in `dir`. Blocks.
pub(super) fn machine_id(dir: &Path) -> TaskId {
    let path = dir.join("machine");
    let stored = std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok());
    stored.unwrap_or_else(|| {
        let id = TaskId::generate(&mut OsRandom);
        // Backups must also work on a full disk. Locks then only expire with time.
        if let Err(error) = files::replace(&path, id.as_str().as_bytes()) {
            tracing::warn!(%error, path = %path.display(), "failed to store the hostname of restic");
        }
        id
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unlock_only_has_the_hostname_of_the_machine_while_it_is_alone() {
        let dir = tempfile::tempdir().unwrap();
        let machine = machine_id(dir.path());
        assert_eq!(machine_id(dir.path()), machine);
        let users = Users::default();
        let (backup, own, _) = users.enter("db", "backup", machine).await;
        assert_ne!(users.enter("db", "unlock", machine).await.1, own);
        assert_eq!(users.enter("other", "unlock", machine).await.1, own);
        drop(backup);
        assert_eq!(users.enter("db", "unlock", machine).await.1, own);
    }
}
