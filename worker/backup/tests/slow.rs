//! 400 days of backups, with a power cut, append-only and full storage, two damaged packs and a
//! wrong clock.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::clients::Client;
use harness::disk::used_bytes;
use types::Timestamp;
use types::backup::{BackupState, DAY};

use crate::slot::{Slot, cgroup};

/// Set for the second run of the test, which has its own namespaces.
const DIR_VARIABLE: &str = "SWARM_TEST_DIR";
/// The manual promises to find damage within this time.
const CHECK_PERIOD_DAYS: u32 = 32;
const KEPT_DAYS: u32 = 15;
const TABLE_BYTES: u64 = 256 << 10;
/// The size of the file that never changes, and that all snapshots therefore share.
const ARCHIVE_BYTES: u64 = 2 << 20;

// The days of the events. The restore tests end before the second damage, so a check must find it.
const POWER_CUT: u32 = 3;
const APPEND_ONLY: u32 = 17;
const REMOVABLE: u32 = 18;
const FULL: u32 = 20;
const KEEP_LOWERED: u32 = 23;
const ENLARGED: u32 = 24;
const FIRST_DAMAGE: u32 = 25;
const CLOCK_AHEAD: u32 = 160;
const CLOCK_BEHIND: u32 = 240;
const TESTS_OFF: u32 = 280;
const SECOND_DAMAGE: u32 = 300;
/// The last seven snapshots always stay, so they must not include the extra one of a repair.
const LAST_WEEK: u32 = 394;
const LAST_DAY: u32 = 400;

#[tokio::test]
async fn backup_that_is_ok_can_be_restored_for_400_days() {
    let Some(restic) = harness::has_containers().then(|| Client::Restic.install()).flatten() else {
        return;
    };
    if let Ok(dir) = std::env::var(DIR_VARIABLE) {
        let archive = harness::backups::image_archive(&restic, dir.as_ref()).unwrap();
        return Box::pin(let_days_pass(Slot::new(dir.as_ref(), &archive))).await;
    }
    let dir = tempfile::Builder::new().prefix("swarm-days-").tempdir().unwrap();
    let status = Command::new("unshare")
        .args(["--mount", "--net", "--pid", "--kill-child", "--mount-proc"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", std::thread::current().name().unwrap()])
        .env(DIR_VARIABLE, dir.path())
        .status();
    for path in harness::leftovers::cgroups(cgroup(dir.path())) {
        harness::run(Command::new("find").arg(path).args(["-type", "d", "-delete"])).unwrap();
    }
    assert!(status.unwrap().success() && dir.path().join("volume/table").exists());
}

async fn let_days_pass(mut slot: Slot) {
    slot.settings.every = DAY;
    slot.settings.keep = KEPT_DAYS * DAY;
    slot.write_random("archive", ARCHIVE_BYTES);
    let mut damaged_on = None;
    let mut count = 0;
    for day in 0..=LAST_DAY {
        // The short form skips most of the quiet days, as if the node were off.
        let is_quiet = (FIRST_DAMAGE + 1..LAST_WEEK).contains(&day)
            && slot.record.state() == BackupState::Ok
            && damaged_on.is_none();
        if is_quiet && day % harness::short_or_long(20, 1) != 0 {
            continue;
        }
        begin_day(&mut slot, day);
        if day == POWER_CUT {
            work_and_leave_locks(&mut slot).await;
        } else {
            slot.work().await;
            assert_eq!(fs::read_dir(slot.storage.join("swarm/locks")).unwrap().count(), 0);
        }
        if damaged_on.is_some_and(|since| slot.record.result.health.repaired_at > noon(since)) {
            damaged_on = None;
        }
        if [FIRST_DAMAGE, SECOND_DAMAGE].contains(&day) {
            damage_largest_pack(&slot.storage);
            assert!(slot.restore(noon(day)).await.is_err(), "the damage has no effect");
            damaged_on = Some(day);
        }
        if day < TESTS_OFF {
            slot.test_if_due(noon(day)).await;
        }

        let problem = slot.record.problem();
        let earlier_count = count;
        count = slot.job().snapshots().await.unwrap().snapshots.len();
        println!("day {day}: {count} snapshots, damaged on {damaged_on:?}, problem {problem:?}");
        if let Some(since) = damaged_on {
            assert!(day - since < CHECK_PERIOD_DAYS, "the damage is not repaired");
            continue;
        }
        assert!(slot.restore(noon(day)).await.unwrap() == slot.saved, "other data has returned");
        assert_eq!(slot.record.result.health.is_append_only, day == APPEND_ONLY);
        let is_full = (FULL..KEEP_LOWERED).contains(&day);
        assert_eq!(
            slot.record.state(),
            if is_full { BackupState::Failed } else { BackupState::Ok }
        );
        assert!(count + 2 >= earlier_count || day == KEEP_LOWERED, "too many snapshots are gone");
    }
    assert_eq!(count, KEPT_DAYS as usize + 1);
    let needed_bytes = ARCHIVE_BYTES + count as u64 * TABLE_BYTES;
    assert!(used_bytes(&slot.storage).unwrap() < needed_bytes * 3 / 2, "it is not pruned");
}

/// Afterwards, the repository has the locks of all commands of the day, as if each had been killed.
async fn work_and_leave_locks(slot: &mut Slot) {
    let dir = slot.storage.join("swarm/locks");
    let mut locks = BTreeMap::new();
    let copy_locks = async {
        // restic holds a lock for at least 200 ms, and writes it under a temporary name.
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            let paths = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
            for path in paths.filter(|path| path.file_name().unwrap().len() == 64) {
                locks.extend(fs::read(&path).ok().map(|content| (path, content)));
            }
        }
    };
    tokio::select! {
        () = Box::pin(slot.work()) => {}
        () = copy_locks => {}
    }
    assert!(locks.len() >= 2, "the backup and the check have not locked the repository");
    locks.iter().for_each(|(path, content)| fs::write(path, content).unwrap());
}

fn begin_day(slot: &mut Slot, day: u32) {
    slot.set_clock(match day {
        CLOCK_AHEAD => noon(day + 60),
        CLOCK_BEHIND => noon(0),
        _ => noon(day),
    });
    match day {
        APPEND_ONLY => change_snapshot_files(&slot.storage, "+i"),
        REMOVABLE => change_snapshot_files(&slot.storage, "-i"),
        FULL => resize(&slot.storage, used_bytes(&slot.storage).unwrap() + TABLE_BYTES),
        KEEP_LOWERED => slot.settings.keep = 2 * DAY,
        ENLARGED => {
            resize(&slot.storage, 1 << 30);
            slot.settings.keep = KEPT_DAYS * DAY;
        }
        _ => {}
    }
    let factor = if (FULL..ENLARGED).contains(&day) { 5 } else { 1 };
    slot.write_random("table", factor * TABLE_BYTES);
}

/// Day 0 is in January 2020.
fn noon(day: u32) -> Timestamp {
    Timestamp::default().plus((18_270 + day) * DAY + DAY / 2)
}

/// Not even root can remove a file with the attribute `i`.
fn change_snapshot_files(storage: &Path, attribute: &str) {
    let files =
        fs::read_dir(storage.join("swarm/snapshots")).unwrap().map(|entry| entry.unwrap().path());
    harness::run(Command::new("chattr").arg(attribute).args(files)).unwrap();
}

fn resize(storage: &Path, bytes: u64) {
    let options = format!("remount,size={bytes}");
    harness::run(Command::new("mount").args(["-o", &options]).arg(storage)).unwrap();
}

/// Changes bytes all over the pack, because a part of it can belong to an expired snapshot.
fn damage_largest_pack(storage: &Path) {
    let entries = |dir| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let packs = entries(storage.join("swarm/data")).flat_map(entries);
    let (size, path) = packs.map(|path| (path.metadata().unwrap().len(), path)).max().unwrap();
    let pack = File::options().write(true).open(path).unwrap();
    for quarter in 1..4 {
        pack.write_all_at(b"XXXX", size / 4 * quarter).unwrap();
    }
}
