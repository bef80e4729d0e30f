//! Tests the event log across restarts, key rotations, deletions, crashes and snapshots. An index
//! such as "2.1" is the Raft log entry and the number of the event within that entry.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use seal::Zeroizing;
use store::{EventRecord, State};
use tokio_util::sync::CancellationToken;
use types::{Event, EventIndex, EventKind, EventQuery, NodeId, Timestamp, Version};

use crate::files::Files;
use crate::{Batch, DiskOptions, Entry, EventLog, Limit, Recorded};

const NOW: Timestamp = Timestamp(1_000_000_000);
const OLD_KEY: [u8; 32] = [1; 32];
const NEW_KEY: [u8; 32] = [2; 32];
/// The index before the first event.
const START: &str = "0.0";
/// Selections of the events that [`record`] puts into each entry, by their numbers.
const BOTH: Range<u32> = 0..2;
const IMAGE_ONLY: Range<u32> = 0..1;

fn options(dir: &Path, key: [u8; 32]) -> DiskOptions {
    DiskOptions::new(dir.join("events"), vec![Zeroizing::new(key)])
}

fn open(dir: &Path, key: [u8; 32]) -> EventLog {
    EventLog::open(options(dir, key)).unwrap()
}

/// Changes the content of each file of events. The file `format` only contains a version.
fn edit_files(dir: &Path, edit: impl Fn(&mut Vec<u8>)) {
    let paths = std::fs::read_dir(dir.join("events")).unwrap().map(|file| file.unwrap().path());
    for path in paths.filter(|path| !path.ends_with("format")) {
        let mut content = std::fs::read(&path).unwrap();
        edit(&mut content);
        std::fs::write(&path, content).unwrap();
    }
}

/// Records an image event (number 0) and an audit event (number 1) in each log entry.
fn record(log: &EventLog, entries: Range<u64>) {
    for index in entries {
        let kinds = [EventKind::Image, EventKind::Audit];
        let events = kinds.map(|kind| Event::local(NOW, kind, "tag", index));
        log.record(Entry {
            version: Version { index },
            now: NOW,
            state: &State::default(),
            changes: &[],
            record: EventRecord { events: events.to_vec(), ..EventRecord::default() },
        });
    }
}

/// Writes all events to disk. With a canceled token, `run` writes once and returns.
async fn write(log: &EventLog) {
    let stop = CancellationToken::new();
    stop.cancel();
    log.clone().run(stop).await;
}

/// Whether a reader also receives the audit log.
#[derive(PartialEq)]
enum Audit {
    Included,
    Omitted,
}

/// The indexes of all events after this one, and the number of reports about lost ones.
async fn read_with_losses(log: &EventLog, after: &str, audit: Audit) -> (Vec<EventIndex>, usize) {
    let query = EventQuery {
        after: Some(after.parse().unwrap()),
        until: Some(NOW),
        with_audit: audit == Audit::Included,
        ..EventQuery::default()
    };
    let batches: Vec<_> = log.watch(query, NOW).unwrap().collect().await;
    assert!(batches.iter().all(|batch| batch.missed == 0), "the reader is not slow");
    let (loss_reports, events): (Vec<_>, Vec<_>) =
        batches.iter().flat_map(|batch| &batch.events).partition(|event| event.action == "missed");
    (events.iter().map(|event| event.index).collect(), loss_reports.len())
}

/// The indexes of all events after this one, of which none may be lost.
async fn read(log: &EventLog, after: &str, audit: Audit) -> Vec<EventIndex> {
    let (found, loss_reports) = read_with_losses(log, after, audit).await;
    assert_eq!(loss_reports, 0);
    found
}

/// The indexes with these numbers in these entries.
fn indexes(entries: Range<u64>, numbers: Range<u32>) -> Vec<EventIndex> {
    let in_entry = |entry| numbers.clone().map(move |number| EventIndex { entry, number });
    entries.flat_map(in_entry).collect()
}

#[tokio::test]
async fn events_survive_restarts_and_key_rotations() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), OLD_KEY);
    record(&log, 1..4);
    write(&log).await;
    log.rotate_key(Zeroizing::new(NEW_KEY)).await.unwrap();
    record(&log, 4..6);
    drop(log);

    // The Raft log repeats entries whose events were not written.
    let log = open(dir.path(), NEW_KEY);
    record(&log, 2..8);
    assert_eq!(read(&log, START, Audit::Included).await, indexes(1..8, BOTH));
    assert_eq!(read(&log, START, Audit::Omitted).await, indexes(1..8, IMAGE_ONLY));
    assert_eq!(read(&log, "2.1", Audit::Included).await, indexes(3..8, BOTH));
    write(&log).await;

    for file in std::fs::read_dir(dir.path().join("events")).unwrap() {
        let content = std::fs::read(file.unwrap().path()).unwrap();
        assert!(!content.windows(5).any(|text| text == b"image"), "the files are encrypted");
    }
    let with_old_key = open(dir.path(), OLD_KEY);
    let (_, loss_reports) = read_with_losses(&with_old_key, START, Audit::Included).await;
    assert!(loss_reports > 0, "the reader learns that events are missing");
}

#[tokio::test]
async fn incomplete_writes_of_a_crash_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), OLD_KEY);
    record(&log, 1..3);
    write(&log).await;
    // A block that announces 200 bytes, of which only two were written.
    edit_files(dir.path(), |content| content.extend([200, 0, 0, 0, 7, 7]));
    let log = open(dir.path(), OLD_KEY);
    record(&log, 1..5);
    write(&log).await;
    let log = open(dir.path(), OLD_KEY);
    assert_eq!(read(&log, START, Audit::Included).await, indexes(1..5, BOTH));
}

#[tokio::test]
async fn zeros_of_a_power_loss_only_end_a_file() {
    // The zeros follow the last block, or begin inside of it, so that entry 2 is lost.
    for (zeroed_bytes, kept_entries) in [(0, 1..3), (20, 1..2)] {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), OLD_KEY);
        for entry in 1..3 {
            record(&log, entry..entry + 1);
            write(&log).await;
        }
        let page_size = 4096;
        edit_files(dir.path(), |content| {
            content.truncate(content.len() - zeroed_bytes);
            content.resize(page_size, 0);
        });
        let log = open(dir.path(), OLD_KEY);
        assert_eq!(read(&log, START, Audit::Included).await, indexes(kept_entries, BOTH));
        log.rotate_key(Zeroizing::new(NEW_KEY)).await.unwrap();
        record(&log, 1..4);
        assert_eq!(read(&log, START, Audit::Included).await, indexes(1..4, BOTH));
    }
}

#[tokio::test]
async fn old_events_are_deleted_but_not_the_audit_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut limited = options(dir.path(), OLD_KEY);
    limited.events = Limit { bytes: 8 << 10, age: Duration::from_secs(3600) };
    for entry in 1..200 {
        let log = EventLog::open(limited.clone()).unwrap();
        record(&log, entry..entry + 1);
        write(&log).await;
    }
    let log = EventLog::open(limited).unwrap();
    let after = Some("1.0".parse().unwrap());
    let query = EventQuery { after, ..EventQuery::default() };
    let message = log.watch(query, NOW).err().unwrap().to_string();
    assert!(message.contains("after 1.0 were already deleted"), "{message}");
    let query = EventQuery {
        since: Some(NOW),
        until: Some(NOW),
        with_audit: true,
        ..EventQuery::default()
    };
    let batches: Vec<_> = log.watch(query, NOW).unwrap().collect().await;
    let events = batches.iter().flat_map(|batch| &batch.events);
    let (audit, others): (Vec<_>, Vec<_>) =
        events.partition(|event| event.kind == EventKind::Audit);
    assert_eq!(audit.len(), 199);
    assert!((10..150).contains(&others.len()), "only about 8 KiB are kept: {}", others.len());
}

/// Makes the creation of a file of events fail, with a directory of its name. Returns that path.
fn obstruct(dir: &Path, name: &str) -> std::path::PathBuf {
    let path = dir.join("events").join(name);
    std::fs::create_dir(&path).unwrap();
    path
}

#[tokio::test]
async fn failed_writes_are_repeated_also_after_a_restart() {
    // The first file of each kind; a name ends with the index of its first event.
    let files = ["audit-00000000-1.1", "events-00000000-1.0"];
    let restarted_or_not = |file| [(file, false), (file, true)];
    for (file, is_restarted) in files.into_iter().flat_map(restarted_or_not) {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), OLD_KEY);
        let obstacle = obstruct(dir.path(), file);
        record(&log, 1..4);
        write(&log).await;
        std::fs::remove_dir(obstacle).unwrap();
        if is_restarted {
            // Stored logs can have empty files from a full disk.
            std::fs::write(dir.path().join("events/audit-00000000-3.1"), "").unwrap();
            log = open(dir.path(), OLD_KEY);
        }
        record(&log, 1..6);
        write(&log).await;
        let reopened = open(dir.path(), OLD_KEY);
        assert_eq!(read(&reopened, START, Audit::Included).await, indexes(1..6, BOTH));
    }
}

#[test]
fn events_beyond_the_limit_of_a_failed_disk_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let files = Files::open(options(dir.path(), OLD_KEY)).unwrap();
    for entry in 1..8 {
        let event = Event {
            index: EventIndex { entry, number: 0 },
            ..Event::local(NOW, EventKind::Audit, "tag", "x".repeat(1 << 20))
        };
        let events = vec![Arc::new(Recorded::new(event))];
        files.append(Batch { missed: 0, events });
    }
    let query = EventQuery { with_audit: true, ..EventQuery::default() };
    let events = files.read(EventIndex::default(), &query).batch.events;
    let found: Vec<_> = events.iter().map(|event| event.index).collect();
    // Four events fill the 4 MiB for unwritten events. The fifth event reports the other three.
    assert_eq!(found, indexes(1..6, 0..1));
    assert_eq!(
        events[4].to_string(),
        r#"audit "missed"  cause="this manager could not write them to its disk" events="3""#
    );
}

#[tokio::test]
async fn entries_that_a_snapshot_replaces_are_reported() {
    let log = EventLog::default();
    record(&log, 1..2);
    log.record_gap();
    record(&log, 9..11);
    // There is one report of the gap among the ordinary events, and one in the audit log.
    let (found, loss_reports) = read_with_losses(&log, "1.1", Audit::Included).await;
    assert_eq!(found, indexes(9..11, BOTH));
    assert_eq!(loss_reports, 2);
}

#[tokio::test]
async fn readers_end_with_the_manager() {
    let log = EventLog::default();
    let mut batches = log.watch(EventQuery::default(), NOW).unwrap();
    log.end();
    assert!(batches.next().await.is_none());
}

/// A node assigns its own indexes: the start time of its daemon, and a running number.
#[test]
fn repeated_events_of_nodes_are_recognized() {
    let log = EventLog::default();
    let node = NodeId::from_number(3);
    let event = |index: &str| Event {
        index: index.parse().unwrap(),
        node: Some(node),
        ..Event::local(NOW, EventKind::Volume, "create", "")
    };
    let count_new = |indexes: &[&str]| {
        let mut events = indexes.iter().map(|index| event(index)).collect();
        log.retain_new(node, &mut events);
        events.len()
    };
    assert_eq!(count_new(&["9.1", "9.2"]), 2);
    log.record(Entry {
        version: Version { index: 1 },
        now: NOW,
        state: &State::default(),
        changes: &[],
        record: EventRecord { events: vec![event("9.1"), event("9.2")], ..EventRecord::default() },
    });
    assert_eq!(count_new(&["9.1", "9.2", "9.3"]), 1);
    assert_eq!(count_new(&["5.1"]), 1, "the clock was set back before the daemon started again");
}
