//! Moves between two stores, with interruptions and restarts at each step. Opening a store again
//! is a restart, and `settle_move` carries out the managers' decision: `Switched` or `Canceled`.
//! Until then, a fence forbids containers to use either copy.

use std::collections::BTreeSet;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};

use swarm_volume::{Error, IfNotEmpty, NewVolume, PluginOptions, VolumeRequest, VolumeStore};
use types::TaskId;
use types::volume::old_copy_name;
use types::volume_move::{MovePhase, MoveStep};

const MOVE_ID: u64 = 7;
/// The task that uses the volume before the move, and one that starts later.
const FIRST_TASK: u128 = 1;
const NEXT_TASK: u128 = 2;

fn open(dir: &Path) -> VolumeStore {
    let store = VolumeStore::open(&dir.join("volumes"), PluginOptions::default()).unwrap();
    store.set_moves(&[MOVE_ID].into()); // The managers know the move.
    store
}

fn moved_names() -> BTreeSet<String> {
    ["db".to_owned()].into()
}

fn rows_file(store: &VolumeStore, name: &str) -> PathBuf {
    store.get(name).unwrap().mountpoint.unwrap().join("rows")
}

fn request() -> VolumeRequest {
    VolumeRequest { target: "/data".to_owned(), name: "db".to_owned(), ..VolumeRequest::default() }
}

async fn attach(store: &VolumeStore, task: u128) -> Result<(), Error> {
    let mut request = request();
    request.options.no_copy = true; // No image fills the volume.
    store.attach(TaskId::from_number(task), "db.1", &[request]).await.map(drop)
}

/// The directories and stores of the source and the target. `FIRST_TASK` uses `db` on the source.
async fn nodes() -> ([tempfile::TempDir; 2], [VolumeStore; 2]) {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let stores = dirs.each_ref().map(|dir| open(dir.path()));
    attach(&stores[0], FIRST_TASK).await.unwrap();
    std::fs::write(rows_file(&stores[0], "db"), "first").unwrap();
    (dirs, stores)
}

/// Transfers the volume. Its task writes once more after the target has caught up, and then stops.
fn transfer(source: &VolumeStore, target: &VolumeStore) {
    let (reader, writer) = std::io::pipe().unwrap();
    let outgoing = source.begin_send(MOVE_ID, &moved_names()).unwrap();
    let incoming = target.begin_receive(MOVE_ID, &moved_names()).unwrap();
    let stopping_calls = std::cell::Cell::new(0);
    let phase = || {
        if target.describe_moves()[0].step != MoveStep::CaughtUp {
            return Some(MovePhase::Copying);
        }
        // The task stops only at the sixth call, so the source has to wait for it several times.
        stopping_calls.set(stopping_calls.get() + 1);
        if stopping_calls.get() == 6 {
            std::fs::write(rows_file(source, "db"), "final").unwrap();
            source.unmount(TaskId::from_number(FIRST_TASK));
        }
        Some(MovePhase::Stopping)
    };
    std::thread::scope(|scope| {
        let receiving = scope.spawn(|| incoming.receive(BufReader::new(reader)));
        outgoing.send(BufWriter::new(writer), phase).unwrap();
        receiving.join().unwrap().unwrap();
    });
}

// With paused time, an attach does not really wait for the decision.
#[tokio::test(start_paused = true)]
async fn no_copy_is_usable_before_the_decision_also_after_restarts() {
    let (dirs, [source, target]) = nodes().await;
    transfer(&source, &target);
    for store in [source, target, open(dirs[0].path()), open(dirs[1].path())] {
        assert!(attach(&store, NEXT_TASK).await.unwrap_err().is_temporary());
        assert!(store.describe().is_empty());
        store.remove("db").await.unwrap_err();
        store.begin_import("db", IfNotEmpty::Replace).unwrap_err();
        let (pruned, _bytes) = store.prune(vec!["db".to_owned()]).await.unwrap();
        assert!(pruned.is_empty());
    }
}

#[tokio::test]
async fn restarted_node_reports_the_move_that_has_fenced_its_copy() {
    let (dirs, [source, target]) = nodes().await;
    // The daemon registers before it receives its orders.
    let reported_at_start = |dir: &tempfile::TempDir| -> Vec<u64> {
        let store = VolumeStore::open(&dir.path().join("volumes"), PluginOptions::default());
        store.unwrap().describe_moves().iter().map(|report| report.id).collect()
    };
    assert!(reported_at_start(&dirs[1]).is_empty());
    transfer(&source, &target);
    assert_eq!(dirs.each_ref().map(reported_at_start), [[MOVE_ID], [MOVE_ID]]);
}

#[tokio::test]
async fn switch_leaves_the_last_write_on_the_target_and_an_old_copy() {
    let (dirs, [source, target]) = nodes().await;
    transfer(&source, &target);
    // Each node restarts before and after it has carried out the decision.
    for dir in [&dirs[0], &dirs[1], &dirs[0], &dirs[1]] {
        open(dir.path()).settle_move(MOVE_ID, &moved_names(), MovePhase::Switched).unwrap();
    }
    let [source, target] = dirs.each_ref().map(|dir| open(dir.path()));
    assert!(target.get("db").unwrap().volume.is_kept(), "no leader has listed its owners yet");
    attach(&target, NEXT_TASK).await.unwrap();
    assert_eq!(std::fs::read(rows_file(&target, "db")).unwrap(), b"final");
    assert!(source.get("db").is_err());
    let old = old_copy_name("db", MOVE_ID);
    assert_eq!(std::fs::read(rows_file(&source, &old)).unwrap(), b"final");
    source.remove(&old).await.unwrap();
}

/// The move stops the task before its container exists, so the volume has only a part of the image.
#[tokio::test]
async fn target_copies_the_files_of_the_image_that_the_source_has_not_finished() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [source, target] = dirs.each_ref().map(|dir| open(dir.path()));
    let mounts = source.attach(TaskId::from_number(FIRST_TASK), "db.1", &[request()]).await;
    assert!(mounts.unwrap()[0].copy);
    std::fs::write(rows_file(&source, "db"), "first").unwrap();
    transfer(&source, &target);
    target.settle_move(MOVE_ID, &moved_names(), MovePhase::Switched).unwrap();
    let mounts = target.attach(TaskId::from_number(NEXT_TASK), "db.1", &[request()]).await;
    assert!(mounts.unwrap()[0].copy && !rows_file(&target, "db").exists());
}

#[tokio::test]
async fn interrupted_transfer_leaves_only_the_source() {
    let (_dirs, [source, target]) = nodes().await;
    source.unmount(TaskId::from_number(FIRST_TASK));
    let mut sent = vec![];
    let outgoing = source.begin_send(MOVE_ID, &moved_names()).unwrap();
    outgoing.send(&mut sent, || Some(MovePhase::Stopping)).unwrap();
    // Cuts the transfer at many positions. The odd step spreads them over its messages.
    for length in (0..sent.len()).step_by(29) {
        let incoming = target.begin_receive(MOVE_ID, &moved_names()).unwrap();
        // While the transfer is open, the decision must wait.
        let too_early = target.settle_move(MOVE_ID, &moved_names(), MovePhase::Canceled);
        assert!(too_early.unwrap_err().is_temporary());
        incoming.receive(&sent[..length]).unwrap_err();
        target.settle_move(MOVE_ID, &moved_names(), MovePhase::Canceled).unwrap();
        assert!(target.list().is_empty(), "{length}");
    }
    source.settle_move(MOVE_ID, &moved_names(), MovePhase::Canceled).unwrap();
    attach(&source, NEXT_TASK).await.unwrap();
    assert_eq!(std::fs::read(rows_file(&source, "db")).unwrap(), b"first");
}

#[tokio::test]
async fn canceled_move_keeps_a_volume_that_the_target_had() {
    let (_dirs, [_, target]) = nodes().await;
    let own = NewVolume { name: "db".to_owned(), ..NewVolume::default() };
    target.create(own).await.unwrap();
    let refused = target.begin_receive(MOVE_ID, &moved_names());
    assert!(matches!(refused, Err(Error::Occupied(_))), "{refused:?}");
    target.settle_move(MOVE_ID, &moved_names(), MovePhase::Canceled).unwrap();
    target.get("db").unwrap();
}

#[tokio::test]
async fn lack_of_space_is_reported_before_the_first_file() {
    let (_dirs, [_, target]) = nodes().await;
    // A transfer starts with the length of its header, which has the labels of each volume.
    let header = format!(r#"{{"labels":[{{}}],"bytes":{}}}"#, 1_u64 << 60);
    let length = u32::try_from(header.len()).unwrap().to_le_bytes();
    let input = [&length[..], header.as_bytes()].concat();
    let refused = target.begin_receive(MOVE_ID, &moved_names()).unwrap().receive(input.as_slice());
    assert!(matches!(refused, Err(Error::NoSpace { .. })), "{refused:?}");
    assert!(target.list().is_empty());
}

#[tokio::test]
async fn managers_learn_of_a_local_writer_until_it_stops() {
    let (_dirs, [source, _]) = nodes().await;
    let container = TaskId::from_number(FIRST_TASK);
    let is_reported = || source.describe().iter().any(|volume| volume.has_local_writer);
    assert!(!is_reported());
    source.set_local_writes(container, moved_names());
    assert!(is_reported());
    let changes = source.watch();
    source.set_local_writes(container, BTreeSet::new());
    assert!(changes.has_changed().unwrap() && !is_reported());
}

#[tokio::test]
async fn volume_of_a_local_container_stays() {
    let (_dirs, [source, _]) = nodes().await;
    source.mark_local(TaskId::from_number(FIRST_TASK));
    let refused = source.begin_send(MOVE_ID, &moved_names());
    assert!(matches!(refused, Err(Error::InUse { .. })), "{refused:?}");
}

#[tokio::test]
async fn import_removes_the_fence_of_a_forgotten_move() {
    let (dirs, [source, target]) = nodes().await;
    transfer(&source, &target);
    // The managers have forgotten the move.
    source.set_moves(&BTreeSet::new());
    let waiting = attach(&source, NEXT_TASK).await.unwrap_err();
    assert!(waiting.to_string().contains("--replace"), "{waiting}");
    let mut archive = vec![];
    source.begin_export("db").unwrap().write(None, &mut archive).unwrap();
    let import = source.begin_import("db", IfNotEmpty::Replace).unwrap();
    import.read(archive.as_slice()).unwrap();
    for store in [source, open(dirs[0].path())] {
        attach(&store, NEXT_TASK).await.unwrap();
        assert_eq!(std::fs::read(rows_file(&store, "db")).unwrap(), b"final");
    }
}

#[tokio::test]
async fn copy_that_an_import_has_replaced_is_renamed_once_its_task_has_stopped() {
    let (_dirs, [source, _]) = nodes().await;
    // Like a copy that an import has replaced, `db` has no fence. Adding it waits for the task.
    let waiting = source.fence_replaced(MOVE_ID, &moved_names()).unwrap_err();
    assert!(waiting.is_temporary(), "{waiting}");
    source.unmount(TaskId::from_number(FIRST_TASK));
    source.fence_replaced(MOVE_ID, &moved_names()).unwrap();
    source.settle_move(MOVE_ID, &moved_names(), MovePhase::Switched).unwrap();
    assert!(source.get("db").is_err());
    let old = old_copy_name("db", MOVE_ID);
    assert_eq!(std::fs::read(rows_file(&source, &old)).unwrap(), b"first");
}

#[tokio::test]
async fn new_volume_with_the_name_of_a_moved_one_stays() {
    let (_dirs, [source, target]) = nodes().await;
    transfer(&source, &target);
    source.settle_move(MOVE_ID, &moved_names(), MovePhase::Switched).unwrap();
    // A task creates a new, empty `db`, and then the decision is carried out again.
    attach(&source, NEXT_TASK).await.unwrap();
    source.fence_replaced(MOVE_ID, &moved_names()).unwrap();
    source.settle_move(MOVE_ID, &moved_names(), MovePhase::Switched).unwrap();
    source.get("db").unwrap();
}
