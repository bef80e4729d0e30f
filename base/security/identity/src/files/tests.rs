//! Tests of the identity files: crashes at every step of a change, modes, stored files of releases.
//! Two headers of the key file occur here: `raft_dek` is the data key, which encrypts the Raft log,
//! and `kek_version` counts the changes of the unlock key, which encrypts the key file.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use types::{ClusterId, NodeId, NodeRole, Timestamp};

use super::*;
use crate::{DataKey, RootCa};

mod lock;

const DATA_KEY_BYTES: [u8; 32] = [5; 32];

struct TestCa {
    root: RootCa,
    now: Timestamp,
}

impl TestCa {
    fn new() -> Self {
        let now = Timestamp::now();
        Self { root: RootCa::generate(now).unwrap(), now }
    }

    fn issue(&self, key: PrivateKey, role: NodeRole) -> Identity {
        let subject = Subject {
            cluster_id: ClusterId::from_number(1),
            role,
            node_id: NodeId::from_number(2),
        };
        let csr = key.csr_pem().unwrap();
        // An expired identity is valid for these tests.
        let validity = Duration::ZERO;
        let chain = self.root.issue(&csr, &subject, validity, self.now).unwrap();
        Identity::new(key, &chain, self.root.bundle().clone()).unwrap()
    }
}

fn worker_and_manager() -> (Identity, Identity) {
    // They have different root CAs, so that any mix of their files is detected.
    let worker = TestCa::new().issue(PrivateKey::generate().unwrap(), NodeRole::Worker);
    let manager = TestCa::new().issue(PrivateKey::generate().unwrap(), NodeRole::Manager);
    (worker, manager)
}

fn is_same_identity(left: Option<&Identity>, right: Option<&Identity>) -> bool {
    match (left, right) {
        (None, None) => true,
        (Some(left), Some(right)) => {
            left.chain_pem() == right.chain_pem()
                && left.roots() == right.roots()
                && left.key().to_pem() == right.key().to_pem()
        }
        (None, Some(_)) | (Some(_), None) => false,
    }
}

fn file_contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    fs::read_dir(dir)
        .unwrap()
        .map(Result::unwrap)
        .map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap()))
        .collect()
}

/// Simulates a crash: runs the first `done` steps, and half of the next one if it is a write.
fn crash_in_step(files: &NodeFiles, steps: &[Step], done: usize) {
    for step in &steps[..done] {
        step.run(files.dir()).unwrap();
    }
    if let Some(Step::Write { name, mode, bytes }) = steps.get(done) {
        let half = Zeroizing::new(bytes[..bytes.len() / 2].to_vec());
        Step::Write { name: name.clone(), mode: *mode, bytes: half }.run(files.dir()).unwrap();
    }
}

/// Simulates a crash in each step of a change from `old` to `new`, and in each step of every
/// subsequent recovery. Exactly one of the two identities must exist afterwards: `new` if at least
/// `commit_after` steps were done. With `None`, either is accepted.
fn crash_everywhere(old: Option<&Identity>, new: &Identity, commit_after: Option<usize>) {
    let data_key = DataKey::new(DATA_KEY_BYTES);
    // Returns a new directory with the files of `old`, and the steps of the change, not yet run.
    let prepare = || {
        let dir = tempfile::tempdir().unwrap();
        let files = NodeFiles::open(dir.path()).unwrap();
        if let Some(old) = old {
            files.save(old).unwrap();
            let change = |key_file: &mut KeyFile| {
                key_file.set_raft_dek(Some(&data_key));
                Ok(())
            };
            files.update_headers(change).unwrap();
        }
        let steps = files.plan_save(new).unwrap();
        (dir, files, steps)
    };
    let check = |files: &NodeFiles, done: usize, scenario: &str| {
        let found = files.load().unwrap_or_else(|error| panic!("{scenario}: {error:?}"));
        let is_new = is_same_identity(found.as_ref(), Some(new));
        let is_old = is_same_identity(found.as_ref(), old);
        assert!(is_new || is_old, "{scenario}: expected the old or the new identity");
        if let Some(commit_after) = commit_after {
            assert_eq!(is_new, done >= commit_after, "{scenario}");
        }
        if old.is_some() {
            let key_file = files.key_file().unwrap().unwrap();
            assert_eq!(key_file.raft_dek().unwrap().as_ref(), Some(&data_key), "{scenario}");
        }
        let remaining = file_contents(files.dir());
        assert!(
            remaining.keys().all(|name| !name.ends_with(".new") && !name.ends_with(".tmp")),
            "{scenario}: expected no leftovers in {:?}",
            remaining.keys()
        );
    };
    // This directory only serves to count the steps. Each crash gets its own.
    let (_dir, _files, all_steps) = prepare();
    for done in 0..=all_steps.len() {
        let (dir, files, steps) = prepare();
        crash_in_step(&files, &steps, done);
        let recovery = files.plan_recovery().unwrap();
        let reopened = NodeFiles::open(dir.path()).unwrap();
        check(&reopened, done, &format!("crash in step {done} of {}", steps.len()));
        for recovered in 0..recovery.len() {
            let (dir, files, steps) = prepare();
            crash_in_step(&files, &steps, done);
            crash_in_step(&files, &recovery, recovered);
            let reopened = NodeFiles::open(dir.path()).unwrap();
            let scenario = format!("crash in step {done}, then in step {recovered} of recovery");
            check(&reopened, done, &scenario);
        }
    }
}

/// The number of steps after which the new key file is in place.
fn steps_until_commit(steps: &[Step]) -> usize {
    let is_commit = |step: &Step| matches!(step, Step::Rename { to, .. } if to == NODE_KEY);
    steps.iter().position(is_commit).unwrap() + 1
}

#[test]
fn crash_during_replacement_leaves_old_or_new_identity() {
    let (old, new) = worker_and_manager();
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    files.save(&old).unwrap();
    let commit_after = steps_until_commit(&files.plan_save(&new).unwrap());
    crash_everywhere(Some(&old), &new, Some(commit_after));
}

#[test]
fn crash_during_first_save_leaves_none_or_new_identity() {
    let (_, new) = worker_and_manager();
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    let commit_after = steps_until_commit(&files.plan_save(&new).unwrap());
    crash_everywhere(None, &new, Some(commit_after));
}

#[test]
fn crash_during_renewal_with_same_key_leaves_old_or_new_identity() {
    let issuer = TestCa::new();
    let key = PrivateKey::generate().unwrap();
    let same_key = PrivateKey::from_pem(&key.to_pem()).unwrap();
    let old = issuer.issue(key, NodeRole::Worker);
    let new = issuer.issue(same_key, NodeRole::Manager);
    // The new certificate already matches the key, so the key file is not the commit point.
    crash_everywhere(Some(&old), &new, None);
}

#[test]
fn crash_during_header_update_leaves_old_or_new_headers() {
    let (identity, _) = worker_and_manager();
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    files.save(&identity).unwrap();
    let mut key_file = files.key_file().unwrap().unwrap();
    let new_version = 7;
    key_file.set_kek_version(new_version);
    let text = key_file.to_text();
    // Writes the temporary file of `NODE_KEY`, and renames it to `NODE_KEY`.
    let steps = step::write_and_rename(NODE_KEY, NODE_KEY, KEY_MODE, text.as_bytes());
    for done in 0..=steps.len() {
        crash_in_step(&files, &steps, done);
        let reopened = NodeFiles::open(dir.path()).unwrap();
        assert!(is_same_identity(reopened.load().unwrap().as_ref(), Some(&identity)));
        let version = reopened.key_file().unwrap().unwrap().kek_version().unwrap();
        assert_eq!(version, if done == steps.len() { new_version } else { 0 });
    }
}

#[test]
fn files_get_safe_modes_and_opening_repairs_that_of_the_key() {
    let (identity, _) = worker_and_manager();
    let dir = tempfile::tempdir().unwrap();
    let identity_dir = dir.path().join("certificates");
    fs::create_dir(&identity_dir).unwrap();
    fs::set_permissions(&identity_dir, fs::Permissions::from_mode(0o755)).unwrap();
    let files = NodeFiles::open(&identity_dir).unwrap();
    files.save(&identity).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&identity_dir), 0o700);
    assert_eq!(mode(&identity_dir.join(NODE_KEY)), 0o600);
    // The umask can vary, but the certificate is never executable or writable by others.
    assert_eq!(mode(&identity_dir.join(NODE_CERT)) & 0o133, 0);
    fs::set_permissions(identity_dir.join(NODE_KEY), fs::Permissions::from_mode(0o644)).unwrap();
    NodeFiles::open(&identity_dir).unwrap();
    assert_eq!(mode(&identity_dir.join(NODE_KEY)), 0o600);
}

#[test]
fn mismatched_files_are_rejected() {
    let (worker, manager) = worker_and_manager();
    let load_with_replaced = |name: &str, bytes: &[u8]| {
        let dir = tempfile::tempdir().unwrap();
        let files = NodeFiles::open(dir.path()).unwrap();
        files.save(&worker).unwrap();
        fs::write(dir.path().join(name), bytes).unwrap();
        files.load().unwrap_err()
    };
    let key = manager.key().to_pem();
    let error = load_with_replaced(NODE_KEY, key.as_bytes());
    assert!(
        matches!(&error, FilesError::Identity { source: Error::KeyMismatch { .. }, .. }),
        "{error:?}"
    );
    let error = load_with_replaced(ROOT_CERT, manager.roots().pem());
    assert!(
        matches!(&error, FilesError::Identity { source: Error::Untrusted(_), .. }),
        "{error:?}"
    );
    let error = load_with_replaced(NODE_CERT, b"\xff\xfe");
    assert!(matches!(&error, FilesError::Identity { .. }), "{error:?}");
    let error = load_with_replaced(NODE_KEY, b"\xff\xfe");
    assert!(matches!(&error, FilesError::KeyFile { .. }), "{error:?}");
}

#[test]
fn missing_file_is_reported() {
    let (identity, _) = worker_and_manager();
    for name in [NODE_CERT, ROOT_CERT] {
        let dir = tempfile::tempdir().unwrap();
        let files = NodeFiles::open(dir.path()).unwrap();
        files.save(&identity).unwrap();
        fs::remove_file(dir.path().join(name)).unwrap();
        let error = files.load().unwrap_err();
        assert!(error.to_string().contains(name), "{error}");
    }
}

#[test]
fn remove_deletes_all_files_and_allows_new_identity() {
    let (worker, manager) = worker_and_manager();
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    files.remove().expect("missing files are not an error");
    files.save(&worker).unwrap();
    files.remove().unwrap();
    assert!(file_contents(dir.path()).is_empty());
    assert!(files.load().unwrap().is_none());
    files.save(&manager).unwrap();
    assert!(is_same_identity(files.load().unwrap().as_ref(), Some(&manager)));
}

#[test]
fn concurrent_renewal_and_header_update_keep_both() {
    const ROUNDS: u8 = 20;
    let (worker, manager) = worker_and_manager();
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    files.save(&worker).unwrap();
    let renewing = files.clone();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for identity in [&manager, &worker].into_iter().cycle().take(ROUNDS.into()) {
                renewing.save(identity).unwrap();
            }
        });
        for version in 1..=u64::from(ROUNDS) {
            let change = |key_file: &mut KeyFile| {
                assert_eq!(key_file.kek_version()?, version - 1, "renewals keep the header");
                key_file.set_kek_version(version);
                Ok(())
            };
            files.update_headers(change).unwrap();
        }
    });
    assert_eq!(files.key_file().unwrap().unwrap().kek_version().unwrap(), u64::from(ROUNDS));
    assert!(is_same_identity(files.load().unwrap().as_ref(), Some(&worker)));
}

#[test]
fn identities_of_earlier_versions_are_read() {
    // `stored::copies` copies this directory of each stored state to `certificates` in `dir`.
    for state in ["manager/state/certificates", "worker/state/certificates"] {
        for (release, dir) in stored::copies(&[state]) {
            let identity_dir = dir.path().join("certificates");
            let text = fs::read_to_string(identity_dir.join(NODE_KEY)).unwrap();
            let files = NodeFiles::open(identity_dir).unwrap();
            let identity = files.load().unwrap().expect("an identity");
            let key_file = files.key_file().unwrap().expect("a key file");
            assert_eq!(*key_file.to_text(), text, "{release}");
            let is_manager = identity.role() == NodeRole::Manager;
            assert_eq!(key_file.raft_dek().unwrap().is_some(), is_manager, "{release}");
        }
    }
}

#[test]
fn locked_keys_and_join_tokens_of_earlier_versions_are_accepted() {
    for (release, dir) in stored::copies(&["locked/state/certificates", "expected"]) {
        let recorded = |name| fs::read_to_string(dir.path().join("expected").join(name)).unwrap();
        let files = NodeFiles::open(dir.path().join("certificates")).unwrap();
        assert!(files.is_locked().unwrap(), "{release}");
        files.unlock(&recorded("unlock-key").parse().unwrap()).unwrap();
        let key_file = files.key_file().unwrap().expect("a key file");
        assert!(key_file.raft_dek().unwrap().is_some(), "{release}");
        assert_eq!(key_file.kek_version().unwrap(), 1, "{release}");
        let token = recorded("join-token-worker");
        token.trim().parse::<crate::JoinToken>().expect(&release);
    }
}

#[test]
fn kept_certificate_lasts_as_long_as_key_and_role() {
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    let ca = TestCa::new();
    let old = ca.issue(PrivateKey::generate().unwrap(), NodeRole::Manager);
    let same_key = || PrivateKey::from_pem(&old.key().to_pem()).unwrap();
    files.keep(&old).unwrap();
    for (key, role, expected) in [
        (same_key(), NodeRole::Manager, Some(&old)),
        (same_key(), NodeRole::Worker, None),
        (PrivateKey::generate().unwrap(), NodeRole::Manager, None),
    ] {
        let new = ca.issue(key, role);
        files.save(&new).unwrap();
        assert!(is_same_identity(files.kept(&new).unwrap().as_ref(), expected), "{role}");
    }
    files.remove().unwrap();
    assert!(files.kept(&old).unwrap().is_none());
}
