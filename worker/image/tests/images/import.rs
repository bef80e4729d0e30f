//! Importing a root file system.

use image::{Error, ImportChanges, Reference};
use types::Timestamp;

use crate::Fixture;
use crate::archives::{Tar, gzip, oci_layout, zstd};
use failure::chain;

fn rootfs() -> Vec<u8> {
    Tar::new().dir("./").dir("./bin/").file("./bin/sh", "shell").symlink("./sh", "bin/sh").build()
}

/// Imports an archive with a fixed creation time, command and user.
fn import(fixture: &Fixture, archive: &[u8], name: Option<&str>) -> Result<image::ImageId, Error> {
    let name: Option<Reference> = name.map(|name| name.parse().unwrap());
    let mut changes = ImportChanges {
        created: Timestamp::from_secs(1_700_000_000),
        message: "made by hand".to_owned(),
        ..ImportChanges::default()
    };
    changes.config.apply(r#"CMD ["/bin/sh", "-i"]"#).unwrap();
    changes.config.apply("USER daemon").unwrap();
    fixture.store.import(archive, name, changes, &mut |_| {})
}

#[test]
fn a_root_file_system_becomes_an_image_of_one_layer() {
    let fixture = Fixture::new();
    let first = import(&fixture, &rootfs(), Some("base")).unwrap();
    // The plain archive is stored compressed, for registries and other nodes.
    let (layer, archive) = &fixture.store.upload("base").unwrap().blobs[0];
    assert!(layer.media_type.ends_with("+gzip"), "{layer:?}");
    let gzip_magic = [0x1f, 0x8b];
    assert!(std::fs::read(archive).unwrap().starts_with(&gzip_magic));
    for (archive, name) in [(gzip(&rootfs()), "base:gz"), (zstd(&rootfs()), "base:zst")] {
        // Identical content results in the same image.
        assert_eq!(import(&fixture, &archive, Some(name)).unwrap(), first);
    }
    let details = fixture.store.inspect("base").unwrap();
    let names: Vec<String> = details.names.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["base:gz", "base:latest", "base:zst"]);
    assert_eq!(details.config.cmd, ["/bin/sh", "-i"]);
    assert_eq!(details.config.user, "daemon");
    assert_eq!(details.created, Timestamp::from_secs(1_700_000_000));
    assert_eq!(details.os, "linux");
    let layers = fixture.store.layers(&first).unwrap();
    assert_eq!(layers.len(), 1);
    let shell = std::fs::read_to_string(layers[0].join("sh")).unwrap();
    assert_eq!(shell, "shell");
    assert_eq!(fixture.store.config(&first).unwrap(), details.config);
}

#[test]
fn an_import_may_have_no_name() {
    let fixture = Fixture::new();
    let id = import(&fixture, &rootfs(), None).unwrap();
    assert_eq!(fixture.store.resolve(&id.short()).unwrap(), id);
    let other = import(&fixture, &Tar::new().file("x", "").build(), None).unwrap();
    assert_ne!(id, other);
}

#[test]
fn an_archive_without_files_becomes_an_empty_layer() {
    let fixture = Fixture::new();
    let id = import(&fixture, &Tar::new().build(), Some("empty")).unwrap();
    let layers = fixture.store.layers(&id).unwrap();
    assert_eq!(layers.len(), 1);
    assert_eq!(std::fs::read_dir(&layers[0]).unwrap().count(), 0);
}

#[test]
fn incomplete_root_file_systems_are_rejected() {
    let fixture = Fixture::new();
    let before = fixture.store_paths();
    let whole = rootfs();
    let table = [
        (Vec::new(), "truncated"),
        (vec![b'x'; 4096], "not a tar archive"),
        // Tar blocks have 512 bytes, and the end marker is two of them. Without a digest, only the
        // missing marker reveals a cut between entries.
        (whole[..512].to_vec(), "truncated"),
        (whole[..1024].to_vec(), "truncated"),
        (whole[..1024 + 700].to_vec(), "truncated"),
        (whole[..whole.len() - 1024].to_vec(), "truncated"),
        (gzip(&whole)[..60].to_vec(), "truncated"),
    ];
    for (archive, expected) in table {
        let error = import(&fixture, &archive, Some("base")).unwrap_err();
        assert!(chain(&error).contains(expected), "{expected}: {}", chain(&error));
        assert_eq!(fixture.store_paths(), before);
    }
    let digest = image::Digest::of(b"");
    let error = import(&fixture, &whole, Some(&format!("base@{digest}"))).unwrap_err();
    assert!(matches!(error, Error::DigestInName { .. }), "{error:?}");
    let error = import(&fixture, &whole, Some("sha256:x")).unwrap_err();
    assert!(matches!(error, Error::AmbiguousName { .. }), "{error:?}");
}

#[test]
fn an_imported_layer_is_shared_with_a_loaded_one() {
    let fixture = Fixture::new();
    import(&fixture, &rootfs(), Some("base")).unwrap();
    fixture.load(&oci_layout("web", &[&rootfs()])).unwrap();
    let layers = std::fs::read_dir(fixture.dir.path().join("store/layers")).unwrap();
    assert_eq!(layers.count(), 1);
}

#[test]
fn image_that_is_saved_by_id_has_no_name() {
    let fixture = Fixture::new();
    let id = import(&fixture, &rootfs(), Some("base")).unwrap().to_string();
    for (name_or_id, name_count) in [("base".to_owned(), 1), (id, 0)] {
        let mut saved = Vec::new();
        fixture.store.save(&[name_or_id], &mut saved).unwrap();
        assert_eq!(Fixture::new().load(&saved).unwrap()[0].names.len(), name_count);
    }
}
