//! Images of the first releases, which kept neither manifests nor the tar archives of layers.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::time::Duration;

use image::{Digest, LayerSource};
use serde_json::Value;
use tar::EntryType;

use crate::archives::{Tar, oci_layout};
use crate::{Fixture, STORE, ignore_progress, is_root_or_skip};

/// Converts a store to the format of the first releases, which lacked the field `unsynced` too.
fn without_archives(fixture: Fixture) -> Fixture {
    let Fixture { store, dir } = fixture;
    drop(store);
    let store_dir = dir.path().join(STORE);
    let database = store_dir.join("repositories.json");
    let mut json: Value = serde_json::from_slice(&std::fs::read(&database).unwrap()).unwrap();
    json.as_object_mut().unwrap().remove("unsynced");
    for (layer, record) in json["layers"].as_object_mut().unwrap() {
        record.as_object_mut().unwrap().remove("archive");
        let hex = layer.trim_start_matches("sha256:");
        std::fs::remove_file(store_dir.join("layers").join(hex).join("archive")).unwrap();
    }
    for image in json["images"].as_object_mut().unwrap().values_mut() {
        for manifest_digest in image["digests"].as_array().unwrap() {
            let hex = manifest_digest.as_str().unwrap().trim_start_matches("sha256:");
            std::fs::remove_file(store_dir.join("blobs").join(hex)).unwrap();
        }
    }
    std::fs::write(&database, json.to_string()).unwrap();
    Fixture::open(dir)
}

/// Describes each file below `dir` by its mode, owner, time, xattrs and content.
fn describe_files(dir: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().unwrap();
        let xattr = |name: &str| {
            let mut value = [0; 64];
            let length = rustix::fs::lgetxattr(&path, name, &mut value[..]).ok()?;
            Some(value[..length].to_vec())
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
        let line = if metadata.file_type().is_char_device() && metadata.rdev() == 0 {
            "whiteout".to_owned()
        } else {
            format!("{:o} {owner:?} {} {content}", metadata.mode(), metadata.mtime())
        };
        found.insert(name, line);
    }
    found
}

/// Two layers with everything that an archive must preserve: a whiteout (`.wh.`), an opaque
/// directory (`.wh..wh..opq`), and PAX records for a path beyond tar's 100 bytes and an attribute.
fn layers() -> [Vec<u8>; 2] {
    // The file capability `cap_net_raw=ep`.
    let capability = b"\x01\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\x0a\0\0\0";
    let long_path = format!("{0}/{0}", "d".repeat(80));
    let lower = Tar::new().dir("etc/").file("etc/base", "base").file("gone", "");
    let upper = Tar::new()
        .with("./", EntryType::Directory, b"", |header| header.set_mode(0o711))
        .file(".wh.gone", "")
        .dir("etc/")
        .file("etc/.wh..wh..opq", "")
        .pax(&[("path", long_path.as_bytes())])
        .file("short", "long name")
        .pax(&[("SCHILY.xattr.security.capability", &capability[..])])
        .with("program", EntryType::Regular, b"#!", |header| {
            header.set_mode(0o4755);
            header.set_uid(7);
        })
        .hardlink("same", "program")
        .symlink("link", "../outside")
        .with("null", EntryType::Char, b"", |header| {
            header.set_device_major(1).unwrap();
            header.set_device_minor(3).unwrap();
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
    let original_id = fixture.load(&oci_layout("web:1", &[&lower, &upper])).unwrap()[0].id;
    let fixture = without_archives(fixture);
    assert!(fixture.store.upload("web:1").is_err(), "an upload needs archives");
    fixture.store.rebuild_archives().unwrap();

    assert_eq!(fixture.store.resolve("web:1").unwrap(), original_id, "the ID stays the same");
    // The rebuilt manifest is listed before the original digests, whose documents are lost.
    let digest: Digest = fixture.store.list()[0].digests[0];
    let before = fixture.store_paths();
    fixture.store.rebuild_archives().unwrap();
    let fixture = fixture.restart();
    assert_eq!(fixture.store_paths(), before, "a second rebuild and a restart change no paths");

    // A second node pulls the image.
    let no_wait = Duration::ZERO;
    let documents = fixture.store.documents(digest, no_wait).unwrap().expect("stored");
    let second = Fixture::new();
    let name = "web:1".parse().unwrap();
    let pull = second.store.pull((*documents).clone(), Some(&name)).unwrap();
    for layer in pull.missing() {
        let archive = fixture.store.open_layer(layer.diff_id, no_wait).unwrap().expect("stored");
        pull.receive(&layer, LayerSource::Registry, archive, &mut ignore_progress).unwrap();
    }
    let received_id = pull.finish().unwrap();
    // A third node loads it from a saved archive.
    let mut saved = Vec::new();
    fixture.store.save(&["web:1".to_owned()], &mut saved).unwrap();
    let third = Fixture::new();
    assert_eq!(third.load(&saved).unwrap()[0].id, received_id);

    let originals = fixture.store.layers(&original_id).unwrap();
    for store in [&second.store, &third.store] {
        let original_config = fixture.store.config(&original_id).unwrap();
        assert_eq!(store.config(&received_id).unwrap(), original_config);
        let layers = store.layers(&received_id).unwrap();
        assert_eq!(layers.len(), originals.len());
        for (layer, original) in layers.iter().zip(&originals) {
            assert_eq!(describe_files(layer), describe_files(original));
        }
    }
}
