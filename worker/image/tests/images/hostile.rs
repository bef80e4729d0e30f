//! Damaged and malicious archives are rejected with a clear message and leave nothing behind.

mod archives;
mod layouts;

use std::os::fd::AsRawFd as _;

use failure::chain;
use image::{Error, ImageStore, Obstacle, Options, PushCompression, Sender};
use proptest::prelude::*;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsmount, fsopen};
use serde_json::json;
use tar::EntryType;

use crate::archives::{
    INDEX, LAYER, Layout, Tar, XZ, config, docker_save, gzip, oci_layout, web_layout, zstd,
};
use crate::{Fixture, ignore_progress, is_root_or_skip};

fn rejection_message(fixture: &Fixture, archive: &[u8]) -> String {
    let before = fixture.store_paths();
    let error = fixture.load(archive).expect_err("it should be rejected");
    assert_eq!(fixture.store_paths(), before, "nothing is left behind");
    assert!(fixture.store.list().is_empty());
    chain(&error)
}

fn web_layer() -> Vec<u8> {
    Tar::new().dir("bin/").file("bin/web", "program").build()
}

/// Loads each layer as an image and expects the message next to it.
pub(crate) fn assert_layers_rejected(fixture: &Fixture, table: Vec<(Tar, &str)>) {
    for (row, (layer, expected)) in table.into_iter().enumerate() {
        let layer = layer.build();
        for archive in [oci_layout("web", &[&layer]), docker_save(&["web"], &[&layer])] {
            let message = rejection_message(fixture, &archive);
            assert!(message.contains(expected), "row {row}: {message}");
        }
    }
}

#[test]
fn truncated_layers_with_valid_digests_are_rejected() {
    let fixture = Fixture::new();
    let whole = web_layer();
    for layer in [whole.clone(), gzip(&whole), zstd(&whole)] {
        // The first two cuts are within and just after the header of a compressed stream.
        for cut in [8, 20, layer.len() / 2, layer.len() - 1] {
            let archive = web_layout(&config(&[&whole]), &[(LAYER, layer[..cut].to_vec())]);
            let message = rejection_message(&fixture, &archive);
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
        let mut layout = Layout::default();
        let mut index = layout.manifest(&config(&[]), &[]);
        // The limit is 4 levels.
        for _level in 0..6 {
            let document = json!({"manifests": [index]}).to_string();
            index = layout.blob(INDEX, document.into_bytes());
        }
        layout.add_named("web", index);
        layout.build()
    };
    let table = [
        (Vec::new(), "truncated"),
        (b"hello".to_vec(), "truncated"),
        (vec![b'x'; 4096], "not a tar archive"),
        // The magic numbers of xz and lz4.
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
        let message = rejection_message(&fixture, &archive);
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
                count => Ok(count),
            }
        }
    }
    let fixture = Fixture::new();
    let before = fixture.store_paths();
    let archive = oci_layout("web", &[&web_layer()]);
    let failing_early = Failing(&archive[..2000]);
    let error = fixture.store.load(failing_early, &mut ignore_progress).unwrap_err();
    assert_eq!(chain(&error), "could not read the archive: the client went away");
    assert_eq!(fixture.store_paths(), before);
}

#[test]
fn full_disks_are_reported_and_leave_no_files() {
    if !is_root_or_skip("full_disks_are_reported_and_leave_no_files") {
        return;
    }
    // A tmpfs of 2 MiB without a mount point, which disappears with its file descriptor.
    let fs = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
    rustix::mount::fsconfig_set_string(&fs, "size", "2m").unwrap();
    rustix::mount::fsconfig_create(&fs).unwrap();
    let root = fsmount(&fs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty()).unwrap();
    let dir = format!("/proc/self/fd/{}/store", root.as_raw_fd());
    let store = ImageStore::open(dir.as_ref(), Options::default()).unwrap();
    let load = |name: &str, layer: &[u8]| {
        store.load(&oci_layout(name, &[layer])[..], &mut ignore_progress)
    };
    let small = load("small", &web_layer()).unwrap()[0].id;
    let free = || rustix::fs::fstatvfs(&root).unwrap().f_bfree;
    let before = free();
    // The first archive exceeds the space while it is received, the second one while it is
    // unpacked.
    for bytes in [3_000_000, 1_200_000] {
        let layer = Tar::new().file("large", &"x".repeat(bytes)).build();
        let error = load("large", &layer).unwrap_err();
        assert!(matches!(error, Error::NoSpace { .. }), "{error:?}");
        assert!(error.to_string().starts_with("no space left for images"), "{error}");
        let archive = oci_layout("large", &[&layer]);
        let name = "small".parse().unwrap();
        let renamed = store.load_as(&archive[..], name, Sender::Deployer, &mut ignore_progress);
        assert!(matches!(renamed, Err(Error::NoSpace { .. })), "{renamed:?}");
        assert_eq!(free(), before, "nothing is left behind");
    }
    // Without space for compressed layers, an image can still be pushed.
    let filler = format!("{dir}/../filler");
    std::fs::write(&filler, vec![1; 3_000_000]).unwrap_err();
    let push = store.prepare_push(small, &"web".parse().unwrap(), PushCompression::Automatic);
    assert_eq!(push.unwrap().obstacle, Some(Obstacle::DiskFull));
    std::fs::remove_file(filler).unwrap();
    // The store is still usable.
    assert_eq!(store.resolve("small").unwrap(), small);
    load("more", &web_layer()).unwrap();
}

#[test]
fn flipped_bits_are_rejected_or_harmless() {
    let fixture = Fixture::new();
    let layer = web_layer();
    let archive = oci_layout("web", &[&layer]);
    // An odd step reaches different offsets in each block, and each of the eight bits.
    for offset in (0..archive.len()).step_by(41) {
        let mut archive = archive.clone();
        archive[offset] ^= 1 << (offset % 8);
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
    const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
    const XZ_HEADERS_BYTES: usize = 24;
    let random = || proptest::collection::vec(any::<u8>(), 1..4096);
    prop_oneof![
        random(),
        random().prop_map(|bytes| gzip(&bytes)),
        random().prop_map(|bytes| [ZSTD_MAGIC, &bytes[..]].concat()),
        random().prop_map(|bytes| [&XZ[..XZ_HEADERS_BYTES], &bytes[..]].concat()),
        random().prop_map(|bytes| oci_layout("web", &[&bytes[..]])),
    ]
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

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_panic(archive in random_archive()) {
        let fixture = Fixture::new();
        prop_assert!(fixture.load(&archive).is_err());
    }

    #[test]
    fn damaged_layers_never_panic_and_leave_no_files(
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
        for (position, byte) in damage {
            let offset = position.index(layer.len());
            layer[offset] = byte;
        }
        // The digests match, so only unpacking can reject the layer. If it cannot be decompressed,
        // it has no correct digest, and any one will do.
        let mut plain = Vec::new();
        let decoded = std::io::Read::read_to_end(&mut decoder(&layer, format), &mut plain);
        let configuration = if decoded.is_ok() { config(&[&plain]) } else { config(&[&layer]) };
        let archive = web_layout(&configuration, &[(LAYER, layer)]);
        let fixture = Fixture::new();
        let before = fixture.store_paths();
        if fixture.load(&archive).is_err() {
            prop_assert_eq!(fixture.store_paths(), before);
        }
    }
}

#[test]
fn unexpected_entries_are_rejected() {
    let fixture = Fixture::new();
    // The tar type flags `S` and `V` are GNU's sparse file and volume label. The numbers below
    // are `u32::MAX`, which is not a valid uid, and `u64::MAX`.
    let with_type = |flag: u8| Tar::new().with("x", EntryType::new(flag), b"", |_| {}).build();
    for (layer, expected) in [
        (with_type(b'S'), "sparse"),
        (with_type(b'V'), "unsupported type `V`"),
        (Tar::new().pax(&[("GNU.sparse.major", b"1")]).file("x", "").build(), "sparse"),
        (Tar::new().pax(&[("uid", b"4294967295")]).file("x", "").build(), "uid 4294967295"),
        (Tar::new().pax(&[("size", b"18446744073709551615")]).file("x", "").build(), "truncated"),
    ] {
        let message = rejection_message(&fixture, &oci_layout("web", &[&layer]));
        assert!(message.contains(expected), "{expected}: {message}");
    }
}
