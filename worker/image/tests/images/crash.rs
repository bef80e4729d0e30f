//! The store's directory: restarts, crashes, its lock, permissions, and damaged or foreign files.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use failure::chain;
use image::{Error, ImageStore, Options};

use crate::archives::{Tar, oci_layout};
use crate::ignore_progress;

const DATABASE: &str = "repositories.json";

fn open(dir: &Path) -> Result<ImageStore, Error> {
    ImageStore::open(dir, Options::default())
}

fn new_store() -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    (dir, store)
}

fn open_error(dir: &Path) -> Error {
    open(dir).map(drop).unwrap_err()
}

/// Loads an image whose only file has the same name as the image.
fn load(store: &ImageStore, name: &str) -> image::ImageId {
    let layer = Tar::new().file(name, "").build();
    store.load(&oci_layout(name, &[&layer])[..], &mut ignore_progress).unwrap()[0].id
}

fn count_entries(dir: &Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

#[test]
fn images_survive_a_restart() {
    let (dir, store) = new_store();
    let id = load(&store, "web");
    let listed = store.list();
    drop(store);
    let store = open(dir.path()).unwrap();
    assert_eq!(store.list(), listed);
    assert_eq!(store.resolve("web").unwrap(), id);
    assert!(store.layers(&id).unwrap()[0].join("web").exists());
}

#[test]
fn images_are_complete_or_gone_after_a_power_failure() {
    let (dir, store) = new_store();
    let synced = load(&store, "web");
    store.sync().unwrap();
    let unsynced = load(&store, "new");
    drop(store);
    let store = open(dir.path()).unwrap();
    assert_eq!(store.list().len(), 2, "without a reboot, the unsynced image stays");
    drop(store);
    // The database has the boot ID of the unsynced layer. Changing it simulates a reboot.
    let database = dir.path().join(DATABASE);
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let text = std::fs::read_to_string(&database).unwrap();
    assert!(text.contains(boot.trim()));
    std::fs::write(&database, text.replace(boot.trim(), "another")).unwrap();
    let store = open(dir.path()).unwrap();
    let images: Vec<_> = store.list().iter().map(|image| image.id).collect();
    assert_eq!(images, [synced]);
    assert!(store.layers(&unsynced).is_err());
    assert!(store.layers(&synced).unwrap()[0].join("web").exists());
    assert_eq!(count_entries(&dir.path().join("layers")), 1);
}

#[test]
fn only_leftovers_of_a_crash_are_deleted() {
    let (dir, store) = new_store();
    let id = load(&store, "web");
    drop(store);
    // Remains of an interrupted load.
    let unfinished = dir.path().join("tmp/work-123/files");
    std::fs::create_dir_all(&unfinished).unwrap();
    std::fs::write(unfinished.join("0"), "half").unwrap();
    // The cleanup must remove this link without following it.
    std::os::unix::fs::symlink("/", dir.path().join("tmp/link")).unwrap();
    // A layer and a document that the database does not list.
    let stray = image::Digest::of(b"stray").hex();
    std::fs::create_dir_all(dir.path().join("layers").join(&stray).join("diff/a")).unwrap();
    std::fs::write(dir.path().join("blobs").join(&stray), "{}").unwrap();
    let store = open(dir.path()).unwrap();
    assert_eq!(count_entries(&dir.path().join("tmp")), 0);
    assert_eq!(count_entries(&dir.path().join("layers")), 1);
    assert_eq!(count_entries(&dir.path().join("blobs")), 2, "configuration and manifest");
    assert!(store.layers(&id).unwrap()[0].join("web").exists());
}

#[test]
fn the_store_is_locked_by_one_process() {
    let (dir, store) = new_store();
    let error = open_error(dir.path());
    assert!(error.to_string().ends_with("is in use by another process"), "{error}");
    let clone = store.clone();
    drop(store);
    assert!(open(dir.path()).is_err(), "a clone keeps the lock");
    drop(clone);
    assert!(open(dir.path()).is_ok());
}

#[test]
fn only_the_owner_can_enter() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a/store");
    let store = open(&path).unwrap();
    load(&store, "web");
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    for part in ["", "layers", "blobs", "tmp"] {
        assert_eq!(mode(&path.join(part)), 0o700, "{part}");
    }
    assert_eq!(mode(&path.join(DATABASE)), 0o600);
}

#[test]
fn the_database_of_a_newer_release_is_not_changed() {
    let text = r#"{"version": 9, "other": 1}"#;
    let (dir, store) = new_store();
    load(&store, "web");
    drop(store);
    let database = dir.path().join(DATABASE);
    std::fs::write(&database, text).unwrap();
    let error = chain(&open_error(dir.path()));
    assert!(error.contains("has version 9, this release reads up to 1"), "{error}");
    assert_eq!(std::fs::read_to_string(&database).unwrap(), text);
    assert_eq!(count_entries(&dir.path().join("layers")), 1, "layers are left alone as well");
}

#[test]
fn a_damaged_database_is_set_aside() {
    for text in ["", "{", r#"{"version":1,"names":{"Bad Name":"x"},"images":{},"layers":{}}"#] {
        let (dir, store) = new_store();
        let id = load(&store, "web");
        // A running container has the layer open in the same way.
        let layer = std::fs::File::open(&store.layers(&id).unwrap()[0]).unwrap();
        let has_file = || rustix::fs::statat(&layer, "web", rustix::fs::AtFlags::empty()).is_ok();
        drop(store);
        std::fs::write(dir.path().join(DATABASE), text).unwrap();
        let store = open(dir.path()).unwrap();
        assert!(store.list().is_empty() && has_file());
        assert_eq!(std::fs::read_to_string(dir.path().join("repositories.damaged")).unwrap(), text);
        assert_eq!(load(&store, "web"), id);
        store.remove_damaged_layers();
        assert!(!has_file() && store.layers(&id).unwrap()[0].join("web").exists());
    }
}

#[test]
fn an_image_with_a_damaged_configuration_can_be_fetched_again() {
    let (dir, store) = new_store();
    let damaged = load(&store, "web");
    let intact = load(&store, "other");
    drop(store);
    std::fs::write(dir.path().join("blobs").join(damaged.0.hex()), "").unwrap();
    drop(open(dir.path()).unwrap());
    let store = open(dir.path()).unwrap();
    assert!(store.resolve("web").is_err() && store.layers(&intact).is_ok());
    assert_eq!(load(&store, "web"), damaged);
    assert!(store.config(&damaged).is_ok() && store.layers(&damaged).is_ok());
}

#[test]
fn deleted_layers_are_restored_by_the_next_load() {
    let (_dir, store) = new_store();
    let id = load(&store, "web");
    let path = store.layers(&id).unwrap().remove(0);
    std::fs::remove_dir_all(path.parent().unwrap()).unwrap();
    let error = store.layers(&id).unwrap_err();
    assert!(matches!(error, Error::LayerMissing { .. }), "{error:?}");
    assert_eq!(load(&store, "web"), id);
    assert_eq!(store.layers(&id).unwrap(), [path]);
}

#[test]
fn a_load_is_undone_if_the_database_cannot_be_written() {
    let (dir, store) = new_store();
    // Makes writing the database fail: even root cannot replace a directory by a file.
    let database = dir.path().join(DATABASE);
    std::fs::create_dir(&database).unwrap();
    let archive = oci_layout("web", &[&Tar::new().file("x", "").build()]);
    let error = store.load(&archive[..], &mut ignore_progress).unwrap_err();
    assert!(error.to_string().contains("could not replace"), "{error}");
    assert!(store.list().is_empty());
    for part in ["layers", "blobs", "tmp"] {
        assert_eq!(count_entries(&dir.path().join(part)), 0, "{part}");
    }
    // The store is still usable.
    std::fs::remove_dir(&database).unwrap();
    load(&store, "web");
}

#[test]
fn foreign_directories_are_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("tmp")).unwrap();
    std::fs::write(dir.path().join("tmp/letter"), "dear").unwrap();
    // A symbolic link with the name of the lock file does not make the directory a store.
    std::os::unix::fs::symlink("elsewhere", dir.path().join("images.lock")).unwrap();
    let error = open_error(dir.path());
    assert!(error.to_string().ends_with("is not empty and not an image store"), "{error}");
    assert!(dir.path().join("tmp/letter").exists());
    assert_eq!(count_entries(dir.path()), 2, "nothing was added");
}
