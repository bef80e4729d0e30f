//! The volume store: creation, use and removal, also with plugins and after crashes. Opening the
//! store again is a restart of the daemon.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use swarm_volume::{Error, HasRun, NewVolume, PluginOptions, VolumeRequest, VolumeStore};
use types::TaskId;
use types::volume::{ANONYMOUS_LABEL, DriverConfig};

/// The name that requests an anonymous volume.
const ANONYMOUS: &str = "";

pub(crate) fn open(dir: &Path) -> VolumeStore {
    let plugins = PluginOptions {
        dir: dir.join("plugins"),
        spec_dirs: vec![dir.join("specs")],
        ..PluginOptions::default()
    };
    VolumeStore::open(&dir.join("volumes"), plugins).unwrap()
}

pub(crate) fn new_store() -> (tempfile::TempDir, VolumeStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (dir, store)
}

pub(crate) fn named(name: &str) -> NewVolume {
    NewVolume { name: name.to_owned(), ..NewVolume::default() }
}

fn names(store: &VolumeStore) -> Vec<String> {
    store.list().into_iter().map(|summary| summary.volume.name).collect()
}

fn request(name: &str) -> VolumeRequest {
    VolumeRequest { target: "/data".to_owned(), name: name.to_owned(), ..VolumeRequest::default() }
}

/// Requests a volume of the plugin `remote`.
fn remote_request() -> VolumeRequest {
    let mut media = request("media");
    media.options.driver_config.name = "remote".to_owned();
    media
}

fn release_all(store: &VolumeStore) {
    store.retain(|_task| false).unwrap();
}

#[tokio::test]
async fn volumes_are_created_changed_and_removed_durably() {
    let (dir, store) = new_store();
    let labels = [("team".to_owned(), "shop".to_owned())].into();
    let created = store.create(NewVolume { labels, ..named("db") }).await.unwrap();
    assert_eq!(store.create(named("db")).await.unwrap(), created, "the same volume");
    let with_options = NewVolume {
        driver: DriverConfig {
            name: "local".to_owned(),
            options: [("type", "tmpfs"), ("device", "tmpfs")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        },
        ..named("db")
    };
    let refused = store.create(with_options).await.unwrap_err();
    assert!(matches!(refused, Error::Exists { .. }), "{refused}");
    let anonymous = store.create(named(ANONYMOUS)).await.unwrap();
    assert_eq!(anonymous.name.len(), 64, "hexadecimal digits, as in Docker");
    assert!(anonymous.labels.contains_key(ANONYMOUS_LABEL));
    let added = [("owner".to_owned(), "ops".to_owned())].into();
    let removed = ["team".to_owned()];
    store.update_labels("db", &removed, added).unwrap();

    let store = open(dir.path());
    let volume = store.get("db").unwrap().volume;
    assert_eq!(volume.labels.into_iter().collect::<Vec<_>>(), [("owner".into(), "ops".into())]);
    assert_eq!(volume.created_at, created.created_at);
    for name in ["db", &anonymous.name] {
        store.remove(name).await.unwrap();
        assert!(matches!(store.remove(name).await, Err(Error::Unknown(_))));
    }
    assert!(names(&open(dir.path())).is_empty());
    for name in ["..", "a/b", ".tasks"] {
        assert!(matches!(store.create(named(name)).await, Err(Error::InvalidName(_))));
    }
}

#[tokio::test]
async fn volume_in_use_is_not_removed() {
    let (dir, store) = new_store();
    let task = TaskId::from_number(1);
    store.attach(task, "db.1", &[request("db")]).await.unwrap();
    store.complete(task).unwrap(); // The container was created.
    let refused = store.remove("db").await.unwrap_err();
    let expected = "volume db is in use by task db.1: scale its service to 0 or remove it, and wait for the task";
    assert_eq!(refused.to_string(), expected);

    // The next daemon learns about the container from its record.
    let store = open(dir.path());
    store.restore(task, "db.1".to_owned(), vec!["db".to_owned()], HasRun::Possibly);
    store.retain(|known| known == task).unwrap();
    store.remove("db").await.unwrap_err();
    release_all(&store);
    store.remove("db").await.unwrap();
}

#[tokio::test]
async fn only_one_container_copies_files_of_its_image() {
    let (_dir, store) = new_store();
    let first = TaskId::from_number(1);
    let second = TaskId::from_number(2);
    let mounts = store.attach(first, "db.1", &[request("db")]).await.unwrap();
    assert!(mounts[0].copy);
    let busy = store.attach(second, "db.2", &[request("db")]).await.unwrap_err();
    assert!(busy.is_temporary());
    let expected = "volume db is busy: task db.1 copies the files of its image to it";
    assert_eq!(busy.to_string(), expected);
    std::fs::write(store.get("db").unwrap().mountpoint.unwrap().join("file"), "").unwrap();
    store.complete(first).unwrap();
    let mounts = store.attach(second, "db.2", &[request("db")]).await.unwrap();
    assert!(!mounts[0].copy, "it has files now");
}

/// A container writes to an empty volume while the creation of another one, which copies the files
/// of its image to it, fails.
#[tokio::test]
async fn interrupted_copy_keeps_files_of_programs() {
    for writes_first in [true, false] {
        let (dir, store) = new_store();
        let [failing_task, writing_task, later_task] = [1, 2, 3].map(TaskId::from_number);
        let mut without_copy = [request("db")];
        without_copy[0].options.no_copy = true;
        for is_writer in [writes_first, !writes_first] {
            if is_writer {
                store.attach(writing_task, "web.1", &without_copy).await.unwrap();
                store.complete(writing_task).unwrap();
            } else {
                let mounts = store.attach(failing_task, "job.1", &[request("db")]).await;
                assert!(mounts.unwrap()[0].copy);
            }
        }
        let file = store.get("db").unwrap().mountpoint.unwrap().join("file");
        std::fs::write(&file, "x").unwrap();
        store.release(failing_task).unwrap();

        // The machine restarts.
        let store = open(dir.path());
        let mounts = store.attach(later_task, "web.1", &[request("db")]).await;
        assert!(!mounts.unwrap()[0].copy && file.exists(), "{writes_first}");
    }
}

/// Starts a plugin that accepts everything, unless its name is `broken`. Returns the methods of the
/// requests that it receives.
fn start_plugin(dir: &Path, name: &str) -> Arc<Mutex<Vec<String>>> {
    std::fs::create_dir_all(dir.join("plugins")).unwrap();
    let socket = dir.join(format!("plugins/{name}.sock"));
    let listener = UnixListener::bind(socket).unwrap();
    let requests = Arc::new(Mutex::new(vec![]));
    let received = Arc::clone(&requests);
    let is_broken = name == "broken";
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut buffer = [0; 4096];
            let size = stream.read(&mut buffer).unwrap();
            // The request starts like `POST /VolumeDriver.Get HTTP/1.1`.
            let request = String::from_utf8_lossy(&buffer[..size]);
            let method = request.split([' ', '/']).nth(2).unwrap_or_default();
            received.lock().push(method.to_owned());
            // The plugin already has the volume `old`. Its responses mix the case of keys and
            // contain `null`, which Go's decoder accepts.
            let body = match method {
                "VolumeDriver.Get" | "VolumeDriver.List" if is_broken => r#"{"Err":"no storage"}"#,
                "VolumeDriver.Get" if request.contains("\"old\"") => {
                    r#"{"volume":{"name":"old"},"Err":null}"#
                }
                "VolumeDriver.List" => r#"{"Volumes":[{"Name":"old"}],"Capabilities":null}"#,
                _ => r#"{"implements":["VolumeDriver"],"Mountpoint":"/srv"}"#,
            };
            let head = "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n";
            stream.write_all((head.to_owned() + body).as_bytes()).unwrap();
        }
    });
    requests
}

async fn until_received(requests: &Mutex<Vec<String>>, method: &str) {
    let is_received = || requests.lock().iter().any(|request| request == method);
    let polling = async {
        while !is_received() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.unwrap();
}

#[tokio::test]
async fn pruning_keeps_volumes_that_other_machines_may_use() {
    let dir = tempfile::tempdir().unwrap();
    let requests = start_plugin(dir.path(), "remote");
    let store = open(dir.path());
    let nfs = [("type", "nfs"), ("device", "192.0.2.9:/srv")];
    let bind = [("type", "none"), ("o", "bind"), ("device", "/srv")];
    for (name, driver, options) in [
        ("idle", "local", &[][..]),
        ("used", "local", &[]),
        ("of-plugin", "remote", &[]),
        ("nfs", "local", &nfs),
        ("bind", "local", &bind),
    ] {
        let options = options.iter().map(|&(key, value)| (key.into(), value.into()));
        let driver = DriverConfig { name: driver.to_owned(), options: options.collect() };
        let volume = NewVolume { driver, ..named(name) };
        store.create(volume).await.unwrap();
    }
    store.restore(TaskId::from_number(1), "db.1".into(), vec!["used".into()], HasRun::Possibly);
    let (removed, _bytes) = store.prune(names(&store)).await.unwrap();
    assert_eq!(Vec::from_iter(removed.iter().map(|volume| &volume.name)), ["idle"]);
    assert_eq!(names(&store), ["bind", "nfs", "of-plugin", "used"]);
    let requests = requests.lock();
    assert!(!requests.iter().any(|method| method.ends_with("Remove")));
}

/// Plugins count how often a volume is mounted, and do not remove it before the count is 0.
#[tokio::test]
async fn volume_that_a_task_uses_twice_is_mounted_once() {
    let dir = tempfile::tempdir().unwrap();
    let requests = start_plugin(dir.path(), "remote");
    let store = open(dir.path());
    let first = remote_request();
    let second = VolumeRequest { target: "/copy".to_owned(), ..first.clone() };
    let task = TaskId::from_number(1);
    let mounts = store.attach(task, "web.1", &[first, second]).await;
    assert_eq!(mounts.unwrap().len(), 2);
    store.release(task).unwrap();
    until_received(&requests, "VolumeDriver.Unmount").await;
    let requests = requests.lock();
    let mounts = requests.iter().filter(|request| *request == "VolumeDriver.Mount");
    assert_eq!(mounts.count(), 1);
}

/// The daemon crashes between the mount and the creation of the container.
#[tokio::test]
async fn repeated_mount_is_preceded_by_an_unmount() {
    let dir = tempfile::tempdir().unwrap();
    let requests = start_plugin(dir.path(), "remote");
    let task = TaskId::from_number(1);
    for _ in 0..2 {
        let store = open(dir.path());
        store.attach(task, "web.1", &[remote_request()]).await.unwrap();
    }
    let requests = requests.lock();
    let received =
        requests.iter().filter(|method| method.ends_with("Mount") || method.ends_with("Unmount"));
    let expected = ["Mount", "Unmount", "Mount"].map(|method| format!("VolumeDriver.{method}"));
    assert!(received.eq(&expected), "{requests:?}");
}

/// A container that restarts has the same ID, so a late unmount would remove its new mount.
#[tokio::test]
async fn unmount_precedes_the_next_mount_and_the_removal() {
    let dir = tempfile::tempdir().unwrap();
    let requests = start_plugin(dir.path(), "remote");
    let store = open(dir.path());
    let task = TaskId::from_number(1);
    for _ in 0..2 {
        store.attach(task, "web", &[remote_request()]).await.unwrap();
        store.unmount(task);
    }
    store.release(task).unwrap();
    assert!(matches!(store.remove("media").await, Err(Error::OfPlugin(_))));
    store.force_removal("media").await.unwrap();
    let requests = requests.lock();
    let expected = ["Mount", "Unmount", "Mount", "Unmount", "Remove"]
        .map(|method| format!("VolumeDriver.{method}"));
    assert!(requests.ends_with(&expected), "{requests:?}");
}

/// A plugin can be down when a task ends. Without a later unmount, no other node could mount.
#[tokio::test]
async fn next_daemon_repeats_a_failed_unmount() {
    let dir = tempfile::tempdir().unwrap();
    let requests = start_plugin(dir.path(), "remote");
    let store = open(dir.path());
    let task = TaskId::from_number(1);
    store.attach(task, "web.1", &[remote_request()]).await.unwrap();
    let [socket, aside] = ["remote.sock", "off"].map(|name| dir.path().join("plugins").join(name));
    std::fs::rename(&socket, &aside).unwrap();
    tokio::time::pause();
    store.release(task).unwrap();
    // Longer than all attempts to unmount, which fail without the socket.
    tokio::time::sleep(Duration::from_secs(3600)).await;
    tokio::time::resume();
    std::fs::rename(&aside, &socket).unwrap();

    let store = open(dir.path());
    release_all(&store);
    until_received(&requests, "VolumeDriver.Unmount").await;
}

/// A crash can leave a volume that is being created (`.new`) or removed (`.trash`).
#[tokio::test]
async fn leftovers_are_ignored_and_damaged_or_newer_metadata_is_detected() {
    let (dir, store) = new_store();
    store.create(named("db")).await.unwrap();
    let volumes = dir.path().join("volumes");
    std::fs::write(store.get("db").unwrap().mountpoint.unwrap().join("file"), "x").unwrap();
    std::fs::create_dir_all(volumes.join(".new/data")).unwrap();
    std::fs::create_dir_all(volumes.join(".trash/1/data")).unwrap();
    let task = TaskId::from_number(1);
    store.attach(task, "web.1", &[request(ANONYMOUS)]).await.unwrap();

    let store = open(dir.path());
    assert_eq!(names(&store).len(), 2, "the task may still exist");
    release_all(&store);
    assert_eq!(names(&store), ["db"]);

    std::fs::write(volumes.join("db/volume.json"), "{").unwrap();
    let store = open(dir.path());
    let data = store.get("db").unwrap().mountpoint.unwrap();
    assert!(data.join("file").exists(), "files are more important than labels");
    drop(store);

    std::fs::write(volumes.join("db/volume.json"), r#"{"version":2}"#).unwrap();
    let newer = VolumeStore::open(&volumes, PluginOptions::default()).err();
    assert!(matches!(newer, Some(Error::Newer(_))), "{newer:?}");
}

#[tokio::test]
async fn volumes_of_earlier_versions_open() {
    // Each directory is a copy of the files that an earlier release has written.
    for (version, dir) in stored::copies(&["manager/state/volumes"]) {
        let text = std::fs::read(dir.path().join("volumes/vol1/volume.json")).unwrap();
        let volume = open(dir.path()).get("vol1").unwrap().volume;
        let old: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let ignored = [];
        let lost = stored::lost_fields(&old, &serde_json::to_value(volume).unwrap(), &ignored);
        assert!(lost.is_empty(), "{version}: {lost:?}");
    }
}

#[tokio::test]
async fn volume_that_a_plugin_already_has_is_used() {
    let dir = tempfile::tempdir().unwrap();
    let requests = start_plugin(dir.path(), "hidden");
    let socket = dir.path().join("socket");
    std::fs::rename(dir.path().join("plugins/hidden.sock"), &socket).unwrap();
    std::fs::create_dir(dir.path().join("specs")).unwrap();
    // Only this spec file names the socket. It has a byte order mark and a Windows line ending.
    let spec = format!("\u{feff}unix://{}\r\n", socket.display());
    std::fs::write(dir.path().join("specs/san.spec"), spec).unwrap();

    let store = open(dir.path());
    assert_eq!(store.drivers(), ["local", "san"]);
    assert_eq!(store.of_plugins_only().await[0].volume.name, "old");
    assert_eq!(store.create(named("old")).await.unwrap().driver, "san");
    assert_eq!(store.create(named("other")).await.unwrap().driver, "local");
    assert!(store.of_plugins_only().await.is_empty());
    assert!(!requests.lock().contains(&"VolumeDriver.Create".to_owned()));

    store.remove("other").await.unwrap();
    assert_eq!(store.removed().all, ["other"]);
    store.create(named("other")).await.unwrap();
    assert!(store.removed().all.is_empty());
}

#[tokio::test]
async fn silent_plugin_does_not_cause_an_empty_volume() {
    let (dir, store) = new_store();
    let socket = dir.path().join("plugins/san.sock");
    std::fs::create_dir(dir.path().join("plugins")).unwrap();
    drop(UnixListener::bind(&socket).unwrap());
    let task = TaskId::from_number(1);
    let waiting = store.attach(task, "db.1", &[request("old")]).await.unwrap_err();
    assert!(waiting.is_temporary() && waiting.to_string().contains("plugin san"), "{waiting}");
    store.adopt("old").await.unwrap();
    assert!(names(&store).is_empty());

    let (created, warning) = store.create_for_user(named("new")).await.unwrap();
    assert_eq!(created.driver, "local");
    assert!(warning.unwrap().contains("volume new starts empty, but plugin san"));

    // No plugin can have these volumes.
    let driver = DriverConfig { name: "local".to_owned(), ..DriverConfig::default() };
    store.create(NewVolume { driver, ..named("cache") }).await.unwrap();
    store.create(named(ANONYMOUS)).await.unwrap();

    std::fs::remove_file(socket).unwrap();
    start_plugin(dir.path(), "san");
    store.attach(task, "db.1", &[request("old")]).await.unwrap();
    assert_eq!(store.get("old").unwrap().volume.driver, "san");
}

#[tokio::test]
async fn error_of_a_plugin_does_not_cause_an_empty_volume() {
    let (dir, store) = new_store();
    start_plugin(dir.path(), "broken");
    let attached = store.attach(TaskId::from_number(1), "db.1", &[request("old")]).await;
    let waiting = attached.unwrap_err();
    assert!(waiting.is_temporary() && waiting.to_string().contains("plugin broken"), "{waiting}");
    assert!(names(&store).is_empty());
}

#[tokio::test]
async fn removals_are_reported_after_a_restart() {
    let (dir, store) = new_store();
    for name in ["gone", "again"] {
        store.create(named(name)).await.unwrap();
        store.remove(name).await.unwrap();
    }
    drop(store);
    let restarted = open(dir.path());
    assert!(restarted.list().is_empty());
    assert_eq!(restarted.removed().all, ["gone", "again"]);

    // The loss of a new volume with an old name is no removal.
    restarted.create(named("again")).await.unwrap();
    assert_eq!(restarted.removed().all, ["gone"]);
    drop(restarted);
    std::fs::remove_dir_all(dir.path().join("volumes/again")).unwrap();
    assert_eq!(open(dir.path()).removed().all, ["gone"]);
}
