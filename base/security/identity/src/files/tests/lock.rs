//! Key files that are locked, that is, encrypted with an unlock key: access before and after
//! unlocking, and crashes. `kek_version` is the version of the unlock key, and `raft_dek` the data
//! key of the Raft log. A change of the files is a list of steps, in which tests simulate crashes.

use super::*;

const UNLOCK_KEY_VERSION: u64 = 3;

fn new_manager() -> Identity {
    TestCa::new().issue(PrivateKey::generate().unwrap(), NodeRole::Manager)
}

/// Files of a locked manager, as a restarted daemon opens them.
fn locked_files(identity: &Identity, key: &UnlockKey) -> (tempfile::TempDir, NodeFiles) {
    let dir = tempfile::tempdir().unwrap();
    let files = NodeFiles::open(dir.path()).unwrap();
    files.save(identity).unwrap();
    let set_headers = |file: &mut KeyFile| {
        file.set_raft_dek(Some(&DataKey::new(DATA_KEY_BYTES)));
        file.set_kek_version(UNLOCK_KEY_VERSION);
        Ok(())
    };
    files.relock(Some(key), set_headers).unwrap();
    let reopened = NodeFiles::open(dir.path()).unwrap();
    (dir, reopened)
}

fn key_file_error(error: &FilesError) -> &KeyFileError {
    match error {
        FilesError::KeyFile { source, .. } => source,
        other => panic!("{other:?}"),
    }
}

#[test]
fn locked_files_require_the_unlock_key() {
    let identity = new_manager();
    let key = UnlockKey::generate().unwrap();
    let (dir, files) = locked_files(&identity, &key);
    assert!(files.is_locked().unwrap());
    assert_eq!(files.subject().unwrap(), Some(identity.subject()));
    assert!(matches!(key_file_error(&files.load().unwrap_err()), KeyFileError::Locked));
    let error = files.update_headers(|_headers| Ok(())).unwrap_err();
    assert!(matches!(key_file_error(&error), KeyFileError::Locked));
    assert!(matches!(key_file_error(&files.save(&identity).unwrap_err()), KeyFileError::Locked));
    let error = files.unlock(&UnlockKey::generate().unwrap()).unwrap_err();
    assert!(matches!(
        key_file_error(&error),
        KeyFileError::WrongKey { version: UNLOCK_KEY_VERSION }
    ));
    assert!(files.is_locked().unwrap());

    files.unlock(&key).unwrap();
    assert!(!files.is_locked().unwrap());
    assert!(is_same_identity(files.load().unwrap().as_ref(), Some(&identity)));
    assert!(NodeFiles::open(dir.path()).unwrap().is_locked().unwrap(), "unlocking writes nothing");
}

#[test]
fn writes_preserve_the_lock_and_relocking_preserves_the_headers() {
    let identity = new_manager();
    let key = UnlockKey::generate().unwrap();
    let (dir, files) = locked_files(&identity, &key);
    files.unlock(&key).unwrap();
    let renewed = new_manager();
    files.save(&renewed).unwrap();
    let epoch = 9;
    let set_epoch = |file: &mut KeyFile| {
        file.set_data_key_epoch(epoch);
        Ok(())
    };
    files.update_headers(set_epoch).unwrap();
    let reopened = NodeFiles::open(dir.path()).unwrap();
    assert!(reopened.is_locked().unwrap());
    reopened.unlock(&key).unwrap();
    assert!(is_same_identity(reopened.load().unwrap().as_ref(), Some(&renewed)));

    let rotated = UnlockKey::generate().unwrap();
    reopened.relock(Some(&rotated), |_headers| Ok(())).unwrap();
    let reopened = NodeFiles::open(dir.path()).unwrap();
    assert!(reopened.unlock(&key).is_err(), "the previous key no longer works");
    reopened.unlock(&rotated).unwrap();
    reopened.relock(None, |_headers| Ok(())).unwrap();
    let reopened = NodeFiles::open(dir.path()).unwrap();
    assert!(!reopened.is_locked().unwrap());
    let file = reopened.key_file().unwrap().unwrap();
    assert_eq!(file.raft_dek().unwrap(), Some(DataKey::new(DATA_KEY_BYTES)));
    assert_eq!(file.data_key_epoch().unwrap(), epoch);
    assert!(matches!(
        key_file_error(&reopened.unlock(&rotated).unwrap_err()),
        KeyFileError::NotLocked
    ));
}

#[test]
fn demotion_removes_the_lock() {
    let identity = new_manager();
    let key = UnlockKey::generate().unwrap();
    let (dir, files) = locked_files(&identity, &key);
    files.unlock(&key).unwrap();
    let worker = TestCa::new().issue(PrivateKey::generate().unwrap(), NodeRole::Worker);
    files.save(&worker).unwrap();
    let reopened = NodeFiles::open(dir.path()).unwrap();
    assert!(is_same_identity(reopened.load().unwrap().as_ref(), Some(&worker)));
    let version = reopened.key_file().unwrap().unwrap().kek_version().unwrap();
    assert_eq!(version, 0, "a later promotion sees that no unlock key is applied");
}

#[test]
fn only_a_new_private_key_clears_the_renewal_flag() {
    let identity = new_manager();
    let key = UnlockKey::generate().unwrap();
    let (_dir, files) = locked_files(&identity, &key);
    files.unlock(&key).unwrap();
    let request_renewal = |file: &mut KeyFile| {
        file.set_wants_renewal(true);
        Ok(())
    };
    files.update_headers(request_renewal).unwrap();
    let wants_renewal = || files.key_file().unwrap().unwrap().wants_renewal();
    files.save(&identity).unwrap();
    assert!(wants_renewal(), "the private key is the same");
    files.save(&new_manager()).unwrap();
    assert!(!wants_renewal());
}

/// After each crash the file opens either as before the change or as after it, never both ways.
#[test]
fn crash_during_relock_leaves_old_or_new_lock() {
    let identity = new_manager();
    let first = UnlockKey::generate().unwrap();
    let second = UnlockKey::generate().unwrap();
    for (change, before, after) in [
        ("lock", None, Some(&first)),
        ("rotate the unlock key", Some(&first), Some(&second)),
        ("remove the lock", Some(&first), None),
    ] {
        let prepare = || {
            let dir = tempfile::tempdir().unwrap();
            let files = NodeFiles::open(dir.path()).unwrap();
            files.save(&identity).unwrap();
            files.relock(before, |_headers| Ok(())).unwrap();
            let file = files.key_file().unwrap().unwrap();
            let steps = files.plan_key_file(&file, after).unwrap();
            (dir, files, steps)
        };
        let opens = |dir: &Path, key: Option<&UnlockKey>| {
            let files = NodeFiles::open(dir).unwrap();
            let unlocked = match key {
                Some(key) => files.unlock(key).is_ok(),
                None => !files.is_locked().unwrap(),
            };
            unlocked && is_same_identity(files.load().unwrap().as_ref(), Some(&identity))
        };
        let (_dir, _files, all_steps) = prepare();
        let mut has_seen_old_lock = false;
        for done in 0..=all_steps.len() {
            let (dir, files, steps) = prepare();
            crash_in_step(&files, &steps, done);
            let old_key_opens = opens(dir.path(), before);
            let new_key_opens = opens(dir.path(), after);
            assert!(old_key_opens != new_key_opens, "{change}, crash in step {done}");
            has_seen_old_lock |= old_key_opens;
            assert!(done < steps.len() || new_key_opens, "{change} is complete after all steps");
        }
        assert!(has_seen_old_lock, "{change} has no effect after an early crash");
    }
}

/// The interrupted renewal of a locked manager is completed or undone after unlocking, not before.
#[test]
fn recovery_of_locked_manager_waits_for_unlock_key() {
    let old = new_manager();
    let new = new_manager();
    let key = UnlockKey::generate().unwrap();
    let prepare = || {
        let (dir, files) = locked_files(&old, &key);
        files.unlock(&key).unwrap();
        let steps = files.plan_save(&new).unwrap();
        (dir, files, steps)
    };
    let (_dir, _files, all_steps) = prepare();
    for done in 0..=all_steps.len() {
        let (dir, files, steps) = prepare();
        crash_in_step(&files, &steps, done);
        let reopened = NodeFiles::open(dir.path()).unwrap();
        assert!(reopened.is_locked().unwrap());
        reopened.unlock(&key).unwrap();
        let found = reopened.load().unwrap();
        let is_new = is_same_identity(found.as_ref(), Some(&new));
        assert!(is_new || is_same_identity(found.as_ref(), Some(&old)), "step {done}");
        let remaining = file_contents(dir.path());
        let has_staged_file = remaining.keys().any(|name| name.ends_with(".new"));
        assert!(!has_staged_file, "step {done}");
    }
}
