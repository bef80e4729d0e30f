//! Loads the keys of a manager's key file, and keeps that file in the state that the cluster wants.
//!
//! The data key encrypts the Raft log and the stored events. If the user has enabled autolock, the
//! unlock key encrypts the key file. Each key has a counter in the cluster object and in the file's
//! headers, so no change is missed. `KeyFile` calls the data key `dek`, and the unlock key `kek`.
//!
//! A rotation survives a crash after any step, because the file has every key that is in use:
//!
//! ```text
//! step                                      key file
//! save a new key as pending                 current: old, pending: new
//! switch the Raft log and the events        current: old, pending: new
//! make the pending key the current one      current: new
//! ```

use std::sync::Arc;
use std::time::Duration;

use failure::chain;
use manager::event_log::EventLog;
use manager::raft::{DataKey as RaftKey, Raft};
use manager::store::Store;
use tokio::sync::Notify;
use transport::identity::{DataKey, FilesError, KeyFile, KeyFileError, NodeFiles, UnlockKey};
use types::Timestamp;
use types::cluster::ClusterLock;
use zeroize::Zeroizing;

use crate::Error;

/// Lifetime of the key that encrypts the Raft log. Limits what a stolen copy of an unlocked disk
/// can decrypt.
const DATA_KEY_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);
/// Maximum interval for checking the age of the data key.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay before the next attempt after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Test hook that is called after each change on disk.
pub(crate) type ProgressHook = Arc<dyn Fn(&'static str) + Send + Sync>;

/// Counters of the changes that the key file reflects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyFileState {
    /// Version of the unlock key that the file uses.
    key_version: u64,
    /// Counts the requested rotations of the data key that are complete.
    data_key_epoch: u64,
    /// Creation time of the data key, in seconds since the Unix epoch.
    data_key_made: u64,
    is_rotating: bool,
}

/// Required changes to the key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyActions {
    /// Whether to encrypt the file with another unlock key, or to decrypt it.
    relock: bool,
    rotate: bool,
}

fn due_actions(file_state: &KeyFileState, wanted: &ClusterLock, now: Timestamp) -> KeyActions {
    let age = unix_seconds(now).saturating_sub(file_state.data_key_made);
    KeyActions {
        relock: wanted.key_version > file_state.key_version,
        rotate: file_state.is_rotating
            || wanted.data_key_epoch > file_state.data_key_epoch
            || age >= DATA_KEY_LIFE.as_secs(),
    }
}

fn unix_seconds(now: Timestamp) -> u64 {
    Duration::from_nanos(now.0).as_secs()
}

impl KeyFileState {
    fn of(file: &KeyFile) -> Result<Self, KeyFileError> {
        Ok(Self {
            key_version: file.kek_version()?,
            data_key_epoch: file.data_key_epoch()?,
            data_key_made: file.data_key_made()?,
            is_rotating: file.raft_dek_pending()?.is_some(),
        })
    }
}

/// Maintains the keys of a manager's disk.
#[derive(Clone)]
pub(crate) struct KeyRotator {
    pub(crate) files: NodeFiles,
    pub(crate) raft: Raft,
    pub(crate) events: EventLog,
    pub(crate) progress: ProgressHook,
}

impl KeyRotator {
    /// Runs until dropped. `key_exposed` is notified if the node's private key must be replaced,
    /// because it was stored in plaintext or under an old unlock key.
    pub(crate) async fn run(self, store: Store, key_exposed: Arc<Notify>) {
        let mut watch = store.watch();
        let mut cached = None;
        loop {
            let wanted = store.state().cluster().map(|cluster| cluster.lock.clone());
            let mut pause = CHECK_INTERVAL;
            if let Some(wanted) = wanted
                && let Err(error) = self.reconcile(&mut cached, &wanted, &key_exposed).await
            {
                tracing::error!(error = chain(&error), "failed to update key file");
                cached = None;
                pause = RETRY_PAUSE;
            }
            tokio::select! {
                _ = watch.next() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Brings the key file to the `wanted` state. `cached` avoids reading an unchanged file again.
    async fn reconcile(
        &self,
        cached: &mut Option<KeyFileState>,
        wanted: &ClusterLock,
        key_exposed: &Notify,
    ) -> Result<(), Error> {
        let file_state = match cached {
            Some(file_state) => *file_state,
            None => *cached.insert(self.read_state().await?),
        };
        let actions = due_actions(&file_state, wanted, Timestamp::now());
        if actions.relock {
            self.relock(wanted).await?;
            // The mark in the file is only read at a start, so a running node is notified too.
            if !wanted.unlock_key.is_empty() {
                key_exposed.notify_one();
            }
            *cached = None;
        }
        if actions.rotate {
            // The store can lag behind the file, whose epoch must not go back.
            let epoch = wanted.data_key_epoch.max(file_state.data_key_epoch);
            self.rotate_data_key(epoch, Timestamp::now()).await?;
            *cached = None;
        }
        Ok(())
    }

    async fn read_state(&self) -> Result<KeyFileState, Error> {
        on_disk(&self.files, |files| {
            let file = files.key_file()?;
            let file_state = file.as_ref().map_or(Ok(KeyFileState::default()), KeyFileState::of);
            file_state.map_err(|source| key_file_error(files, source))
        })
        .await
    }

    /// Encrypts the key file with the cluster's unlock key, or decrypts it if that is empty.
    async fn relock(&self, wanted: &ClusterLock) -> Result<(), Error> {
        let key: Option<UnlockKey> = match wanted.unlock_key.as_str() {
            "" => None,
            text => Some(text.parse()?),
        };
        let version = wanted.key_version;
        let is_locked = key.is_some();
        on_disk(&self.files, move |files| {
            files.relock(key.as_ref(), |file| {
                file.set_kek_version(version);
                // Old copies of the file reveal the private key, so the node must replace it.
                if is_locked {
                    file.set_wants_renewal(true);
                }
                Ok(())
            })
        })
        .await?;
        (self.progress)("key file encrypted");
        tracing::info!(version, is_locked, "autolock state of key file changed");
        Ok(())
    }

    /// Replaces the key that encrypts the log and snapshots. The key file contains both keys while
    /// both are in use. An interrupted rotation resumes with its key.
    async fn rotate_data_key(&self, epoch: u64, now: Timestamp) -> Result<(), Error> {
        let key = on_disk(&self.files, |files| {
            let file = files.key_file()?;
            let pending = file.map_or(Ok(None), |file| file.raft_dek_pending());
            if let Some(pending) = pending.map_err(|source| key_file_error(files, source))? {
                return Ok(pending);
            }
            let key = DataKey::generate().map_err(|source| identity_error(files, source))?;
            files.update_headers(|file| {
                file.set_raft_dek_pending(Some(&key));
                Ok(())
            })?;
            Ok(key)
        })
        .await?;
        (self.progress)("next data key saved");
        let raft_key = RaftKey::new(*key.bytes());
        self.raft.rotate_key_with_progress(raft_key, Arc::clone(&self.progress)).await?;
        let event_key = Zeroizing::new(*key.bytes());
        // After an error, the file keeps both keys until another attempt succeeds.
        self.events.rotate_key(event_key).await?;
        on_disk(&self.files, move |files| {
            files.update_headers(|file| {
                file.set_raft_dek(Some(&key));
                file.set_raft_dek_pending(None);
                file.set_data_key_epoch(epoch);
                file.set_data_key_made(unix_seconds(now));
                Ok(())
            })
        })
        .await?;
        (self.progress)("old data key removed");
        tracing::info!(epoch, "data encryption key rotated");
        Ok(())
    }
}

/// Runs `work` on a thread that may block.
async fn on_disk<T: Send + 'static>(
    files: &NodeFiles,
    work: impl FnOnce(&NodeFiles) -> Result<T, FilesError> + Send + 'static,
) -> Result<T, Error> {
    let files = files.clone();
    Ok(background::blocking(move || work(&files)).await?)
}

/// Returns the keys for the log and snapshots: the current one, which is created if missing, and
/// the one of an interrupted rotation.
pub(crate) async fn raft_log_keys(
    files: &NodeFiles,
    now: Timestamp,
) -> Result<(RaftKey, Option<RaftKey>), Error> {
    let (key, pending) = load_or_create_data_keys(files, now).await?;
    let for_raft = |key: DataKey| RaftKey::new(*key.bytes());
    Ok((for_raft(key), pending.map(for_raft)))
}

async fn load_or_create_data_keys(
    files: &NodeFiles,
    now: Timestamp,
) -> Result<(DataKey, Option<DataKey>), Error> {
    on_disk(files, move |files| {
        let keys = |file: KeyFile| Ok((file.raft_dek()?, file.raft_dek_pending()?));
        let found = files.key_file()?.map_or(Ok((None, None)), keys);
        let (current, pending) = found.map_err(|source| key_file_error(files, source))?;
        if let Some(key) = current {
            return Ok((key, pending));
        }
        let key = DataKey::generate().map_err(|source| identity_error(files, source))?;
        files.update_headers(|file| {
            file.set_raft_dek(Some(&key));
            file.set_data_key_made(unix_seconds(now));
            Ok(())
        })?;
        Ok((key, pending))
    })
    .await
}

/// The keys for stored events, which are those of the Raft log. The first encrypts new events:
/// during a rotation it is the pending key, and the current one follows for older events.
pub(crate) async fn event_log_keys(
    files: &NodeFiles,
    now: Timestamp,
) -> Result<Vec<Zeroizing<[u8; 32]>>, Error> {
    let (key, pending) = load_or_create_data_keys(files, now).await?;
    let keys = pending.into_iter().chain([key]);
    Ok(keys.map(|key| Zeroizing::new(*key.bytes())).collect())
}

fn key_file_error(files: &NodeFiles, source: KeyFileError) -> FilesError {
    FilesError::KeyFile { path: files.dir().to_owned(), source }
}

fn identity_error(files: &NodeFiles, source: transport::identity::Error) -> FilesError {
    FilesError::Identity { dir: files.dir().to_owned(), source }
}

#[cfg(test)]
mod tests;
