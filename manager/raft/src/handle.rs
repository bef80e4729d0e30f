//! Handle of a Raft member: start, status, snapshots, key rotation, gRPC service and shutdown.

mod membership;
mod observer;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use files::failed_to;
use proto::raft::raft_server::RaftServer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::core::{Core, SharedState};
use crate::log::encryption::{Keyring, Sealer};
use crate::log::tail::Tail;
use crate::log::wal::{Command, Wal};
use crate::log::{self, Backend, recover};
use crate::snapshot::SnapshotFile;
use crate::transport::{Dialer, MESSAGE_BYTES_MAX, Peers};
use crate::{
    Admission, DataKey, Error, GrpcService, LogProgress, MemberState, MemoryDisk, Options,
    StateMachine, Status,
};

/// Time limit for a single voter to become leader after a start. Overloaded machines need seconds.
const SINGLE_VOTER_TIMEOUT: Duration = Duration::from_secs(60);

/// A Raft member. Clones share all state.
#[derive(Clone)]
pub struct Raft {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) options: Options,
    /// The consensus algorithm.
    pub(crate) core: Core,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    /// State that this handle shares with the tasks of `core`.
    pub(crate) shared: Arc<SharedState>,
    pub(crate) peers: Peers,
    pub(crate) status: watch::Receiver<Status>,
    /// Background tasks, for which a shutdown waits.
    pub(crate) tasks: TaskTracker,
    /// Counts the proposals that wait for their result, so that a shutdown can wait for them.
    pub(crate) proposals: TaskTracker,
    /// Canceled by [`Raft::shutdown`].
    pub(crate) shutdown: CancellationToken,
    /// The writer of the log on disk.
    wal: Wal,
    snapshots: SnapshotFile,
    /// Encrypts and decrypts log and snapshot.
    keyring: Keyring,
    /// All keys that may have encrypted data on disk.
    keys: parking_lot::Mutex<Vec<DataKey>>,
}

impl Raft {
    /// Opens or creates the member in [`Options::dir`].
    ///
    /// A single voter is the leader and has applied its log when this returns. A new member waits
    /// for [`bootstrap`](Self::bootstrap) or for a leader that adds it.
    ///
    /// # Errors
    /// If the options, the keys or the files are unusable; see [`Error`].
    #[boxed::future]
    pub async fn start(
        options: Options,
        state_machine: Arc<dyn StateMachine>,
        dialer: Arc<dyn Dialer>,
    ) -> Result<Self, Error> {
        options.check()?;
        let keys = options.keys();
        // The first key encrypts, and all of them decrypt.
        let keyring = Keyring::new(Sealer::new(&keys[0], &keys[1..]));

        let open = {
            let options = options.clone();
            let keyring = keyring.clone();
            move || open_storage(&options, &keyring)
        };
        let Storage { recovered, wal, snapshots } = tokio::task::spawn_blocking(open)
            .await
            .map_err(|error| interrupted_open_error(&options, &error))??;

        let shared = Arc::new(SharedState::new(recovered.member_id, &options));
        let peers = Peers::new(dialer);
        let started = Core::start(
            &options,
            Arc::clone(&shared),
            recovered,
            wal.clone(),
            snapshots.clone(),
            Arc::clone(&state_machine),
            peers.clone(),
        )
        .await;
        let core = match started {
            Ok(core) => core,
            Err(error) => return Err(close_after(error, &wal).await),
        };
        if let Err(error) = lead_if_alone(&core, &shared).await {
            core.shutdown().await;
            return Err(close_after(error, &wal).await);
        }
        let (status_tx, status) = watch::channel(core.status());
        let this = Self {
            inner: Arc::new(Inner {
                options,
                core,
                state_machine,
                shared,
                peers,
                status,
                tasks: TaskTracker::new(),
                proposals: TaskTracker::new(),
                shutdown: CancellationToken::new(),
                wal,
                snapshots,
                keyring,
                keys: parking_lot::Mutex::new(keys),
            }),
        };
        let observer = observer::run(Arc::clone(&this.inner), status_tx);
        this.inner.tasks.spawn(observer);
        this.inner.spawn_snapshot_task();
        Ok(this)
    }

    /// ID of this member. The ID in an existing directory overrides [`Options::member_id`].
    pub fn member_id(&self) -> u64 {
        self.inner.shared.member_id()
    }

    /// Creates a group with this member, reachable at `addr`. It is the leader when this returns.
    #[boxed::future]
    pub async fn bootstrap(&self, addr: &str) -> Result<(), Error> {
        self.inner.core.initialize(addr).await?;
        let first_election = self.inner.core.wait_for(SINGLE_VOTER_TIMEOUT, |observed| {
            // Index 0 holds the first membership. The leader appends the next entry when elected.
            !observed.is_running() || (observed.is_ready_leader() && observed.last_log > 0)
        });
        if !first_election.await {
            let waited_ms = u64::try_from(SINGLE_VOTER_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
            return Err(Error::Timeout { what: "the first election", waited_ms });
        }
        // The published status follows a little later. A failure meanwhile is returned below.
        self.inner.wait_status(SINGLE_VOTER_TIMEOUT, |status| status.is_leader).await;
        self.inner.check_running()
    }

    /// Whether the member belongs to a group, or was contacted by one.
    #[boxed::future]
    pub async fn is_initialized(&self) -> Result<bool, Error> {
        self.inner.core.is_initialized().await
    }

    /// Watches the status of the member and its group.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Time since this member last had a leader, or since its start; zero while it has one.
    pub fn time_without_leader(&self) -> Duration {
        self.inner.shared.time_without_leader()
    }

    /// The current indexes of the log, and statistics of the commits.
    pub fn log_progress(&self) -> LogProgress {
        let observed = self.inner.core.observation();
        let writes = self.inner.shared.writes();
        LogProgress {
            last_log: observed.last_log,
            last_applied: observed.last_applied,
            matched: observed.matched,
            commits: writes.count,
            commit_time: writes.time,
        }
    }

    /// Starts a snapshot unless one is in progress. Older entries are purged afterwards.
    #[boxed::future]
    pub async fn snapshot_now(&self) -> Result<(), Error> {
        self.inner.core.snapshot().await
    }

    /// Encrypts log and snapshot with `key`. Afterwards no older key decrypts anything on disk.
    ///
    /// The caller must keep both keys until this returns. After a crash it passes the new key as
    /// [`Options::pending_key`] and repeats the rotation.
    ///
    /// # Errors
    /// On file errors; both keys are then still required.
    #[boxed::future]
    pub async fn rotate_key(&self, key: DataKey) -> Result<(), Error> {
        self.rotate_key_with_progress(key, Arc::new(|_| ())).await
    }

    /// Like [`rotate_key`](Self::rotate_key), and passes a description of each change on disk to
    /// `progress`, so that tests can copy the directory as a crash would leave it.
    #[boxed::future]
    pub async fn rotate_key_with_progress(
        &self,
        key: DataKey,
        progress: Arc<dyn Fn(&'static str) + Send + Sync>,
    ) -> Result<(), Error> {
        let inner = &self.inner;
        let older_keys = {
            let mut keys = inner.keys.lock();
            let older_keys = keys.clone();
            keys.push(key.clone());
            older_keys
        };
        inner.keyring.replace(Sealer::new(&key, &older_keys));
        let outcome = inner.wal.run(|done| Command::Reseal(Arc::clone(&progress), done)).await;
        outcome.map_err(failed_to("re-encrypt the log in", &inner.options.dir))?;
        let snapshots = inner.snapshots.clone();
        tokio::task::spawn_blocking(move || snapshots.reseal(&*progress))
            .await
            .map_err(|error| Error::Failed { reason: interrupted("re-encryption", &error) })??;
        inner.keyring.replace(Sealer::with_key(&key));
        *inner.keys.lock() = vec![key];
        Ok(())
    }

    /// gRPC service for other members. The caller must authorize requests. Without an
    /// [`Admission`], it adds every member that requests it.
    pub fn grpc_service(&self, admission: Option<Arc<dyn Admission>>) -> RaftServer {
        RaftServer::new(GrpcService::new(self.clone(), admission))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Stops the member and closes its files. The directory can then be opened again. Other clones
    /// return [`Error::Stopped`].
    ///
    /// A leader should [transfer leadership](Self::transfer_leadership) first, because the others
    /// then continue within milliseconds instead of an election timeout. This waits briefly for the
    /// results of accepted proposals, because their senders could not repeat them safely.
    #[boxed::future]
    pub async fn shutdown(self) {
        let inner = &self.inner;
        inner.shutdown.cancel();
        inner.proposals.close();
        let time_limit = inner.shared.timeouts.contact_timeout();
        let answered = tokio::time::timeout(time_limit, inner.proposals.wait()).await;
        if answered.is_err() {
            tracing::info!("stopping without the results of some proposals");
        }
        inner.core.shutdown().await;
        inner.tasks.close();
        inner.tasks.wait().await;
        // Only fails if the log has already failed, which was reported.
        inner.wal.run(Command::Close).await.ok();
    }
}

/// Elects a single voter, which need not wait for an election timeout.
async fn lead_if_alone(core: &Core, shared: &SharedState) -> Result<(), Error> {
    if !core.votes_alone().await? {
        return Ok(());
    }
    core.elect().await?;
    // After a timeout, the start still succeeds, and the status shows that no member leads.
    core.wait_for(SINGLE_VOTER_TIMEOUT, |observed| {
        !observed.is_running() || observed.is_ready_leader()
    })
    .await;
    // The state machine may have rejected an entry of the log.
    shared.take_fault().map_or(Ok(()), Err)
}

/// Releases the directory after a failed start, so that the caller can try again. Returns `error`,
/// which says more than a failure to close would.
async fn close_after(error: Error, wal: &Wal) -> Error {
    drop(wal.run(Command::Close).await);
    error
}

/// Describes a failed blocking task without its panic message, which may contain a secret.
pub(crate) fn interrupted(activity: &str, error: &tokio::task::JoinError) -> String {
    let how = if error.is_panic() { "panicked" } else { "was canceled" };
    format!("{activity} {how}")
}

/// Error for a log whose opening was interrupted.
fn interrupted_open_error(options: &Options, error: &tokio::task::JoinError) -> Error {
    if error.is_panic() {
        // sled panics on some kinds of damage instead of returning an error.
        return Error::corrupt_log(&options.dir, "the log library panicked");
    }
    Error::Failed { reason: interrupted("opening", error) }
}

/// The content of the log at the start, its writer, and the snapshot file.
struct Storage {
    recovered: recover::Recovered,
    wal: Wal,
    snapshots: SnapshotFile,
}

fn open_storage(options: &Options, keyring: &Keyring) -> Result<Storage, Error> {
    let dir = &options.dir;
    let memory_disk = options.disk.as_ref().map(MemoryDisk::attach);
    let mut backend: Box<dyn Backend> = match &memory_disk {
        Some(disk) => Box::new(disk.clone()),
        None => log::open(dir)?,
    };
    let recovered = recover::recover(&mut *backend, &keyring.sealer(), dir, options.member_id)?;
    if let Some(disk) = memory_disk {
        let snapshots = SnapshotFile::on_simulated_disk(disk, keyring.clone())?;
        let wal = Wal::simulate(backend, keyring.clone(), &recovered);
        return Ok(Storage { recovered, wal, snapshots });
    }
    let snapshots = SnapshotFile::open(dir, keyring.clone())?;
    let wal = Wal::spawn(backend, keyring.clone(), &recovered, Tail::open(dir, &recovered)?)
        .map_err(failed_to("start a thread for the log in", dir))?;
    Ok(Storage { recovered, wal, snapshots })
}

impl Inner {
    /// Starts a task that takes a snapshot whenever the log has grown by too many entries or bytes.
    fn spawn_snapshot_task(&self) {
        let core = self.core.clone();
        let shared = Arc::clone(&self.shared);
        let token = self.shutdown.clone();
        self.tasks.spawn(async move {
            loop {
                tokio::select! {
                    () = token.cancelled() => return,
                    () = shared.snapshot_due() => {}
                }
                // The request only fails if consensus has stopped.
                if core.snapshot().await.is_err() {
                    return;
                }
            }
        });
    }

    /// Waits until the status satisfies `condition`. Returns whether it did in time.
    pub(crate) async fn wait_status(
        &self,
        timeout: Duration,
        condition: impl FnMut(&Status) -> bool,
    ) -> bool {
        let mut status = self.status.clone();
        let wait = status.wait_for(condition);
        matches!(tokio::time::timeout(timeout, wait).await, Ok(Ok(_)))
    }

    pub(crate) fn check_running(&self) -> Result<(), Error> {
        if self.shutdown.is_cancelled() {
            return Err(Error::Stopped);
        }
        // The published status shows a removal only a little later.
        if *self.shared.own_removal().borrow() {
            return Err(Error::MemberRemoved { id: self.shared.member_id() });
        }
        match &self.status.borrow().condition {
            MemberState::Failed { reason } => Err(Error::Failed { reason: reason.clone() }),
            MemberState::Stopped => Err(Error::Stopped),
            MemberState::Removed => Err(Error::MemberRemoved { id: self.shared.member_id() }),
            MemberState::Running => Ok(()),
        }
    }
}
