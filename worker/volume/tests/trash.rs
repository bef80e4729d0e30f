//! The trash: what it keeps, restores, its clock, crashes, and full disks. Opening the store again
//! is a restart of the daemon.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use swarm_volume::{Error, IfNotEmpty, NewVolume, VolumeRequest, VolumeStore};
use test_machine::disk::{Disk, FileSystem};
use test_machine::eventually;
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::volume_trash::{Disposal, RestoreMode, TRASH_RETENTION, TrashEntry, TrashReason};
use types::{TaskId, Timestamp};

use crate::store::{named, new_store, open};

const MIB: usize = 1 << 20;
const YEAR_NANOS: u64 = 365 * 24 * 3600 * 1_000_000_000;

fn file_of(store: &VolumeStore, name: &str) -> PathBuf {
    store.get(name).unwrap().mountpoint.unwrap().join("rows")
}

fn read(store: &VolumeStore, name: &str) -> String {
    fs::read_to_string(file_of(store, name)).unwrap()
}

async fn create(store: &VolumeStore, new: NewVolume, rows: &str) -> String {
    let name = store.create(new).await.unwrap().name;
    fs::write(file_of(store, &name), rows).unwrap();
    name
}

/// Creates a volume with a file, removes it, and returns the ID of its entry.
async fn remove_new(store: &VolumeStore, new: NewVolume, rows: &str) -> String {
    let name = create(store, new, rows).await;
    id_of(store.remove(&name).await.unwrap().disposal)
}

fn id_of(disposal: Disposal) -> String {
    let Disposal::InTrash(id) = disposal else { panic!("{disposal:?}") };
    id
}

fn of_stack(name: &str, stack: &str) -> NewVolume {
    NewVolume { labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(), ..named(name) }
}

fn entries(store: &VolumeStore) -> Vec<TrashEntry> {
    store.list_trash(None).entries
}

fn names(store: &VolumeStore) -> Vec<String> {
    entries(store).into_iter().map(|entry| entry.volume).collect()
}

fn edit_json(path: &Path, change: impl FnOnce(&mut Value)) {
    let mut value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    change(&mut value);
    fs::write(path, value.to_string()).unwrap();
}

fn request(name: &str) -> VolumeRequest {
    VolumeRequest { target: "/data".to_owned(), name: name.to_owned(), ..VolumeRequest::default() }
}

#[tokio::test]
async fn removed_and_replaced_data_comes_back() {
    let (dir, store) = new_store();
    let first = remove_new(&store, of_stack("db", "shop"), "first").await;
    assert_eq!(store.removed().all, ["db"]);
    let store = open(dir.path());
    store.restore_entry(&first, RestoreMode::Fail, None, None).unwrap();
    assert_eq!(store.get("db").unwrap().volume.labels[STACK_LABEL], "shop");
    assert!(store.removed().all.is_empty() && entries(&store).is_empty());
    assert!(store.describe()[0].imported_at.is_set(), "it ends the state `missing`");
    assert!(store.get("db").unwrap().volume.is_kept(), "a service may be waiting for it");

    let mut archive = vec![];
    store.begin_export("db").unwrap().write(None, &mut archive).unwrap();
    fs::write(file_of(&store, "db"), "second").unwrap();
    let import = store.begin_import("db", IfNotEmpty::Replace).unwrap();
    let second = id_of(import.read(&*archive).unwrap());
    let store = open(dir.path());
    assert_eq!(read(&store, "db"), "first");
    let refused = store.restore_entry(&second, RestoreMode::Fail, None, None);
    assert!(matches!(refused, Err(Error::NotEmpty(_))), "{refused:?}");
    let restored = store.restore_entry(&second, RestoreMode::Replace, None, None).unwrap();
    let replaced = id_of(restored.replaced);

    let store = open(dir.path());
    assert_eq!(entries(&store)[0].reason, TrashReason::ReplacedByRestore);
    let invalid = store.restore_entry(&replaced, RestoreMode::Fail, Some("../db"), None);
    assert!(matches!(invalid, Err(Error::InvalidName(_))), "{invalid:?}");
    store.restore_entry(&replaced, RestoreMode::Fail, Some("old"), None).unwrap();
    assert_eq!([read(&store, "old"), read(&store, "db")], ["first", "second"]);
    assert!(entries(&open(dir.path())).is_empty());
}

#[tokio::test]
async fn restore_needs_an_unused_volume_and_takes_the_entry() {
    let (dir, store) = new_store();
    let id = remove_new(&store, named("db"), "old").await;
    store.create(named("db")).await.unwrap();
    let task = TaskId::from_number(1);
    store.attach(task, "db.1", &[request("db")]).await.unwrap();
    let restore = |store: &VolumeStore| store.restore_entry(&id, RestoreMode::Fail, None, None);
    assert!(matches!(restore(&store), Err(Error::InUse { .. })));
    store.unmount(task);
    assert_eq!(restore(&store).unwrap().replaced, Disposal::NothingKept, "it was empty");

    let store = open(dir.path());
    assert!(entries(&store).is_empty());
    store.attach(task, "db.1", &[request("db")]).await.unwrap();
    assert!(matches!(restore(&open(dir.path())), Err(Error::NoEntry(_))));
    assert_eq!(read(&store, "db"), "old");
}

#[tokio::test]
async fn empty_volumes_and_new_ones_of_passing_containers_are_deleted_at_once() {
    let now = Timestamp::now().0;
    // The time of creation in the future is that of a wrong clock.
    for (created_at, is_kept) in [(now, false), (now - YEAR_NANOS, true), (now + YEAR_NANOS, true)]
    {
        let (dir, store) = new_store();
        store.create(named("empty")).await.unwrap();
        assert_eq!(store.remove("empty").await.unwrap().disposal, Disposal::NothingKept);
        let name = create(&store, named(""), "rows").await;
        let metadata = store.root().join(&name).join("volume.json");
        edit_json(&metadata, |volume| volume["created_at"] = created_at.into());
        let store = open(dir.path());
        store.clean_up(&name).await.unwrap();
        assert_eq!(names(&store), Vec::from_iter(is_kept.then_some(name)), "{created_at}");
    }
}

#[tokio::test]
async fn new_unnamed_volume_is_kept_if_a_user_removes_it() {
    let (_dir, store) = new_store();
    remove_new(&store, named(""), "rows").await;
    let name = create(&store, named(""), "rows").await;
    store.remove_unowned(&name).await.unwrap();
    assert_eq!(entries(&store).len(), 2);
}

#[tokio::test]
async fn only_running_time_expires_an_entry() {
    let (dir, store) = new_store();
    let old = remove_new(&store, named("old"), "rows").await;
    let kept = store.root().join(".kept");
    // This is how the record looks once the date is decades ahead.
    let record = kept.join(old).join("entry.json");
    edit_json(&record, |record| record["entry"]["created_at"] = json!(Timestamp::from_secs(1)));
    let after = |clock: String| {
        fs::write(kept.join("clock.json"), clock).unwrap();
        let store = open(dir.path());
        store.expire_trash().unwrap();
        store
    };
    let hour = Duration::from_hours(1);
    let store = after(json!(TRASH_RETENTION.saturating_sub(hour)).to_string());
    remove_new(&store, named("new"), "rows").await;
    let store = after("damaged".to_owned());
    assert_eq!(names(&store), ["old", "new"]);
    assert!(entries(&store)[0].age > TRASH_RETENTION / 2, "the newest entry sets the clock");
    assert_eq!(names(&after(json!(TRASH_RETENTION + hour).to_string())), ["new"]);
}

/// Each case is the state that a crash or a damaged file leaves.
#[tokio::test]
async fn crash_loses_neither_a_volume_nor_an_entry() {
    let (dir, store) = new_store();
    let kept = store.root().join(".kept");
    let id = remove_new(&store, named("db"), "entry").await;
    let damaged = remove_new(&store, named("other"), "damaged").await;
    create(&store, named("db"), "present").await;
    // A removal or a restore has written its records, and has not renamed anything.
    let record = fs::read(kept.join(&id).join("entry.json")).unwrap();
    fs::write(store.root().join("db/entry.json"), &record).unwrap();
    // The entry for the volume of a task still lacks the files.
    fs::create_dir(kept.join("task")).unwrap();
    fs::write(kept.join("task/entry.json"), &record).unwrap();
    // A restore has replaced an empty volume, and has not deleted it.
    fs::create_dir_all(kept.join("empty/data")).unwrap();
    for file in ["entry.json", "volume.json"] {
        fs::write(kept.join(&damaged).join(file), "\0").unwrap();
    }

    let store = open(dir.path());
    let mut listed = names(&store);
    listed.sort();
    assert_eq!(listed, ["db".to_owned(), format!("unknown-{damaged}")]);
    store.restore_entry(&damaged, RestoreMode::Fail, Some("found"), None).unwrap();
    let replaced = store.restore_entry(&id, RestoreMode::Replace, None, None).unwrap().replaced;
    let store = open(dir.path());
    store.restore_entry(&id_of(replaced), RestoreMode::Fail, Some("later"), None).unwrap();
    let rows = ["found", "db", "later"].map(|name| read(&store, name));
    assert_eq!(rows, ["damaged", "entry", "present"]);
}

#[tokio::test]
async fn deployer_only_reaches_the_entries_and_names_of_its_stacks() {
    let (_dir, store) = new_store();
    let own = remove_new(&store, of_stack("shop_db", "shop"), "own").await;
    let other = remove_new(&store, of_stack("shop_x_db", "shop_x"), "other").await;
    let plain = remove_new(&store, named("shop_plain"), "plain").await;
    create(&store, named("shop_taken"), "taken").await;
    let deployer = Confinement { stacks: vec!["shop".to_owned()], ..Confinement::default() };
    let listing = store.list_trash(Some(&deployer));
    assert!(listing.entries.len() == 1 && listing.volumes.is_empty(), "{listing:?}");
    for (id, name, is_allowed) in [
        (&other, Some("shop_new"), false),
        (&plain, None, false),
        (&own, Some("blog_db"), false),
        (&own, Some("shop_x_db"), false),
        (&own, Some("shop_taken"), false),
        (&own, Some("shop_old"), true),
    ] {
        let restored = store.restore_entry(id, RestoreMode::Replace, name, Some(&deployer));
        assert_eq!(restored.is_ok(), is_allowed, "{name:?}: {restored:?}");
    }
}

#[tokio::test]
async fn external_volume_outlives_the_stack_that_has_created_it() {
    let mut declared = request("db");
    declared.options.labels = of_stack("db", "shop").labels;
    let external = request("db");
    for (mounts, stays) in [
        (vec![("shop", &external)], true),
        (vec![("blog", &external)], false),
        (vec![("shop", &external), ("shop", &declared)], false),
    ] {
        let (dir, store) = new_store();
        store.create(of_stack("db", "shop")).await.unwrap();
        for (stack, mount) in &mounts {
            store.note_declaration(stack, mount);
        }
        let removed = open(dir.path()).remove_of_stack("shop", None).await;
        assert_eq!(removed.is_empty(), stays, "{mounts:?}");
    }
}

fn write_to_db(store: &VolumeStore, bytes: usize) {
    let dir = store.get("db").unwrap().mountpoint.unwrap();
    let mut file = File::create(dir.join(dir.read_dir().unwrap().count().to_string())).unwrap();
    // For a file that grows, XFS takes more space than it needs, until the file is closed.
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes as u64).unwrap();
    file.write_all(&vec![1; bytes]).unwrap();
    // Btrfs only counts the file once it has committed a transaction.
    rustix::fs::syncfs(file).unwrap();
}

/// Writes files into `db` until the disk lacks its reserve.
fn take_reserve(store: &VolumeStore) {
    while let spare_bytes @ 1.. = store.spare_bytes().unwrap() {
        write_to_db(store, usize::try_from(spare_bytes).unwrap().min(16 * MIB) + MIB);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oldest_entries_give_way_on_a_filling_disk() {
    for (kind, size_mib) in
        [(FileSystem::Ext4, 200), (FileSystem::Xfs, 400), (FileSystem::Btrfs, 400)]
    {
        let dir = tempfile::tempdir().unwrap();
        let Some(disk) = Disk::mount(dir.path(), kind, size_mib).unwrap() else { return };
        let store = open(disk.path());
        let mut watcher = tokio::task::JoinSet::new();
        watcher.spawn(store.clone().watch_disk());
        for name in ["first", "second", "third"] {
            remove_new(&store, named(name), &"x".repeat(20 * MIB)).await;
        }
        create(&store, named("db"), "").await;
        rustix::fs::syncfs(File::open(disk.path()).unwrap()).unwrap();
        take_reserve(&store);
        store.keep_reserve().unwrap();
        assert_eq!(names(&store).len(), 3, "{kind:?}: an only copy stays in half of the reserve");
        let most_of_reserve = size_mib as usize * MIB / 18;
        write_to_db(&store, most_of_reserve);
        eventually("a deletion", || Ok(entries(&store).len() < 3)).unwrap();
        store.keep_reserve().unwrap();
        assert_eq!(names(&store), ["second", "third"], "{kind:?}");

        let incoming = store.begin_receive(7, &["new".to_owned()].into()).unwrap();
        assert!(matches!(incoming.check_space(1 << 30), Err(Error::NoSpace { .. })));
        assert_eq!(names(&store).len(), 2, "{kind:?}: their removal would not have helped");
        let free_bytes = || rustix::fs::statvfs(disk.path()).map(|fs| fs.f_bavail * fs.f_frsize);
        let before = free_bytes().unwrap();
        let ids: Vec<String> = entries(&store).into_iter().map(|entry| entry.id).collect();
        assert_eq!(store.delete_entries(&ids).unwrap(), ids);
        eventually("the space", || Ok(free_bytes()? > before + (35 << 20))).unwrap();

        take_reserve(&store);
        write_to_db(&store, most_of_reserve);
        assert!(matches!(store.remove("db").await, Err(Error::NoRoomInTrash(_))), "{kind:?}");
        assert_eq!(store.force_removal("db").await.unwrap().disposal, Disposal::NoRoom);
        watcher.shutdown().await;
    }
}
