//! Imports from the files of dockerd.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;

use swarm_volume::{Docker, IfNotEmpty, PluginOptions, VolumeStore};
use tokio_util::sync::CancellationToken;

const CONTAINER: &str = r#"{
    "ID": "0a1b2c3d4e5f6a7b", "Name": "/blog-db-1", "State": {"Running": true, "Pid": 1},
    "Config": {"Labels": {"com.docker.compose.project": "blog"}},
    "MountPoints": {"/db": {"Type": "volume", "Driver": "local", "Name": "db", "RW": true}}
}"#;

fn write(root: &Path, name: &str, text: &str) {
    fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
    fs::write(root.join(name), text).unwrap();
}

#[test]
fn stored_state_of_a_container_only_counts_while_dockerd_runs() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write(root, "containers/0a1b2c3d4e5f6a7b/config.v2.json", CONTAINER);
    write(root, "containers/damaged/config.v2.json", "{");
    write(root, "volumes/metadata.db", "");
    let is_running = || {
        let docker = Docker::at([root.to_owned(), root.join("missing")]).unwrap();
        assert_eq!(docker.containers("shop", "", &BTreeSet::new()).unwrap(), []);
        docker.containers("blog", "", &BTreeSet::new()).unwrap()[0].is_running
    };
    assert!(!is_running());
    let database = File::open(root.join("volumes/metadata.db")).unwrap();
    database.lock().unwrap();
    assert!(is_running());
}

#[test]
fn only_plain_volumes_with_files_have_data() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write(root, "volumes/db/_data/rows", "1");
    write(root, "volumes/nfs/_data/rows", "1");
    write(root, "volumes/nfs/opts.json", r#"{"MountType":"nfs","MountDevice":":/export"}"#);
    fs::create_dir_all(root.join("volumes/empty/_data")).unwrap();
    let docker = Docker::at([root.to_owned()]).unwrap();
    for name in ["db", "nfs", "empty", "missing", "../volumes/db", ""] {
        assert_eq!(docker.has_files(name).unwrap(), name == "db", "{name}");
    }
}

#[tokio::test]
async fn import_is_complete_and_has_the_owners_that_containers_have_seen() {
    if !test_machine::is_root_or_skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("docker/100000.100000");
    write(&root, "volumes/db/_data/rows", &"1".repeat(1 << 20));
    chown(root.join("volumes/db/_data/rows"), Some(100_999), Some(100_033)).unwrap();
    let docker = Docker::at([dir.path().join("docker")]).unwrap();
    let store = VolumeStore::open(&dir.path().join("volumes"), PluginOptions::default()).unwrap();
    let import = |cancel| store.import_from_docker(&docker, "new", "db", IfNotEmpty::Fail, &cancel);

    let cancelled = CancellationToken::new();
    cancelled.cancel();
    import(cancelled).unwrap_err();
    store.get("new").unwrap_err();

    import(CancellationToken::new()).unwrap();
    let copy = store.get("new").unwrap().mountpoint.unwrap().join("rows").metadata().unwrap();
    assert_eq!((copy.len(), copy.uid(), copy.gid()), (1 << 20, 999, 33));
}
