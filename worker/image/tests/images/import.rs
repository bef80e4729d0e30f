//! Importing a root file system, and saving the imported image.

use failure::chain;
use image::{Error, ImportChanges};
use types::Timestamp;

use crate::archives::{Tar, gzip, oci_layout, zstd};
use crate::{Fixture, ignore_progress};

const CREATED_SECS: u64 = 1_700_000_000;
const BLOCK: usize = 512;

fn rootfs() -> Vec<u8> {
    Tar::new().dir("./").dir("./bin/").file("./bin/sh", "shell").symlink("./sh", "bin/sh").build()
}

/// Imports an archive with a fixed creation time, command and user.
fn import(fixture: &Fixture, archive: &[u8], name: Option<&str>) -> Result<image::ImageId, Error> {
    let mut changes = ImportChanges {
        created: Timestamp::from_secs(CREATED_SECS),
        message: "made by hand".to_owned(),
        ..ImportChanges::default()
    };
    changes.config.apply(r#"CMD ["/bin/sh", "-i"]"#).unwrap();
    changes.config.apply("USER daemon").unwrap();
    let reference = name.map(|text| text.parse().unwrap());
    fixture.store.import(archive, reference, changes, &mut ignore_progress)
}

#[test]
fn a_root_file_system_becomes_an_image_of_one_layer() {
    let fixture = Fixture::new();
    let id = import(&fixture, &rootfs(), Some("base")).unwrap();
    // The plain archive is stored compressed, as the list of files for a registry shows.
    let (layer, path) = &fixture.store.upload("base").unwrap().blobs[0];
    assert!(layer.media_type.ends_with("+gzip"), "{layer:?}");
    let gzip_magic = [0x1f, 0x8b];
    assert!(std::fs::read(path).unwrap().starts_with(&gzip_magic));
    for (archive, name) in [(gzip(&rootfs()), "base:gz"), (zstd(&rootfs()), "base:zst")] {
        // Identical content results in the same image.
        assert_eq!(import(&fixture, &archive, Some(name)).unwrap(), id);
    }
    let details = fixture.store.inspect("base").unwrap();
    let names: Vec<String> = details.names.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["base:gz", "base:latest", "base:zst"]);
    assert_eq!(details.config.cmd, ["/bin/sh", "-i"]);
    assert_eq!(details.config.user, "daemon");
    assert_eq!(details.created, Timestamp::from_secs(CREATED_SECS));
    assert_eq!(details.os, "linux");
    let layers = fixture.store.layers(&id).unwrap();
    assert_eq!(layers.len(), 1);
    let shell = std::fs::read_to_string(layers[0].join("sh")).unwrap();
    assert_eq!(shell, "shell");
    assert_eq!(fixture.store.config(&id).unwrap(), details.config);
}

#[test]
fn imports_without_a_name_differ_by_their_ids() {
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
fn incomplete_root_file_systems_and_invalid_names_are_rejected() {
    let fixture = Fixture::new();
    let paths_before = fixture.store_paths();
    let whole = rootfs();
    let table = [
        (Vec::new(), "truncated"),
        (vec![b'x'; 4096], "not a tar archive"),
        // An import has no expected digest, so only the missing end marker (two blocks) reveals a
        // cut between entries. Each directory has one block, and the file has two.
        (whole[..BLOCK].to_vec(), "truncated"),
        (whole[..2 * BLOCK].to_vec(), "truncated"),
        (whole[..3 * BLOCK + 188].to_vec(), "truncated"), // Within the content of the file.
        (whole[..whole.len() - 2 * BLOCK].to_vec(), "truncated"),
        (gzip(&whole)[..60].to_vec(), "truncated"), // Within the compressed data.
    ];
    for (archive, expected) in table {
        let error = import(&fixture, &archive, Some("base")).unwrap_err();
        assert!(chain(&error).contains(expected), "{expected}: {}", chain(&error));
        assert_eq!(fixture.store_paths(), paths_before);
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
    let image_with_same_layer = oci_layout("web", &[&rootfs()]);
    fixture.load(&image_with_same_layer).unwrap();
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
        let loaded = Fixture::new().load(&saved).unwrap();
        assert_eq!(loaded[0].names.len(), name_count);
    }
}

#[test]
fn declared_volumes_are_listed_also_after_a_restart() {
    let fixture = Fixture::new();
    let mut changes = ImportChanges::default();
    changes.config.apply("VOLUME /data").unwrap();
    changes.config.apply("ENV PGDATA=/data/17 PASSWORD=/x").unwrap();
    fixture.store.import(&rootfs()[..], None, changes, &mut ignore_progress).unwrap();
    for images in [fixture.store.list(), fixture.restart().store.list()] {
        assert_eq!(images[0].volumes, ["/data"]);
        assert_eq!(images[0].data_variables, ["PGDATA=/data/17"]);
    }
}
