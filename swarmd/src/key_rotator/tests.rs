//! The key file follows the cluster, and a manager starts after a crash at any step.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tonic::transport::Channel;
use transport::identity::{Identity, PrivateKey, RootCa, Subject};
use types::{ClusterId, NodeId, NodeRole};

use super::*;

/// A day in nanoseconds, the unit of `Timestamp`.
const DAY: u64 = 24 * 3600 * 1_000_000_000;

#[test]
fn key_actions_follow_from_key_file_state() {
    let file_state = KeyFileState {
        key_version: 3,
        data_key_epoch: 5,
        data_key_made: 100 * 24 * 3600,
        is_rotating: false,
    };
    let desired = |key_version, data_key_epoch| ClusterLock {
        unlock_key: String::new(),
        key_version,
        data_key_epoch,
    };
    let now = Timestamp(101 * DAY);
    // The last column is (relock, rotate). The data key was made on day 100, and lasts 90 days.
    let table = [
        (file_state, desired(3, 5), now, (false, false)),
        (file_state, desired(4, 5), now, (true, false)),
        (file_state, desired(4, 6), now, (true, true)),
        // The store may lag behind the file.
        (file_state, desired(2, 4), now, (false, false)),
        (file_state, desired(3, 5), Timestamp(189 * DAY), (false, false)),
        (file_state, desired(3, 5), Timestamp(190 * DAY), (false, true)),
        // A clock that was set back is no reason for a rotation.
        (file_state, desired(3, 5), Timestamp(DAY), (false, false)),
        (KeyFileState { is_rotating: true, ..file_state }, desired(3, 5), now, (false, true)),
    ];
    for (file_state, desired, now, expected) in table {
        let KeyActions { relock, rotate } = due_actions(&file_state, &desired, now);
        assert_eq!((relock, rotate), expected, "{file_state:?} {desired:?} {now:?}");
    }
}

/// A state machine that concatenates the applied entries.
#[derive(Default)]
struct Concatenation(Mutex<Vec<u8>>);

impl manager::raft::StateMachine for Concatenation {
    fn apply(&self, _: u64, data: &[u8]) -> Result<Vec<u8>, manager::raft::BoxError> {
        self.0.lock().extend_from_slice(data);
        Ok(vec![])
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let bytes = self.0.lock().clone();
        Box::new(move || bytes)
    }

    fn restore(&self, _: u64, data: &[u8]) -> Result<(), manager::raft::BoxError> {
        *self.0.lock() = data.to_vec();
        Ok(())
    }
}

struct Unreachable;

#[boxed::future]
impl manager::raft::Dialer for Unreachable {
    async fn dial(&self, _: &str) -> Result<Channel, manager::raft::BoxError> {
        Err("unreachable".into())
    }
}

fn identity() -> Identity {
    let now = Timestamp::now();
    let root = RootCa::generate(now).unwrap();
    let key = PrivateKey::generate().unwrap();
    let subject = Subject {
        cluster_id: ClusterId::from_number(1),
        role: NodeRole::Manager,
        node_id: NodeId::from_number(2),
    };
    let chain = root.issue(&key.csr_pem().unwrap(), &subject, Duration::ZERO, now).unwrap();
    Identity::new(key, &chain, root.bundle().clone()).unwrap()
}

/// Starts a Raft member in `dir`, with the data keys of `files`.
async fn start(dir: &Path, files: &NodeFiles) -> (Raft, Arc<Concatenation>) {
    let (key, pending) = raft_log_keys(files, Timestamp::now()).await.unwrap();
    let member_id = 7;
    let mut options = manager::raft::Options::new(dir.join("raft"), member_id, key);
    options.pending_key = pending;
    let bytes = Arc::new(Concatenation::default());
    let raft = Raft::start(options, bytes.clone(), Arc::new(Unreachable)).await.unwrap();
    (raft, bytes)
}

#[tokio::test]
async fn errors_of_the_key_file_name_their_cause() {
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path().join("certificates")).unwrap();
    let key_file = files.dir().join("swarm-node.key");
    std::fs::create_dir(&key_file).unwrap();
    let error = chain(&raft_log_keys(&files, Timestamp::now()).await.err().unwrap());
    let names_cause =
        error.contains(&key_file.display().to_string()) && error.contains("directory");
    assert!(names_cause && !error.contains("locked"), "{error}");
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            std::fs::copy(&path, target).unwrap();
        }
    }
}

/// Unlocks a copied key file if it is locked. Exactly one of `keys` must fit.
fn unlock(files: &NodeFiles, keys: &[UnlockKey]) {
    if files.is_locked().unwrap() {
        let opened = keys.iter().filter(|key| files.unlock(key).is_ok()).count();
        assert_eq!(opened, 1, "exactly one key is the right one");
    }
}

/// Enables autolock, rotates the unlock key and the data key, and disables autolock. Copies the
/// directory after every change on disk. A manager starts from each copy with complete state and
/// reaches the desired one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_starts_and_resumes_rotation_after_crash() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("live");
    let files = NodeFiles::open(dir.join("certificates")).unwrap();
    files.save(&identity()).unwrap();
    let (raft, _) = start(&dir, &files).await;
    raft.bootstrap("127.0.0.1:1").await.unwrap();
    raft.propose(b"before the snapshot, ".to_vec()).await.unwrap();
    raft.snapshot_now().await.unwrap();
    while !dir.join("raft/snapshot").exists() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    raft.propose(b"after".to_vec()).await.unwrap();

    // Each copy is what a crash after that step would leave on disk.
    let crashes: Arc<Mutex<Vec<(&str, PathBuf)>>> = Arc::default();
    let progress: ProgressHook = {
        let crashes = crashes.clone();
        let dir = dir.clone();
        Arc::new(move |step| {
            let mut crashes = crashes.lock();
            let to = dir.with_file_name(format!("crash{}", crashes.len()));
            copy(&dir, &to);
            crashes.push((step, to));
        })
    };
    let rotator = KeyRotator {
        files: files.clone(),
        raft: raft.clone(),
        events: EventLog::default(),
        progress,
    };
    let keys = [UnlockKey::generate().unwrap(), UnlockKey::generate().unwrap()];
    let [first, second] = keys.each_ref().map(|key| key.reveal().to_string());
    let autolock_off = String::new();
    let settings = [(first, 1, 1), (second, 2, 2), (autolock_off, 3, 3)];
    let mut last_lock = ClusterLock::default();
    for (unlock_key, key_version, data_key_epoch) in settings {
        last_lock = ClusterLock { unlock_key, key_version, data_key_epoch };
        let exposed = Notify::new();
        rotator.reconcile(&mut None, &last_lock, &exposed).await.unwrap();
        let was_notified = futures::FutureExt::now_or_never(exposed.notified()).is_some();
        let has_autolock = !last_lock.unlock_key.is_empty();
        assert_eq!(was_notified, has_autolock, "a new unlock key requests a new private key");
        assert_eq!(NodeFiles::open(files.dir()).unwrap().is_locked().unwrap(), has_autolock);
    }
    raft.shutdown().await;
    drop(rotator);

    // Restart from each copy.
    let crashes = crashes.lock().clone();
    assert!(crashes.len() > 30, "{} steps", crashes.len());
    for (step, dir) in crashes {
        let files = NodeFiles::open(dir.join("certificates")).unwrap();
        unlock(&files, &keys);
        assert!(files.load().unwrap().is_some(), "after {step:?}");
        let (raft, bytes) = start(&dir, &files).await;
        let found = String::from_utf8(bytes.0.lock().clone()).unwrap();
        assert_eq!(found, "before the snapshot, after", "after {step:?}");
        let rotator = KeyRotator {
            files: files.clone(),
            raft: raft.clone(),
            events: EventLog::default(),
            progress: Arc::new(|_| ()),
        };
        rotator.reconcile(&mut None, &last_lock, &Notify::new()).await.unwrap();
        let file_state = rotator.read().await.unwrap();
        assert_eq!(
            (file_state.key_version, file_state.data_key_epoch, file_state.is_rotating),
            (3, 3, false),
            "after {step:?}"
        );
        raft.shutdown().await;
    }
}
