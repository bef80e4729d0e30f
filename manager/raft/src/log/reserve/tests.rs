//! Log and snapshots on a file system that others have filled.

use std::io::Write as _;
use std::process::Command;

use proto::raft as pb;

use super::*;
use crate::log::encryption::{DataKey, Keyring, Sealer};
use crate::log::{ALL_NAMES, Durability, Op, open};
use crate::snapshot::SnapshotFile;

/// Environment variable that passes the mount point of the small tmpfs to the child process.
const SMALL_DISK_VARIABLE: &str = "SWARM_TEST_SMALL_DISK";

/// In the parent process, runs `test` again in a child with a tmpfs of 24 MiB and 100 inodes,
/// checks that it passes, and returns `None`. In the child, returns the mount point.
fn rerun_on_small_disk(test: &str) -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os(SMALL_DISK_VARIABLE) {
        return Some(dir.into());
    }
    let dir = tempfile::tempdir().unwrap();
    // `$0` is this program, `$1` the test and `$2` the mount point. Status 77 means no mount.
    let script = "mount --make-rprivate / && \
                  mount -t tmpfs -o size=24m,nr_inodes=100 tmpfs \"$2\" || exit 77; \
                  exec \"$0\" --exact \"$1\" --nocapture";
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", script])
        .arg(std::env::current_exe().unwrap())
        .args([test, dir.path().to_str().unwrap()])
        .env(SMALL_DISK_VARIABLE, dir.path())
        .output();
    match output {
        // The test is skipped if `unshare` fails with status 1, or the script with 77.
        Ok(output) if !matches!(output.status.code(), Some(1 | 77)) => {
            let bytes = [output.stdout, output.stderr].concat();
            let text = String::from_utf8_lossy(&bytes);
            assert!(output.status.success() && text.contains("1 passed"), "{text}");
        }
        Ok(_) | Err(_) => println!("skipped: a file system cannot be mounted here"),
    }
    None
}

/// Uses up all free blocks with the file `filler`, and all inodes with empty files `filler-N`.
fn fill_disk(dir: &Path) {
    let mut filler = File::create(dir.join("filler")).unwrap();
    while filler.write(&[1; 4096]).is_ok() {}
    let mut number = 0;
    while File::create(dir.join(format!("filler-{number}"))).is_ok() {
        number += 1;
    }
}

/// The first batch on the full disk needs the reserve: blocks that were allocated in advance.
/// Opening the log needs the blocks and the inode of the spare file, which is deleted for that.
#[test]
fn log_is_written_and_opened_on_a_full_disk() {
    let test = "log::reserve::tests::log_is_written_and_opened_on_a_full_disk";
    let Some(disk) = rerun_on_small_disk(test) else { return };
    let dir = disk.join("raft");
    let mut log = open(&dir).unwrap();
    let put = |log: &mut Box<dyn crate::log::Backend>, number: u32| {
        let entry = Op::Put(number.to_be_bytes().to_vec(), vec![7; 1000]);
        log.commit(vec![entry], Durability::Now).unwrap();
    };
    put(&mut log, 0);
    fill_disk(&disk);
    for number in 1..500 {
        put(&mut log, number);
    }
    drop(log);
    let mut log = open(&dir).unwrap();
    for number in 500..1000 {
        put(&mut log, number);
    }
    let mut entry_count = 0;
    let mut count_entry = |_: &[u8], _: &[u8]| {
        entry_count += 1;
        Ok(())
    };
    log.scan(ALL_NAMES, &mut count_entry).unwrap();
    assert_eq!(entry_count, 1000);
}

/// A member would stop permanently if writing its snapshot failed, so it waits for space first.
#[tokio::test(start_paused = true)]
async fn snapshot_waits_for_room() {
    let test = "log::reserve::tests::snapshot_waits_for_room";
    let Some(disk) = rerun_on_small_disk(test) else { return };
    let keyring = Keyring::new(Sealer::with_key(&DataKey::new([1; 32])));
    let snapshots = SnapshotFile::open(&disk, keyring).unwrap();
    let state = vec![7; 4 << 20];
    fill_disk(&disk);
    let waiting = snapshots.wait_for_disk_space(state.len());
    tokio::pin!(waiting);
    let minute = Duration::from_secs(60);
    tokio::time::timeout(minute, &mut waiting).await.expect_err("it waits while the disk is full");
    // Frees the blocks, and an inode.
    std::fs::remove_file(disk.join("filler")).unwrap();
    std::fs::remove_file(disk.join("filler-0")).unwrap();
    tokio::time::timeout(minute, &mut waiting).await.unwrap();
    fill_disk(&disk);
    // The space was allocated during the wait, so the write succeeds on a disk that is full again.
    snapshots.write(pb::SnapshotHeader::default(), state).unwrap();
}
