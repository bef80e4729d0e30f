//! A single member: restarts, keys, corruption, a full disk, and crashes during writes.

use std::io::{BufRead as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use swarm_raft::{BoxError, DataKey, Dialer, Error, MemberState, Options, Raft, StateMachine};
use tonic::transport::Channel;

const MEMBER_ID: u64 = 7;
/// The address of the member, which is never dialed.
const ADDR: &str = "127.0.0.1:1";

/// Records the applied numbers.
#[derive(Default)]
struct Numbers {
    applied: Mutex<Vec<u64>>,
    /// Overrides the interval of the options.
    snapshot_interval: Mutex<Option<u64>>,
}

impl Numbers {
    fn all(&self) -> Vec<u64> {
        self.applied.lock().clone()
    }
}

/// A number that the state machine cannot apply, as if a newer daemon had proposed it.
const UNSUPPORTED: u64 = u64::MAX;

fn encode_number(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Ignores the padding with which some tests enlarge an entry.
fn decode_number(data: &[u8]) -> u64 {
    u64::from_be_bytes(data[..8].try_into().unwrap())
}

impl StateMachine for Numbers {
    fn apply(&self, index: u64, data: &[u8]) -> Result<Vec<u8>, BoxError> {
        if decode_number(data) == UNSUPPORTED {
            return Err(format!("entry {index} is from a newer version").into());
        }
        self.applied.lock().push(decode_number(data));
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let numbers = self.all();
        Box::new(move || numbers.into_iter().flat_map(u64::to_be_bytes).collect())
    }

    fn snapshot_interval(&self) -> Option<u64> {
        *self.snapshot_interval.lock()
    }

    fn restore(&self, _index: u64, data: &[u8]) -> Result<(), BoxError> {
        *self.applied.lock() = data.chunks(8).map(decode_number).collect();
        Ok(())
    }
}

struct NoPeers;

#[boxed::future]
impl Dialer for NoPeers {
    async fn dial(&self, addr: &str) -> Result<Channel, BoxError> {
        Err(format!("connection to {addr} refused").into())
    }
}

fn options(dir: &Path) -> Options {
    Options::new(dir.join("raft"), MEMBER_ID, DataKey::new([1; 32]))
}

async fn start(options: Options) -> Result<(Raft, Arc<Numbers>), Error> {
    let numbers = Arc::new(Numbers::default());
    let raft = Raft::start(options, numbers.clone(), Arc::new(NoPeers)).await?;
    Ok((raft, numbers))
}

/// Starts the first member of a group.
async fn bootstrap_member(options: Options) -> (Raft, Arc<Numbers>) {
    let (raft, numbers) = start(options).await.unwrap();
    raft.bootstrap(ADDR).await.unwrap();
    (raft, numbers)
}

async fn wait_for_file(file: &Path) {
    while !file.exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn propose(raft: &Raft, range: std::ops::Range<u64>) {
    for number in range {
        raft.propose(encode_number(number)).await.unwrap();
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Runs `test` in an empty directory.
fn in_directory<F: Future<Output = ()>>(test: impl FnOnce(std::path::PathBuf) -> F) {
    let dir = tempfile::tempdir().unwrap();
    let running = test(dir.path().to_owned());
    runtime().block_on(async {
        tokio::time::timeout(Duration::from_mins(5), running).await.expect("the test hangs");
    });
}

#[test]
fn restarted_member_leads_immediately_with_all_data() {
    in_directory(|dir| async move {
        let (raft, _) = start(options(&dir)).await.unwrap();
        assert!(!raft.is_initialized().await.unwrap());
        raft.bootstrap(ADDR).await.unwrap();
        assert!(raft.is_initialized().await.unwrap());
        assert!(raft.status().borrow().is_leader);
        // A member can only create a group once.
        let twice = raft.bootstrap(ADDR).await;
        assert!(matches!(twice, Err(Error::AlreadyInitialized)), "{twice:?}");
        propose(&raft, 0..200).await;
        raft.shutdown().await;

        let mut changed = options(&dir);
        changed.member_id = MEMBER_ID + 1;
        // A single voter must not wait for an election timeout, so these outlast the test.
        changed.election_min_ms = 600_000;
        changed.election_max_ms = 700_000;
        let (raft, numbers) = start(changed).await.unwrap();
        assert!(raft.status().borrow().is_leader);
        assert_eq!(raft.member_id(), MEMBER_ID, "the ID is read from the directory");
        assert_eq!(numbers.all(), (0..200).collect::<Vec<_>>());
        raft.read_barrier().await.unwrap();
        propose(&raft, 200..201).await;
        raft.shutdown().await;
    });
}

#[test]
fn member_stops_before_an_entry_that_it_cannot_apply() {
    in_directory(|dir| async move {
        let mut options = options(&dir);
        options.snapshot_interval = 5;
        let (raft, numbers) = bootstrap_member(options.clone()).await;
        propose(&raft, 0..3).await;
        let unsupported = raft.propose(encode_number(UNSUPPORTED)).await;
        assert!(matches!(unsupported, Err(Error::Failed { .. })), "{unsupported:?}");
        let later = raft.propose(encode_number(3)).await;
        assert!(matches!(later, Err(Error::Failed { .. })), "{later:?}");
        assert_eq!(numbers.all(), [0, 1, 2]);
        raft.shutdown().await;
        // Each start fails at the same entry, and no snapshot skips it.
        for _ in 0..2 {
            let error = start(options.clone()).await.err().unwrap().to_string();
            assert!(error.contains("from a newer version"), "{error}");
        }
        assert!(!options.dir.join("snapshot").exists());
    });
}

#[test]
fn log_with_snapshots_is_restored() {
    in_directory(|dir| async move {
        let mut options = options(&dir);
        options.snapshot_interval = 50;
        options.snapshot_keep_entries = 5;
        let (raft, _) = bootstrap_member(options.clone()).await;
        propose(&raft, 0..333).await;
        raft.shutdown().await;
        assert!(options.dir.join("snapshot").exists());
        for _restart in 0..2 {
            let (raft, numbers) = start(options.clone()).await.unwrap();
            assert_eq!(numbers.all(), (0..333).collect::<Vec<_>>());
            raft.shutdown().await;
        }
    });
}

#[test]
fn changed_snapshot_interval_takes_effect_immediately() {
    in_directory(|dir| async move {
        let options = options(&dir);
        let (raft, numbers) = bootstrap_member(options.clone()).await;
        propose(&raft, 0..50).await;
        assert!(!options.dir.join("snapshot").exists());
        *numbers.snapshot_interval.lock() = Some(20);
        // The next entry finds that the log has exceeded the new interval.
        propose(&raft, 50..51).await;
        wait_for_file(&options.dir.join("snapshot")).await;
        raft.shutdown().await;
    });
}

#[test]
fn only_the_rotated_key_opens_the_log() {
    in_directory(|dir| async move {
        let old_options = options(&dir);
        let (raft, _) = bootstrap_member(old_options.clone()).await;
        propose(&raft, 0..20).await;
        raft.snapshot_now().await.unwrap();
        wait_for_file(&old_options.dir.join("snapshot")).await;
        propose(&raft, 20..40).await;
        let new_key = DataKey::new([2; 32]);
        raft.rotate_key(new_key.clone()).await.unwrap();
        propose(&raft, 40..60).await;
        raft.shutdown().await;

        let refused = start(old_options.clone()).await.err();
        assert!(matches!(refused, Some(Error::WrongKey { .. })), "{refused:?}");
        let mut new_options = old_options.clone();
        new_options.key = new_key.clone();
        let (raft, numbers) = start(new_options).await.unwrap();
        assert_eq!(numbers.all(), (0..60).collect::<Vec<_>>());
        raft.shutdown().await;

        // After a crash during the next rotation, the member starts with both keys and repeats it.
        let mut rotating = old_options;
        rotating.key = new_key;
        let third_key = DataKey::new([3; 32]);
        rotating.pending_key = Some(third_key.clone());
        let (raft, numbers) = start(rotating.clone()).await.unwrap();
        assert_eq!(numbers.all().len(), 60);
        propose(&raft, 60..61).await;
        raft.rotate_key(third_key.clone()).await.unwrap();
        raft.shutdown().await;
        rotating.key = third_key;
        rotating.pending_key = None;
        let (raft, numbers) = start(rotating).await.unwrap();
        assert_eq!(numbers.all().len(), 61);
        raft.shutdown().await;
    });
}

/// Copies a directory as a crash would leave it.
fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_directory(&path, &target);
        } else {
            std::fs::copy(&path, target).unwrap();
        }
    }
}

#[test]
fn member_starts_after_crash_during_key_rotation() {
    in_directory(|dir| async move {
        let old_options = options(&dir);
        let (raft, _) = bootstrap_member(old_options.clone()).await;
        propose(&raft, 0..20).await;
        raft.snapshot_now().await.unwrap();
        wait_for_file(&old_options.dir.join("snapshot")).await;
        propose(&raft, 20..40).await;
        // After each step of the rotation, the files are copied to `crashN`, and the step is noted.
        let crashes: Arc<Mutex<Vec<&str>>> = Arc::default();
        let progress = {
            let crashes = crashes.clone();
            let from = old_options.dir.clone();
            let to = dir.clone();
            move |step| {
                let mut crashes = crashes.lock();
                copy_directory(&from, &to.join(format!("crash{}/raft", crashes.len())));
                crashes.push(step);
            }
        };
        let new_key = DataKey::new([2; 32]);
        raft.rotate_key_with_progress(new_key.clone(), Arc::new(progress)).await.unwrap();
        raft.shutdown().await;

        let crashes = crashes.lock().clone();
        // Replacing the log has at least six steps, and replacing the snapshot has four.
        assert!(crashes.len() >= 10, "{crashes:?}");
        for (number, step) in crashes.iter().enumerate() {
            let mut rotating = options(&dir.join(format!("crash{number}")));
            rotating.pending_key = Some(new_key.clone());
            let (raft, numbers) = start(rotating.clone())
                .await
                .unwrap_or_else(|error| panic!("after {step:?}: {error}"));
            assert_eq!(numbers.all(), (0..40).collect::<Vec<_>>(), "after {step:?}");
            raft.rotate_key(new_key.clone()).await.unwrap();
            propose(&raft, 40..41).await;
            raft.shutdown().await;
            rotating.key = new_key.clone();
            rotating.pending_key = None;
            let (raft, numbers) = start(rotating).await.unwrap();
            assert_eq!(numbers.all().len(), 41, "after {step:?}");
            raft.shutdown().await;
        }
    });
}

#[test]
fn directory_is_locked_by_one_member() {
    in_directory(|dir| async move {
        let (raft, _) = bootstrap_member(options(&dir)).await;
        let second = start(options(&dir)).await.err();
        assert!(matches!(second, Some(Error::InUse { .. })), "{second:?}");
        propose(&raft, 0..1).await;
        raft.shutdown().await;
        let (raft, numbers) = start(options(&dir)).await.unwrap();
        assert_eq!(numbers.all(), [0]);
        raft.shutdown().await;
    });
}

#[test]
fn log_that_has_lost_its_end_is_reported() {
    in_directory(|dir| async move {
        let options = options(&dir);
        let (raft, _) = bootstrap_member(options.clone()).await;
        propose(&raft, 0..20).await;
        raft.shutdown().await;
        let older = dir.join("older");
        copy_directory(&options.dir, &older);
        let (raft, _) = start(options.clone()).await.unwrap();
        propose(&raft, 20..40).await;
        raft.shutdown().await;

        // The file `tail` records where the log ends. This combines that of 40 entries with the log
        // of 20, as if the storage library had silently dropped damaged records at the end.
        std::fs::copy(options.dir.join("tail"), older.join("tail")).unwrap();
        std::fs::remove_dir_all(&options.dir).unwrap();
        copy_directory(&older, &options.dir);
        let error = start(options.clone()).await.err();
        let Some(Error::Corrupt { reason, .. }) = &error else { panic!("{error:?}") };
        assert!(reason.contains("it ends at entry") && reason.contains("instead of"), "{reason}");
        // Without the `tail` file, the shortened log is accepted.
        std::fs::remove_file(options.dir.join("tail")).unwrap();
        let (raft, numbers) = start(options).await.unwrap();
        assert_eq!(numbers.all(), (0..20).collect::<Vec<_>>());
        raft.shutdown().await;
    });
}

#[test]
fn damaged_snapshot_is_reported() {
    in_directory(|dir| async move {
        let options = options(&dir);
        let (raft, _) = bootstrap_member(options.clone()).await;
        propose(&raft, 0..20).await;
        raft.snapshot_now().await.unwrap();
        let path = options.dir.join("snapshot");
        wait_for_file(&path).await;
        raft.shutdown().await;
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        match start(options.clone()).await.err() {
            Some(Error::Corrupt { record, .. }) => assert_eq!(record, "snapshot"),
            other => panic!("{other:?}"),
        }
        // Nothing was changed: the error repeats, and the files are not locked.
        assert!(matches!(start(options).await.err(), Some(Error::Corrupt { .. })));
    });
}

/// A small tmpfs, unmounted on drop.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new(size: &str) -> rustix::io::Result<Self> {
        let dir = tempfile::tempdir().unwrap();
        let data = std::ffi::CString::new(format!("size={size}")).unwrap();
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount("tmpfs", dir.path(), "tmpfs", flags, data.as_c_str())?;
        Ok(Self(dir))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A panic here would hide the result of the test, so an error is ignored.
        let flags = rustix::mount::UnmountFlags::DETACH;
        rustix::mount::unmount(self.0.path(), flags).ok();
    }
}

#[test]
fn full_disk_stops_member_without_data_loss() {
    in_directory(|_| async move {
        let disk = match SmallDisk::new("6m") {
            Ok(disk) => disk,
            Err(rustix::io::Errno::PERM) => return eprintln!("skipped: mounting needs root"),
            Err(error) => panic!("{error}"),
        };
        let options = options(disk.0.path());
        let (raft, numbers) = bootstrap_member(options.clone()).await;
        // The 6 MiB hold about 300 of these entries. The limits below leave a wide margin.
        let mut acked = 0;
        let error = loop {
            let mut data = encode_number(acked);
            data.resize(20_000, 0);
            match raft.propose(data).await {
                Ok(_) => acked += 1,
                Err(error) => break error,
            }
            assert!(acked < 1_000, "the disk becomes full");
        };
        assert!(acked > 50, "full after {acked}: {error}");
        let mut status = raft.status();
        let failure =
            status.wait_for(|status| matches!(status.condition, MemberState::Failed { .. }));
        failure.await.unwrap();
        let condition = status.borrow().condition.clone();
        assert!(format!("{condition:?}").contains("No space left on device"), "{condition:?}");
        assert!(matches!(raft.propose(encode_number(0)).await, Err(Error::Failed { .. })));
        let acked_numbers: Vec<u64> = (0..acked).collect();
        assert!(numbers.all().len() >= acked_numbers.len());
        raft.shutdown().await;

        // After space is available again, all acknowledged data exists.
        let flags = rustix::mount::MountFlags::empty();
        rustix::mount::mount_remount(disk.0.path(), flags, c"size=64m").unwrap();
        let (raft, numbers) = start(options).await.unwrap();
        assert_eq!(numbers.all()[..acked_numbers.len()], acked_numbers);
        raft.shutdown().await;
    });
}

/// Environment variable that passes the directory to the child process.
const CHILD_DIR_VARIABLE: &str = "SWARM_RAFT_TEST_DIR";

/// Not a test of its own: `acknowledged_writes_survive_a_kill` runs and kills it. Prints the
/// number of recovered values, then every acknowledged one.
#[test]
fn child_process_that_writes_until_killed() {
    let Ok(dir) = std::env::var(CHILD_DIR_VARIABLE) else { return };
    runtime().block_on(async {
        let mut options = options(Path::new(&dir));
        // Small, so that the kill often interrupts snapshots and purges.
        options.snapshot_interval = 100;
        options.snapshot_keep_entries = 10;
        let (raft, numbers) = start(options).await.unwrap();
        if !raft.is_initialized().await.unwrap() {
            raft.bootstrap(ADDR).await.unwrap();
        }
        let found = numbers.all();
        assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>(), "the numbers have no gap");
        report("found", found.len() as u64);
        for number in found.len() as u64..u64::MAX {
            let mut data = encode_number(number);
            // Some entries are too large for one record of the log.
            data.resize(if number % 10 == 0 { 20_000 } else { 500 }, 0);
            raft.propose(data).await.unwrap();
            report("acked", number);
        }
    });
}

fn report(what: &str, number: u64) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{what} {number}").unwrap();
    out.flush().unwrap();
}

#[test]
fn acknowledged_writes_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let mut last_acked: Option<u64> = None;
    // Each round kills the child after this many writes, at varying points between two snapshots.
    for (round, writes) in [37, 150, 1, 263, 90, 411, 120, 8].into_iter().enumerate() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "alone::child_process_that_writes_until_killed", "--nocapture"])
            .env(CHILD_DIR_VARIABLE, dir.path())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let lines = std::io::BufReader::new(child.stdout.take().unwrap()).lines();
        let mut acked_in_round = 0;
        for line in lines {
            let line = line.unwrap();
            let number_after = |prefix: &str| -> Option<u64> {
                line.split_once(prefix).and_then(|(_, digits)| digits.trim().parse().ok())
            };
            if let Some(found) = number_after("found ") {
                let expected = last_acked.map_or(0, |last| last + 1);
                assert!(found >= expected, "round {round}: {found} of {expected}");
            }
            if let Some(number) = number_after("acked ") {
                last_acked = Some(number);
                acked_in_round += 1;
            }
            // The loop continues after the kill, to read what the child has already printed.
            if acked_in_round == writes {
                child.kill().unwrap();
            }
        }
        assert!(acked_in_round >= writes, "round {round}: the child runs until it is killed");
        child.wait().unwrap();
    }
}
