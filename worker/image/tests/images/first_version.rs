//! Images of early releases, which stored neither archives nor manifests.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use image::{Digest, ImageStore, LayerSource, Options};
use serde_json::Value;
use tar::EntryType;

use crate::archives::{Tar, oci_layout};
use crate::{Fixture, is_root_or_skip};

/// Converts a store to the format of those releases.
fn without_archives(fixture: Fixture) -> Fixture {
    let Fixture { store, dir } = fixture;
    drop(store);
    let path = dir.path().join("store");
    let database = path.join("repositories.json");
    let mut json: Value = serde_json::from_slice(&std::fs::read(&database).unwrap()).unwrap();
    json.as_object_mut().unwrap().remove("unsynced");
    for (layer, record) in json["layers"].as_object_mut().unwrap() {
        record.as_object_mut().unwrap().remove("archive");
        let layer = layer.trim_start_matches("sha256:");
        std::fs::remove_file(path.join("layers").join(layer).join("archive")).unwrap();
    }
    for image in json["images"].as_object_mut().unwrap().values_mut() {
        for digest in image["digests"].as_array_mut().unwrap() {
            let digest = digest.as_str().unwrap().trim_start_matches("sha256:");
            std::fs::remove_file(path.join("blobs").join(digest)).unwrap();
        }
    }
    std::fs::write(&database, json.to_string()).unwrap();
    let store = ImageStore::open(&path, Options::default()).unwrap();
    Fixture { store, dir }
}

/// Describes each file below `dir` by its mode, owner, time, xattrs and content.
fn describe_files(dir: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().unwrap();
        let xattr = |name: &str| {
            let mut value = [0; 64];
            let length = rustix::fs::lgetxattr(&path, name, &mut value[..]);
            length.map(|length| value[..length].to_vec()).ok()
        };
        let content = match metadata.file_type() {
            kind if kind.is_dir() => {
                let entries = std::fs::read_dir(&path).unwrap();
                pending.extend(entries.map(|entry| entry.unwrap().path()));
                format!("{:?}", xattr("trusted.overlay.opaque"))
            }
            kind if kind.is_file() => {
                let text = std::fs::read_to_string(&path).unwrap();
                format!("{text} {} {:?}", metadata.nlink(), xattr("security.capability"))
            }
            kind if kind.is_symlink() => format!("{:?}", std::fs::read_link(&path).unwrap()),
            _ => format!("device {}", metadata.rdev()),
        };
        let owner = (metadata.uid(), metadata.gid());
        let name = path.strip_prefix(dir).unwrap().display().to_string();
        // A whiteout is the device 0:0. Its metadata has no meaning.
        let line = if content == "device 0" {
            "whiteout".to_owned()
        } else {
            format!("{:o} {owner:?} {} {content}", metadata.mode(), metadata.mtime())
        };
        found.insert(name, line);
    }
    found
}

/// Two layers with everything that an archive must preserve. `.wh.` starts the name of a whiteout,
/// and PAX records give the next entry a long path or an extended attribute.
fn layers() -> [Vec<u8>; 2] {
    // The file capability `cap_net_raw=ep`.
    let capability = b"\x01\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\x0a\0\0\0";
    let long = format!("{0}/{0}", "d".repeat(80));
    let lower = Tar::new().dir("etc/").file("etc/base", "base").file("gone", "");
    let upper = Tar::new()
        .with("./", EntryType::Directory, b"", |h| h.set_mode(0o711))
        .file(".wh.gone", "")
        .dir("etc/")
        .file("etc/.wh..wh..opq", "")
        .pax(&[("path", long.as_bytes())])
        .file("short", "long name")
        .pax(&[("SCHILY.xattr.security.capability", &capability[..])])
        .with("program", EntryType::Regular, b"#!", |h| {
            h.set_mode(0o4755);
            h.set_uid(7);
        })
        .hardlink("same", "program")
        .symlink("link", "../outside")
        .with("null", EntryType::Char, b"", |h| {
            h.set_device_major(1).unwrap();
            h.set_device_minor(3).unwrap();
        });
    [lower.build(), upper.build()]
}

#[test]
fn images_without_archives_reach_other_nodes() {
    if !is_root_or_skip("images_without_archives_reach_other_nodes") {
        return;
    }
    let [lower, upper] = layers();
    let fixture = Fixture::new();
    let id = fixture.load(&oci_layout("web:1", &[&lower, &upper])).unwrap()[0].id;
    let fixture = without_archives(fixture);
    assert!(fixture.store.upload("web:1").is_err(), "an upload needs archives");
    fixture.store.rebuild_archives().unwrap();

    assert_eq!(fixture.store.resolve("web:1").unwrap(), id, "the ID stays the same");
    // The rebuilt manifest is listed before the original digests, whose documents are lost.
    let digest: Digest = fixture.store.list()[0].digests[0];
    let before = fixture.store_paths();
    fixture.store.rebuild_archives().unwrap();
    let fixture = fixture.restart();
    assert_eq!(fixture.store_paths(), before, "a second rebuild and a restart change no paths");

    // A second node pulls the image.
    let documents = fixture.store.documents(digest, Duration::ZERO).unwrap().unwrap();
    let second = Fixture::new();
    let name = "web:1".parse().unwrap();
    let pull = second.store.pull((*documents).clone(), Some(&name)).unwrap();
    for layer in pull.missing() {
        let archive = fixture.store.open_layer(layer.diff_id, Duration::ZERO).unwrap();
        pull.receive(&layer, LayerSource::Registry, archive.unwrap(), &mut |_| {}).unwrap();
    }
    let received = pull.finish().unwrap();
    // A third node loads it from a saved archive.
    let mut saved = Vec::new();
    fixture.store.save(&["web:1".to_owned()], &mut saved).unwrap();
    let third = Fixture::new();
    assert_eq!(third.load(&saved).unwrap()[0].id, received);

    let expected = fixture.store.layers(&id).unwrap();
    for store in [&second.store, &third.store] {
        assert_eq!(store.config(&received).unwrap(), fixture.store.config(&id).unwrap());
        let layers = store.layers(&received).unwrap();
        assert_eq!(layers.len(), expected.len());
        for (layer, expected) in layers.iter().zip(&expected) {
            assert_eq!(describe_files(layer), describe_files(expected));
        }
    }
}
