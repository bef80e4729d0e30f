//! Files of an unpacked layer. `Tar::with` adds an entry and lets a closure change its header, and
//! `Tar::pax` sets a path, a time or extended attributes (`SCHILY.xattr.*`) of the next entry.

use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::PathBuf;

use failure::chain;
use tar::EntryType;

use crate::archives::{LAYER, Tar, XZ, bzip2, config, gzip, oci_layout, web_layout, zstd};
use crate::{Fixture, is_root_or_skip};

/// Loads an image with this layer and returns the layer's directory.
fn unpack(fixture: &Fixture, layer: &[u8]) -> PathBuf {
    unpack_stored(fixture, layer, layer)
}

/// Like [`unpack`], but the image archive contains `stored`, which decompresses to `layer`.
fn unpack_stored(fixture: &Fixture, layer: &[u8], stored: &[u8]) -> PathBuf {
    let archive = web_layout(&config(&[layer]), &[(LAYER, stored.to_vec())]);
    let loaded = fixture.load(&archive).unwrap_or_else(|error| panic!("{}", chain(&error)));
    fixture.store.layers(&loaded[0].id).unwrap().remove(0)
}

#[test]
fn modes_times_and_links_are_restored() {
    let fixture = Fixture::new();
    // The path exceeds the 100 bytes of a tar header, so a PAX record replaces the name `short`.
    let long_name = "d".repeat(60);
    let long_path = format!("{long_name}/{long_name}/file");
    let layer = Tar::new()
        .with("./", EntryType::Directory, b"", |header| header.set_mode(0o711))
        .with("locked/", EntryType::Directory, b"", |header| {
            header.set_mode(0o1555);
            header.set_mtime(5);
        })
        .with("locked/program", EntryType::Regular, b"#!", |header| {
            header.set_mode(0o6755);
            header.set_mtime(7);
        })
        .hardlink("program", "locked/program")
        .symlink("absolute", "/etc/passwd")
        .symlink("outside", "../../../../x")
        .hardlink("absolute-too", "absolute")
        .with("pipe", EntryType::Fifo, b"", |_| {})
        .pax(&[("path", long_path.as_bytes()), ("mtime", b"12.25")])
        .file("short", "long name")
        .build();
    let dir = unpack(&fixture, &layer);
    let metadata = |path: &str| std::fs::symlink_metadata(dir.join(path)).unwrap();
    assert_eq!(metadata(".").mode() & 0o7777, 0o711);
    assert_eq!(metadata("locked").mode() & 0o7777, 0o1555);
    assert_eq!(metadata("locked").mtime(), 5);
    assert_eq!(metadata("locked/program").mode() & 0o7777, 0o6755);
    assert_eq!(metadata("locked/program").mtime(), 7);
    assert_eq!(metadata("locked/program").ino(), metadata("program").ino());
    assert_eq!(metadata("absolute").ino(), metadata("absolute-too").ino());
    assert_eq!(metadata("absolute").mtime(), 1_000_000_000, "the default time of `Tar`");
    let target = std::fs::read_link(dir.join("outside")).unwrap();
    assert_eq!(target, PathBuf::from("../../../../x"));
    assert!(metadata("pipe").file_type().is_fifo());
    let long_file = metadata(&long_path);
    assert_eq!((long_file.mtime(), long_file.mtime_nsec()), (12, 250_000_000));
    assert_eq!(metadata(&long_name).mode() & 0o7777, 0o755, "the archive does not list it");
}

#[test]
fn owners_devices_and_capabilities_are_restored() {
    if !is_root_or_skip("owners_devices_and_capabilities_are_restored") {
        return;
    }
    let fixture = Fixture::new();
    // `cap_net_raw=ep`. Its last field has a newline (0x0a), which must not end the PAX record.
    let capability = b"\x01\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\x0a\0\0\0";
    let layer = Tar::new()
        .pax(&[
            ("SCHILY.xattr.security.capability", &capability[..]),
            ("SCHILY.xattr.user.note", b"kept"),
            ("SCHILY.xattr.security.selinux", b"another machine's"),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
            ("uid", b"3000001"), // Too large for the header.
        ])
        .with("ping", EntryType::Regular, b"", |header| header.set_mode(0o4755))
        .with("zero", EntryType::Char, b"", |header| {
            header.set_mode(0o666);
            header.set_device_major(1).unwrap();
            header.set_device_minor(5).unwrap();
        })
        .with("link", EntryType::Symlink, b"", |header| {
            header.set_link_name("x").unwrap();
            header.set_uid(42);
            header.set_gid(43);
        })
        .with("home/", EntryType::Directory, b"", |header| header.set_uid(1000))
        .build();
    let dir = unpack(&fixture, &layer);
    let metadata = |path: &str| std::fs::symlink_metadata(dir.join(path)).unwrap();
    assert_eq!(metadata("ping").uid(), 3_000_001);
    assert_eq!(metadata("ping").mode() & 0o7777, 0o4755);
    assert_eq!((metadata("link").uid(), metadata("link").gid()), (42, 43));
    assert_eq!(metadata("home").uid(), 1000);
    assert!(metadata("zero").file_type().is_char_device());
    assert_eq!(metadata("zero").rdev(), rustix::fs::makedev(1, 5));
    assert_eq!(metadata("zero").mode() & 0o777, 0o666);
    let xattr = |name: &str| {
        let mut value = [0; 64];
        rustix::fs::lgetxattr(dir.join("ping"), name, &mut value[..])
            .map(|length| value[..length].to_vec())
    };
    assert_eq!(xattr("security.capability").as_deref(), Ok(&capability[..]));
    assert_eq!(xattr("user.note").as_deref(), Ok(&b"kept"[..]));
    // Security labels and attributes of overlayfs belong to the host that wrote the archive.
    assert!(xattr("security.selinux").is_err());
    assert!(xattr("trusted.overlay.redirect").is_err());
}

#[test]
fn attributes_of_other_systems_cause_no_error() {
    let fixture = Fixture::new();
    let attributes: &[(&str, &[u8])] =
        &[("SCHILY.xattr.com.apple.provenance", b"x"), ("SCHILY.xattr.user.note", b"y")];
    let file = Tar::new().pax(attributes).file("file", "content");
    let layer = file.pax(attributes).symlink("link", "file").build();
    let dir = unpack(&fixture, &layer);
    assert_eq!(std::fs::read_to_string(dir.join("link")).unwrap(), "content");
}

#[test]
fn hard_links_of_aufs_keep_their_content() {
    let fixture = Fixture::new();
    // AUFS keeps the targets of hard links in this directory, which is not part of the layer.
    let layer = Tar::new()
        .dir(".wh..wh.plnk/")
        .file(".wh..wh.plnk/1.2", "shared")
        .hardlink("a", ".wh..wh.plnk/1.2")
        .hardlink("b", ".wh..wh.plnk/1.2")
        .build();
    let dir = unpack(&fixture, &layer);
    for name in ["a", "b"] {
        assert_eq!(std::fs::read_to_string(dir.join(name)).unwrap(), "shared");
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 2);
}

#[test]
fn last_entry_with_the_same_path_wins() {
    let fixture = Fixture::new();
    let layer = Tar::new()
        .file("file", "first")
        .file("file", "second")
        .dir("tree/")
        .dir("tree/sub/")
        .file("tree/sub/old", "old")
        .file("tree", "now a file")
        .file("grown", "was a file")
        .dir("grown/")
        .file("grown/new", "new")
        .dir("kept/")
        .file("kept/inside", "stays")
        .with("kept/", EntryType::Directory, b"", |header| header.set_mode(0o700))
        .symlink("link", "kept")
        .file("link", "not through it")
        .file("linked", "data")
        // Hard links to themselves leave the file unchanged.
        .hardlink("linked", "linked")
        .hardlink("./linked", "./linked")
        .build();
    let dir = unpack(&fixture, &layer);
    let read = |path: &str| std::fs::read_to_string(dir.join(path)).unwrap();
    assert_eq!(read("file"), "second");
    assert_eq!(read("tree"), "now a file");
    assert_eq!(read("grown/new"), "new");
    assert_eq!(read("kept/inside"), "stays");
    assert_eq!(dir.join("kept").metadata().unwrap().mode() & 0o777, 0o700);
    assert_eq!(read("link"), "not through it");
    assert!(!dir.join("link").symlink_metadata().unwrap().is_symlink());
    assert_eq!(read("linked"), "data");
}

#[test]
fn archives_of_other_tools_are_unpacked_as_in_docker() {
    let fixture = Fixture::new();
    // Absolute paths start at the layer's root, and paths lead through the layer's own links.
    let layer = Tar::new()
        .with("/", EntryType::Directory, b"", |header| header.set_mode(0o711))
        .dir("/usr/")
        .file("/usr/web", "web")
        .symlink("/bin", "usr/sbin")
        .symlink("lib", "/usr/lib")
        .file("bin/tool", "the target of `bin` is created")
        .file("lib/x/../y", "y")
        .hardlink("/web", "/usr/web")
        .hardlink("y", "lib/y")
        .hardlink("lib/z", "bin/../lib/y")
        .build();
    let dir = unpack(&fixture, &layer);
    let read = |path: &str| std::fs::read_to_string(dir.join(path)).unwrap();
    assert_eq!(dir.metadata().unwrap().mode() & 0o777, 0o711);
    assert_eq!(read("web"), "web");
    assert_eq!(read("usr/sbin/tool"), "the target of `bin` is created");
    for path in ["usr/lib/y", "usr/lib/z", "y"] {
        assert_eq!(read(path), "y", "{path}");
    }
    assert!(dir.join("lib").symlink_metadata().unwrap().is_symlink());
}

#[test]
fn digests_cover_data_after_the_end_of_the_archive() {
    let tar = Tar::new().file("file", "data").build();
    // A header block and a content block, without the end marker.
    let without_end = tar[..1024].to_vec();
    let with_junk = [&tar[..], b"junk"].concat();
    let only_end_marker = vec![0; 1024];
    for plain in [&without_end, &with_junk, &tar.repeat(2), &Vec::new(), &only_end_marker] {
        let (first, second) = plain.split_at(plain.len() / 2);
        // Two gzip streams, followed by padding and other data, which are ignored.
        let members = [gzip(first), gzip(second), vec![0; 100], b"junk".to_vec()].concat();
        for stored in [plain, &members, &zstd(plain), &bzip2(plain)] {
            let fixture = Fixture::new();
            let dir = unpack_stored(&fixture, plain, stored);
            let is_empty = plain.iter().all(|&byte| byte == 0);
            assert_eq!(dir.join("file").exists(), !is_empty);
        }
    }
}

#[test]
fn layers_and_archives_may_be_compressed_with_xz_or_bzip2() {
    let mut tar = Vec::new();
    let allow_multiple_streams = false;
    lzma_rust2::XzReader::new(XZ, allow_multiple_streams).read_to_end(&mut tar).unwrap();
    let fixture = Fixture::new();
    let dir = unpack_stored(&fixture, &tar, XZ);
    assert_eq!(std::fs::read_to_string(dir.join("bin/web")).unwrap(), "program");
    let compressed_archive = bzip2(&oci_layout("packed", &[&tar]));
    fixture.load(&compressed_archive).unwrap();
    assert!(fixture.store.resolve("packed").is_ok());
}
