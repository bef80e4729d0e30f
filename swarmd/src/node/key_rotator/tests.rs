//! Changes of the data key, which encrypts the Raft log, and of the unlock key, which locks the key
//! file. A manager starts after a crash at any step.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tonic::transport::Channel;
use transport::identity::{Identity, PrivateKey, RootCa, Subject};
use types::{ClusterId, NodeId, NodeRole};

use super::*;

const DAY_SECS: u64 = 24 * 3600;

#[test]
fn key_actions_follow_from_key_file_state() {
    let file_state = KeyFileState {
        key_version: 3,
        data_key_epoch: 5,
        data_key_made: 100 * DAY_SECS,
        is_rotating: false,
    };
    let day = |number: u64| Timestamp::from_secs(number * DAY_SECS);
    let desired = |key_version, data_key_epoch| ClusterLock {
        key_version,
        data_key_epoch,
        ..ClusterLock::default()
    };
    let unchanged = || desired(file_state.key_version, file_state.data_key_epoch);
    let nothing = KeyActions { relock: false, rotate: false };
    let rotation = KeyActions { rotate: true, ..nothing };
    // The data key was made on day 100, and lasts 90 days.
    for (state, wanted, now, expected) in [
        (file_state, unchanged(), day(101), nothing),
        (file_state, desired(4, 5), day(101), KeyActions { relock: true, ..nothing }),
        (file_state, desired(4, 6), day(101), KeyActions { relock: true, ..rotation }),
        // The store may lag behind the file.
        (file_state, desired(2, 4), day(101), nothing),
        (file_state, unchanged(), day(189), nothing),
        (file_state, unchanged(), day(190), rotation),
        // A clock that was set back is no reason for a rotation.
        (file_state, unchanged(), day(1), nothing),
        (KeyFileState { is_rotating: true, ..file_state }, unchanged(), day(101), rotation),
    ] {
        assert_eq!(due_actions(&state, &wanted, now), expected, "{state:?} {wanted:?} {now:?}");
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

struct NoPeers;

#[boxed::future]
impl manager::raft::Dialer for NoPeers {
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
    let chain_pem = root.issue(&key.csr_pem().unwrap(), &subject, Duration::ZERO, now).unwrap();
    Identity::new(key, &chain_pem, root.bundle().clone()).unwrap()
}

/// Starts a Raft member in `dir`, with the data keys of `files`.
async fn start(dir: &Path, files: &NodeFiles) -> (Raft, Arc<Concatenation>) {
    let (key, pending) = raft_log_keys(files, Timestamp::now()).await.unwrap();
    let member_id = 7;
    let mut options = manager::raft::Options::new(dir.join("raft"), member_id, key);
    options.pending_key = pending;
    let applied = Arc::new(Concatenation::default());
    let raft = Raft::start(options, applied.clone(), Arc::new(NoPeers)).await.unwrap();
    (raft, applied)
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

fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_tree(&path, &target);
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
            copy_tree(&dir, &to);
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
    let mut last_lock = ClusterLock::default();
    for (unlock_key, round) in [first, second, autolock_off].into_iter().zip(1..) {
        last_lock = ClusterLock { unlock_key, key_version: round, data_key_epoch: round };
        let key_exposed = Notify::new();
        rotator.reconcile(&mut None, &last_lock, &key_exposed).await.unwrap();
        let was_notified = futures::FutureExt::now_or_never(key_exposed.notified()).is_some();
        let has_autolock = !last_lock.unlock_key.is_empty();
        assert_eq!(was_notified, has_autolock, "a new unlock key requests a new private key");
        assert_eq!(NodeFiles::open(files.dir()).unwrap().is_locked().unwrap(), has_autolock);
    }
    raft.shutdown().await;
    drop(rotator);

    // Restart from each copy. The count shows that Raft reports its own steps too.
    let crashes = crashes.lock().clone();
    assert!(crashes.len() > 30, "{} steps", crashes.len());
    for (step, dir) in crashes {
        let files = NodeFiles::open(dir.join("certificates")).unwrap();
        unlock(&files, &keys);
        assert!(files.load().unwrap().is_some(), "after {step:?}");
        let (raft, applied) = start(&dir, &files).await;
        let found = String::from_utf8(applied.0.lock().clone()).unwrap();
        assert_eq!(found, "before the snapshot, after", "after {step:?}");
        let rotator = KeyRotator {
            files: files.clone(),
            raft: raft.clone(),
            events: EventLog::default(),
            progress: Arc::new(|_| ()),
        };
        rotator.reconcile(&mut None, &last_lock, &Notify::new()).await.unwrap();
        let state = rotator.read_state().await.unwrap();
        assert_eq!(state.key_version, last_lock.key_version, "after {step:?}");
        assert_eq!(state.data_key_epoch, last_lock.data_key_epoch, "after {step:?}");
        assert!(!state.is_rotating, "after {step:?}");
        raft.shutdown().await;
    }
}
