//! Tests of the log on disk: reopening, truncation, keys, damaged records and write errors.

mod torn;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use proto::raft as pb;

use super::encryption::{DataKey, Keyring, Sealer};
use super::recover::{Recovered, recover};
use super::tail::Tail;
use super::wal::{Command, Wal};
use super::{ALL_NAMES, Backend, Durability, Op, ProgressHook, ScanVisitor, open, record};
use crate::Error;
use crate::snapshot::SnapshotFile;

const MEMBER_ID: u64 = 77;
const VOTE: pb::Vote = pb::Vote { term: 3, candidate: 9, committed: true };
/// Length of the start of an encrypted value by which it is recognized in the files.
const PREFIX_BYTES: usize = 32;

fn key(byte: u8) -> DataKey {
    DataKey::new([byte; 32])
}

/// Encrypts and decrypts with `key(byte)` only.
fn keyring(byte: u8) -> Keyring {
    Keyring::new(Sealer::with_key(&key(byte)))
}

/// The index and the encoded entry, as `Command::Append` takes them.
fn entry(index: u64, data: Vec<u8>) -> (u64, Vec<u8>) {
    let log_id = Some(pb::LogId { term: 1, leader: 1, index });
    let payload = Some(pb::entry::Payload::Data(data));
    (index, pb::Entry { log_id, payload }.encode_to_vec())
}

fn encoded_log_id(index: u64) -> Vec<u8> {
    pb::LogId { term: 1, leader: 1, index }.encode_to_vec()
}

fn recover_log(dir: &Path, keyring: &Keyring) -> Result<Recovered, Error> {
    let mut backend = open(dir)?;
    recover(&mut *backend, &keyring.sealer(), dir, MEMBER_ID)
}

fn start_wal(dir: &Path, keyring: &Keyring) -> Wal {
    let mut backend = open(dir).unwrap();
    let recovered = recover(&mut *backend, &keyring.sealer(), dir, MEMBER_ID).unwrap();
    let tail = Tail::open(dir, &recovered).unwrap();
    Wal::spawn(backend, keyring.clone(), &recovered, tail).unwrap()
}

fn start_wal_on(backend: impl Backend + 'static, recovered: &Recovered) -> Wal {
    let dir = tempfile::tempdir().unwrap();
    let tail = Tail::open(dir.path(), recovered).unwrap();
    Wal::spawn(Box::new(backend), keyring(1), recovered, tail).unwrap()
}

async fn append(wal: &Wal, entries: Vec<(u64, Vec<u8>)>) -> io::Result<()> {
    wal.run(|done| Command::Append(entries, done)).await
}

fn indexes(recovered: &Recovered) -> Vec<u64> {
    recovered.entries.iter().map(|entry| entry.log_id.unwrap().index).collect()
}

#[tokio::test]
async fn log_of_a_newer_version_is_not_damaged() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    // Creates the log, and then raises the format in its identity record.
    drop(recover_log(dir, &keyring(1)).unwrap());
    let mut backend = open(dir).unwrap();
    let identity = pb::LogIdentity { member_id: MEMBER_ID, format: 2 };
    let sealed = keyring(1).sealer().seal(record::IDENTITY, &identity.encode_to_vec());
    let put = Op::Put(record::IDENTITY.to_vec(), sealed.unwrap());
    backend.commit(vec![put], Durability::Now).unwrap();
    drop(backend);
    match recover_log(dir, &keyring(1)) {
        Err(Error::Newer { found: 2, .. }) => {}
        other => panic!("{other:?}"),
    }
}

#[test]
fn logs_and_snapshots_of_earlier_versions_open() {
    // Each directory is a copy of the files that one release of the daemon has written.
    for (version, dir) in stored::copies(&["manager/state/raft", "manager/state/certificates"]) {
        let files = identity::NodeFiles::open(dir.path().join("certificates")).unwrap();
        let key_file = files.key_file().unwrap().expect("a key file");
        let log_key = key_file.raft_dek().unwrap().expect("the key of the log");
        let keys = Keyring::new(Sealer::with_key(&DataKey::new(*log_key.bytes())));
        let raft_dir = dir.path().join("raft");
        let log = recover_log(&raft_dir, &keys).expect(&version);
        assert!(log.vote.is_some() && !log.entries.is_empty(), "{version}");
        Tail::open(&raft_dir, &log).expect(&version);
        let snapshots = SnapshotFile::open(&raft_dir, keys).expect(&version);
        if let Some(snapshot) = snapshots.current() {
            let state = snapshots.state(&snapshot).expect(&version);
            assert_eq!(state.len() as u64, snapshot.header.size_bytes, "{version}");
        }
    }
}

#[tokio::test]
async fn reopened_log_contains_all_entries() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let keys = keyring(1);
    let wal = start_wal(dir, &keys);
    wal.run(|done| Command::Vote(VOTE.encode_to_vec(), done)).await.unwrap();
    // Sizes around the limit of a record (4,096), and the largest proposal (1.5 MiB).
    let sizes = [0, 1, 4_000, 4_096, 4_097, 70_000, 1_536 << 10];
    let entries: Vec<_> =
        (0..).zip(sizes).map(|(index, size)| entry(index, vec![7; size])).collect();
    append(&wal, entries).await.unwrap();
    wal.send(Command::Committed(encoded_log_id(5))).await.unwrap();
    wal.run(Command::Close).await.unwrap();

    let found = recover_log(dir, &keys).unwrap();
    assert_eq!(found.member_id, MEMBER_ID);
    assert_eq!(found.vote, Some(VOTE));
    assert_eq!(found.committed.unwrap().index, 5);
    assert_eq!(found.purged, None);
    assert_eq!(indexes(&found), [0, 1, 2, 3, 4, 5, 6]);
    for (entry, size) in found.entries.iter().zip(sizes) {
        let Some(pb::entry::Payload::Data(data)) = &entry.payload else { panic!("no data") };
        assert_eq!(*data, vec![7; size]);
    }
}

#[tokio::test]
async fn truncation_and_purge_are_durable() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let keys = keyring(1);
    let wal = start_wal(dir, &keys);
    // These entries are split into several records, all of which the truncation must remove.
    let large = |index| entry(index, vec![1; 9_000]);
    let entries =
        (0..3_000).map(|index| entry(index, vec![0; 10])).chain([large(3_000), large(3_001)]);
    append(&wal, entries.collect()).await.unwrap();
    wal.run(|done| Command::Truncate { from: 3_000, done }).await.unwrap();
    append(&wal, vec![entry(3_000, vec![2; 5])]).await.unwrap();
    wal.send(Command::Purge { upto: 2_990, encoded_id: encoded_log_id(2_990) }).await.unwrap();
    // A purge deletes entries gradually, so most of them still exist at this append.
    append(&wal, vec![entry(3_001, vec![3])]).await.unwrap();
    wal.run(Command::Close).await.unwrap();

    let found = recover_log(dir, &keys).unwrap();
    assert_eq!(found.purged.unwrap().index, 2_990);
    assert_eq!(indexes(&found), (2_991..=3_001).collect::<Vec<_>>());
    // After a restart, the purge continues with the entries that it has not deleted yet.
    let wal = start_wal(dir, &keys);
    for index in 3_002..3_020 {
        append(&wal, vec![entry(index, vec![])]).await.unwrap();
    }
    wal.run(Command::Close).await.unwrap();
    let found = recover_log(dir, &keys).unwrap();
    assert_eq!(found.part_counts.first_key_value().unwrap().0, &2_991);
}

#[tokio::test]
async fn snapshot_beyond_the_log_leaves_no_gap() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let keys = keyring(1);
    let wal = start_wal(dir, &keys);
    append(&wal, (0..10).map(|index| entry(index, vec![])).collect()).await.unwrap();
    wal.send(Command::Purge { upto: 500, encoded_id: encoded_log_id(500) }).await.unwrap();
    append(&wal, vec![entry(501, vec![])]).await.unwrap();
    wal.run(Command::Close).await.unwrap();
    assert_eq!(indexes(&recover_log(dir, &keys).unwrap()), [501]);
}

#[tokio::test]
async fn reencryption_leaves_no_records_under_old_key() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let keys = keyring(1);
    let wal = start_wal(dir, &keys);
    wal.run(|done| Command::Vote(VOTE.encode_to_vec(), done)).await.unwrap();
    append(&wal, (0..50).map(|index| entry(index, vec![5; 5_000])).collect()).await.unwrap();
    wal.run(Command::Close).await.unwrap();
    let sealed_before = sealed_prefixes(dir);
    assert!(sealed_before.len() > 50);
    let bytes = all_bytes(dir);
    let is_in_files = |prefix: &Vec<u8>| bytes.windows(PREFIX_BYTES).any(|part| part == prefix);
    // The search is slow, and a sample suffices to show that it works.
    assert!(sealed_before.iter().take(3).all(is_in_files), "records of the old key are found");

    let wal = start_wal(dir, &keys);
    keys.replace(Sealer::new(&key(2), &[key(1)]));
    let no_progress: ProgressHook = Arc::new(|_| ());
    wal.run(|done| Command::Reseal(no_progress, done)).await.unwrap();
    append(&wal, vec![entry(50, vec![])]).await.unwrap();
    wal.run(Command::Close).await.unwrap();

    let found = recover_log(dir, &keyring(2)).unwrap();
    assert_eq!(found.entries.len(), 51);
    assert!(found.vote.is_some());
    let error = recover_log(dir, &keyring(1)).unwrap_err();
    assert!(matches!(error, Error::WrongKey { .. }), "{error}");
    // Append-only storage would keep the overwritten values unless its files were replaced.
    let left: std::collections::HashSet<Vec<u8>> =
        all_bytes(dir).windows(PREFIX_BYTES).map(<[u8]>::to_vec).collect();
    let kept = sealed_before.iter().filter(|sealed| left.contains(*sealed)).count();
    assert_eq!(kept, 0, "no record under the old key is left in the files");
}

/// First bytes, including the nonce, of every encrypted value.
fn sealed_prefixes(dir: &Path) -> Vec<Vec<u8>> {
    let mut found = vec![];
    let mut collect_value = |_: &[u8], value: &[u8]| {
        found.push(value[..PREFIX_BYTES].to_vec());
        Ok(())
    };
    open(dir).unwrap().scan(ALL_NAMES, &mut collect_value).unwrap();
    found
}

/// Content of all files in a directory.
fn all_bytes(dir: &Path) -> Vec<u8> {
    let mut bytes = vec![];
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            bytes.extend(all_bytes(&path));
        } else {
            bytes.extend(std::fs::read(path).unwrap());
        }
    }
    bytes
}

/// Changes a record on disk and returns the error of opening the log.
fn error_after_damage(dir: &Path, change: impl FnOnce(&mut dyn Backend)) -> String {
    let mut backend = open(dir).unwrap();
    change(&mut *backend);
    drop(backend);
    match recover_log(dir, &keyring(1)).unwrap_err() {
        Error::Corrupt { record, reason, .. } => format!("{record}: {reason}"),
        other => panic!("{other}"),
    }
}

fn record_value(backend: &dyn Backend, name: &[u8]) -> Vec<u8> {
    let mut found = None;
    let mut collect_value = |_: &[u8], value: &[u8]| {
        found = Some(value.to_vec());
        Ok(())
    };
    backend.scan(name, &mut collect_value).unwrap();
    found.unwrap()
}

async fn write_twenty_entries(dir: &Path) {
    let wal = start_wal(dir, &keyring(1));
    wal.run(|done| Command::Vote(VOTE.encode_to_vec(), done)).await.unwrap();
    append(&wal, (0..20).map(|index| entry(index, vec![1])).collect()).await.unwrap();
    wal.run(Command::Close).await.unwrap();
}

#[tokio::test]
async fn corruption_error_names_the_record() {
    let entry_name = |index| record::entry_name(index, record::FIRST_PART);
    let flip = |name: Vec<u8>| {
        move |backend: &mut dyn Backend| {
            let mut value = record_value(backend, &name);
            *value.last_mut().unwrap() ^= 1;
            backend.commit(vec![Op::Put(name, value)], Durability::Now).unwrap();
        }
    };
    let remove = |name: Vec<u8>| {
        move |backend: &mut dyn Backend| {
            backend.commit(vec![Op::Delete(name)], Durability::Now).unwrap();
        }
    };
    let copy_entry_3_to_4 = move |backend: &mut dyn Backend| {
        let value = record_value(backend, &entry_name(3));
        let op = Op::Put(entry_name(4), value);
        backend.commit(vec![op], Durability::Now).unwrap();
    };
    type Change = Box<dyn FnOnce(&mut dyn Backend)>;
    let cases: Vec<(Change, &str)> = vec![
        (Box::new(flip(entry_name(7))), "entry 7 part 0: decryption failed"),
        (Box::new(copy_entry_3_to_4), "entry 4 part 0: decryption failed"),
        (Box::new(remove(entry_name(7))), "entry 7 part 0: missing"),
        (Box::new(flip(record::VOTE.to_vec())), "m/vote: decryption failed"),
        (Box::new(flip(record::IDENTITY.to_vec())), "m/id: decryption failed"),
        (Box::new(remove(record::IDENTITY.to_vec())), "m/id: missing"),
    ];
    for (change, expected) in cases {
        let dir = tempfile::tempdir().unwrap();
        write_twenty_entries(dir.path()).await;
        assert_eq!(error_after_damage(dir.path(), change), expected);
    }
}

#[tokio::test]
async fn sled_opens_after_crash_during_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    write_twenty_entries(dir.path()).await;
    let leftover = dir.path().join("log/snap.0000000000001234.generating");
    std::fs::write(&leftover, b"half a snapshot").unwrap();
    let found = recover_log(dir.path(), &keyring(1)).unwrap();
    assert_eq!(found.entries.len(), 20);
    assert!(!leftover.exists());
}

#[tokio::test]
async fn directory_is_accessible_by_owner_only() {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let dir = tempfile::tempdir().unwrap();
    write_twenty_entries(dir.path()).await;
    assert_eq!(mode(dir.path()), 0o700);
    assert_eq!(mode(&dir.path().join("log")), 0o700);
    assert_eq!(mode(&dir.path().join("log/db")), 0o600);
}

#[derive(Clone, Copy, Default)]
enum Failure {
    #[default]
    FullDisk,
    Panic,
}

/// Accepts `commits_left` commits and counts them. All later ones end with `failure`.
#[derive(Default)]
struct Faulty {
    commit_time: Duration,
    commits_left: usize,
    failure: Failure,
    commits: Arc<Mutex<usize>>,
}

impl Backend for Faulty {
    fn commit(&mut self, _: Vec<Op>, _: Durability) -> io::Result<()> {
        if self.commits_left == 0 {
            match self.failure {
                Failure::FullDisk => return Err(io::Error::from(io::ErrorKind::StorageFull)),
                Failure::Panic => panic!("the library panics on purpose"),
            }
        }
        std::thread::sleep(self.commit_time);
        self.commits_left -= 1;
        *self.commits.lock() += 1;
        Ok(())
    }

    fn scan(&self, _: &[u8], _: &mut ScanVisitor<'_>) -> io::Result<()> {
        Ok(())
    }

    fn value_bytes_max(&self) -> usize {
        4096
    }
}

#[tokio::test]
async fn write_error_fails_all_later_commands() {
    let cases =
        [(Failure::FullDisk, io::ErrorKind::StorageFull), (Failure::Panic, io::ErrorKind::Other)];
    for (failure, kind) in cases {
        // `recover` uses the first commit for the member ID, and entry 0 the second.
        let mut faulty = Faulty { commits_left: 2, failure, ..Faulty::default() };
        let commits = Arc::clone(&faulty.commits);
        let unused_dir = Path::new("/");
        let recovered = recover(&mut faulty, &keyring(1).sealer(), unused_dir, MEMBER_ID).unwrap();
        let wal = start_wal_on(faulty, &recovered);
        append(&wal, vec![entry(0, vec![])]).await.unwrap();
        for index in 1..4 {
            let error = append(&wal, vec![entry(index, vec![])]).await.unwrap_err();
            assert_eq!(error.kind(), kind);
        }
        assert!(wal.run(Command::Close).await.is_err());
        assert_eq!(*commits.lock(), 2);
        let gone = wal.run(|done| Command::Vote(vec![], done)).await.unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::BrokenPipe, "the writer has ended");
    }
}

#[tokio::test]
async fn queued_commands_share_a_sync() {
    // Commands queue up during a slow commit.
    let slow = Faulty {
        commits_left: usize::MAX,
        commit_time: Duration::from_millis(5),
        ..Faulty::default()
    };
    let commits = Arc::clone(&slow.commits);
    let wal = start_wal_on(slow, &Recovered::default());
    let appends = (0..200).map(|index| append(&wal, vec![entry(index, vec![])]));
    let outcomes = futures::future::join_all(appends).await;
    assert!(outcomes.iter().all(Result::is_ok));
    // On average, a sync must serve more than ten appends.
    assert!(*commits.lock() < 20, "{} syncs for 200 appends", commits.lock());
}
