//! Damaged and malicious archives are rejected with a clear message and leave nothing behind.

mod archives;
mod layouts;

use image::{Digest, Error, ImageStore, Limits, Options};
use proptest::prelude::*;
use serde_json::{Value, json};
use tar::EntryType;

use crate::archives::{
    CONFIG, GZIP_LAYER, INDEX, LAYER, Layout, MANIFEST, Tar, XZ, config, docker_save, gzip,
    oci_layout, zstd,
};
use crate::{Fixture, is_root_or_skip};
use failure::chain;

/// Loads an archive that must be rejected, and returns the message.
fn assert_refused(fixture: &Fixture, archive: &[u8]) -> String {
    let before = fixture.store_paths();
    let error = fixture.load(archive).expect_err("it should be refused");
    assert_eq!(fixture.store_paths(), before, "nothing is left behind");
    assert!(fixture.store.list().is_empty());
    chain(&error)
}

fn web_layer() -> Vec<u8> {
    Tar::new().dir("bin/").file("bin/web", "program").build()
}

/// Loads each layer as an image and expects the message next to it.
pub(crate) fn assert_layers_refused(fixture: &Fixture, table: Vec<(Tar, &str)>) {
    for (row, (layer, expected)) in table.into_iter().enumerate() {
        let layer = layer.build();
        for archive in [oci_layout("web", &[&layer]), docker_save(&["web"], &[&layer])] {
            let message = assert_refused(fixture, &archive);
            assert!(message.contains(expected), "row {row}: {message}");
        }
    }
}

#[test]
fn truncated_layers_with_valid_digests_are_rejected() {
    let fixture = Fixture::new();
    let whole = web_layer();
    for layer in [whole.clone(), gzip(&whole), zstd(&whole)] {
        for cut in [8, 20, layer.len() / 2, layer.len() - 1] {
            let mut archive = Layout::default();
            let manifest = archive.manifest(&config(&[&whole]), &[(LAYER, layer[..cut].to_vec())]);
            archive.named("web", manifest);
            let message = assert_refused(&fixture, &archive.build());
            let names_cause = message.contains("truncated") || message.contains("wrong digest");
            assert!(names_cause, "cut at {cut}: {message}");
        }
    }
}

#[test]
fn other_files_are_not_images() {
    let fixture = Fixture::new();
    let file = |path: &str, text: &str| Tar::new().file(path, text).build();
    let nested = {
        let mut archive = Layout::default();
        let mut index = archive.manifest(&config(&[]), &[]);
        for _level in 0..6 {
            let document = json!({"manifests": [index]}).to_string();
            index = archive.blob(INDEX, document.into_bytes());
        }
        archive.named("web", index);
        archive.build()
    };
    // The rows with byte escapes start with the magic numbers of xz and lz4.
    let table = [
        (Vec::new(), "truncated"),
        (b"hello".to_vec(), "truncated"),
        (vec![b'x'; 4096], "not a tar archive"),
        (b"\xfd7zXZ\0 and so on".to_vec(), "damaged"),
        (b"\x04\x22\x4d\x18 and so on".to_vec(), "compressed with lz4"),
        (Tar::new().build(), "contains no image: index.json"),
        (web_layer(), "image import"),
        (file("index.json", "{"), "index.json is not a valid JSON document"),
        (file("index.json", "[1]"), "index.json is not a valid JSON document"),
        (file("manifest.json", "{}"), "manifest.json is not a valid JSON document"),
        (
            file("manifest.json", r#"{"schemaVersion":2,"layers":[]}"#),
            "the format `dir:` of skopeo",
        ),
        (file("manifest.json", "[]"), "the archive contains no image"),
        (file("index.json", r#"{"manifests":[]}"#), "the archive contains no image"),
        (
            file("manifest.json", r#"[{"Config":"c.json","Layers":[]}]"#),
            "refers to the configuration c.json but does not contain it",
        ),
        (docker_save(&["Not A Name"], &[&web_layer()]), "`Not A Name` is not an image name"),
        (nested, "nests indexes"),
        (gzip(&gzip(&oci_layout("web", &[&web_layer()]))), "not a tar archive"),
    ];
    for (archive, expected) in table {
        let message = assert_refused(&fixture, &archive);
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

#[test]
fn read_errors_are_reported_and_leave_no_files() {
    struct Failing<'a>(&'a [u8]);
    impl std::io::Read for Failing<'_> {
        fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
            match std::io::Read::read(&mut self.0, buf)? {
                0 => Err(std::io::Error::other("the client went away")),
                n => Ok(n),
            }
        }
    }
    let fixture = Fixture::new();
    let before = fixture.store_paths();
    let archive = oci_layout("web", &[&web_layer()]);
    let error = fixture.store.load(Failing(&archive[..2000]), &mut |_| {}).unwrap_err();
    assert_eq!(chain(&error), "could not read the archive: the client went away");
    assert_eq!(fixture.store_paths(), before);
}

#[test]
fn full_disks_are_reported_and_leave_no_files() {
    if !is_root_or_skip("full_disks_are_reported_and_leave_no_files") {
        return;
    }
    use std::os::fd::AsRawFd as _;
    // A tmpfs of 2 MiB without a mount point, which disappears with its file descriptor.
    let fs = rustix::mount::fsopen("tmpfs", rustix::mount::FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
    rustix::mount::fsconfig_set_string(&fs, "size", "2m").unwrap();
    rustix::mount::fsconfig_create(&fs).unwrap();
    let root = rustix::mount::fsmount(
        &fs,
        rustix::mount::FsMountFlags::FSMOUNT_CLOEXEC,
        rustix::mount::MountAttrFlags::empty(),
    )
    .unwrap();
    let dir = format!("/proc/self/fd/{}/store", root.as_raw_fd());
    let store = ImageStore::open(dir.as_ref(), Options::default()).unwrap();
    store.load(&oci_layout("small", &[&web_layer()])[..], &mut |_| {}).unwrap();
    let free = || rustix::fs::fstatvfs(&root).unwrap().f_bfree;
    let before = free();
    // The first archive exceeds the space while it is received, the second one while it is
    // unpacked.
    for bytes in [3_000_000, 1_200_000] {
        let layer = Tar::new().file("large", &"x".repeat(bytes)).build();
        let error = store.load(&oci_layout("large", &[&layer])[..], &mut |_| {}).unwrap_err();
        assert!(matches!(error, Error::NoSpace { .. }), "{error:?}");
        assert!(error.to_string().starts_with("no space left for images"), "{error}");
        assert_eq!(free(), before, "nothing is left behind");
    }
    // The store is still usable.
    assert!(store.resolve("small").is_ok());
    store.load(&oci_layout("more", &[&web_layer()])[..], &mut |_| {}).unwrap();
}

#[test]
fn flipped_bits_are_rejected_or_harmless() {
    let fixture = Fixture::new();
    let layer = web_layer();
    let archive = oci_layout("web", &[&layer]);
    for at in (0..archive.len()).step_by(41) {
        let mut archive = archive.clone();
        archive[at] ^= 1 << (at % 8);
        // Some header fields of the outer archive are not used. Digests guarantee that accepted
        // images are correct.
        if let Ok(loaded) = fixture.load(&archive) {
            for image in loaded {
                let dir = fixture.store.layers(&image.id).unwrap().remove(0);
                assert_eq!(std::fs::read_to_string(dir.join("bin/web")).unwrap(), "program");
            }
        }
    }
}

/// Random bytes: plain, compressed, after the start of a zstd or xz stream, or as an image's layer.
fn random_archive() -> impl Strategy<Value = Vec<u8>> {
    let random = || proptest::collection::vec(any::<u8>(), 1..4096);
    prop_oneof![
        random(),
        random().prop_map(|bytes| gzip(&bytes)),
        random().prop_map(|bytes| [&[0x28, 0xb5, 0x2f, 0xfd][..], &bytes[..]].concat()),
        random().prop_map(|bytes| [&XZ[..24], &bytes[..]].concat()),
        random().prop_map(|bytes| oci_layout("web", &[&bytes[..]])),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_panic(archive in random_archive()) {
        let fixture = Fixture::new();
        prop_assert!(fixture.load(&archive).is_err());
    }

    #[test]
    fn damaged_layers_never_panic(
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        format in prop::sample::select(vec![Format::Plain, Format::Gzip, Format::Zstd]),
    ) {
        let whole = Tar::new()
            .pax(&[("mtime", b"1.5"), ("SCHILY.xattr.user.a", b"b")])
            .dir("bin/")
            .file("bin/web", "program")
            .hardlink("bin/link", "bin/web")
            .build();
        let mut layer = match format {
            Format::Plain => whole,
            Format::Gzip => gzip(&whole),
            Format::Zstd => zstd(&whole),
        };
        for (at, byte) in damage {
            let at = at.index(layer.len());
            layer[at] = byte;
        }
        // The digests match, so only unpacking can reject the layer.
        let mut archive = Layout::default();
        let mut plain = Vec::new();
        let config = match std::io::Read::read_to_end(&mut decoder(&layer, format), &mut plain) {
            Ok(_) => config(&[&plain]),
            Err(_) => config(&[&layer]),
        };
        let manifest = archive.manifest(&config, &[(LAYER, layer)]);
        archive.named("web", manifest);
        let fixture = Fixture::new();
        let before = fixture.store_paths();
        if fixture.load(&archive.build()).is_err() {
            prop_assert_eq!(fixture.store_paths(), before);
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Format {
    Plain,
    Gzip,
    Zstd,
}

fn decoder(layer: &[u8], format: Format) -> Box<dyn std::io::Read + '_> {
    match format {
        Format::Plain => Box::new(layer),
        Format::Gzip => Box::new(flate2::read::GzDecoder::new(layer)),
        Format::Zstd => Box::new(::zstd::stream::read::Decoder::new(layer).unwrap()),
    }
}

#[test]
fn unexpected_entries_are_rejected() {
    let fixture = Fixture::new();
    // The tar type flags `S` and `V` are GNU's sparse file and volume label.
    let with_type = |flag: u8| Tar::new().with("x", EntryType::new(flag), b"", |_| {}).build();
    for (layer, expected) in [
        (with_type(b'S'), "sparse"),
        (with_type(b'V'), "unsupported type `V`"),
        (Tar::new().pax(&[("GNU.sparse.major", b"1")]).file("x", "").build(), "sparse"),
        (Tar::new().pax(&[("uid", b"4294967295")]).file("x", "").build(), "uid 4294967295"),
        (Tar::new().pax(&[("size", b"18446744073709551615")]).file("x", "").build(), "truncated"),
    ] {
        let message = assert_refused(&fixture, &oci_layout("web", &[&layer]));
        assert!(message.contains(expected), "{expected}: {message}");
    }
}
