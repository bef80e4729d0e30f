//! Archives of real files, which are extracted again.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    FileExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink,
};
use std::path::Path;

use rustix::fs::{CWD, Mode, XattrFlags, fgetxattr, fsetxattr, mknodat};

use super::*;
use crate::{Kind, Replaced, TarReader, Tree, extract};

const ARCHIVE: &str = "the archive";
/// The size of a file that bypasses the packer's buffer.
const LARGE_BYTES: usize = 300_000;
/// The size of a hole with which a file is written as a sparse one.
const LARGE_HOLE_BYTES: u64 = HOLES_BYTES_MIN + (1 << 20);

fn new_packer<W: Write>(out: W, ids: Ids) -> Packer<W> {
    Packer::new(out, Descriptors::open().unwrap(), ids)
}

fn open(path: &Path) -> Node {
    Node::at(CWD, path).unwrap()
}

/// An archive of `file` and everything below it, in which `file` is called `name`.
fn pack(name: &[u8], file: &Path) -> Vec<u8> {
    let mut packer = new_packer(Vec::new(), Ids::default());
    packer.tree(name, &open(file)).unwrap();
    packer.finish().unwrap()
}

/// Extracts an archive, but replaces no directory with a file or the reverse. Without `owners`, all
/// files belong to the user of this process.
fn unpack(archive: &[u8], into: &Path, owners: Option<Ids>) -> Result<(), crate::Error> {
    let root = open(into).open_directory().unwrap();
    let tree = Tree::at(root, into, ARCHIVE, owners, Replaced::Kept);
    let mut tar = TarReader::new(archive, ARCHIVE).with_all_holes();
    extract(&mut tar, tree, ARCHIVE)
}

#[test]
fn extracted_files_are_equal() {
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    let to = dir.path().join("to");
    std::fs::create_dir_all(from.join("sub")).unwrap();
    std::fs::create_dir(&to).unwrap();
    // The name exceeds the 100 bytes of a tar header.
    let long = format!("sub/{}", "long".repeat(60));
    let not_utf8 = Path::new(std::ffi::OsStr::from_bytes(b"sub/\xff\n"));
    std::fs::write(from.join(&long), "text").unwrap();
    std::fs::hard_link(from.join(&long), from.join("same")).unwrap();
    std::fs::write(from.join(not_utf8), vec![7; LARGE_BYTES]).unwrap();
    symlink("/etc/passwd", from.join("link")).unwrap();
    mknodat(CWD, from.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let _omitted_socket = std::os::unix::net::UnixListener::bind(from.join("socket")).unwrap();
    let sparse = File::create(from.join("sparse")).unwrap();
    sparse.write_all_at(b"data", LARGE_HOLE_BYTES).unwrap();
    sparse.set_len(1 << 40).unwrap();
    let supports_attributes = fsetxattr(&sparse, "user.a", b"\n\0b", XattrFlags::empty()).is_ok();
    let read_only = std::fs::Permissions::from_mode(0o500);
    std::fs::set_permissions(from.join("sub"), read_only).unwrap();

    let archive = pack(b"new", &from);
    assert!(archive.len() < 1 << 20, "holes are not written");
    assert!(archive == pack(b"new", &from), "the order is fixed");
    unpack(&archive, &to, None).unwrap();
    let new = to.join("new");
    for path in [Path::new("sub"), long.as_ref(), not_utf8, "same".as_ref(), "sparse".as_ref()] {
        let original = from.join(path).metadata().unwrap();
        let copy = new.join(path).metadata().unwrap();
        assert_eq!(original.mode(), copy.mode(), "{path:?}");
        assert_eq!(original.mtime(), copy.mtime(), "{path:?}");
        if original.is_file() {
            assert_eq!(original.len(), copy.len(), "{path:?}");
            assert_eq!(original.nlink(), copy.nlink(), "{path:?}");
        }
    }
    assert_eq!(std::fs::read(new.join("same")).unwrap(), b"text");
    assert_eq!(std::fs::read(new.join(not_utf8)).unwrap(), vec![7; LARGE_BYTES]);
    assert_eq!(std::fs::read_link(new.join("link")).unwrap(), Path::new("/etc/passwd"));
    assert!(new.join("fifo").metadata().unwrap().file_type().is_fifo());
    assert!(!new.join("socket").exists());
    let copy = File::open(new.join("sparse")).unwrap();
    assert!(copy.metadata().unwrap().blocks() * BLOCK_BYTES < 512 << 10, "holes use no space");
    let mut buffer = [0; 6];
    copy.read_exact_at(&mut buffer, LARGE_HOLE_BYTES - 1).unwrap();
    assert_eq!(&buffer, b"\0data\0");
    if supports_attributes {
        let length = fgetxattr(&copy, "user.a", &mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"\n\0b");
    }
}

#[test]
fn gnu_tar_extracts_sparse_files() {
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    std::fs::create_dir(&from).unwrap();
    let long = "long".repeat(40);
    for (name, bytes_after_hole) in [("ends with data", 4), (long.as_str(), 1 << 20)] {
        let file = File::create(from.join(name)).unwrap();
        file.write_all_at(b"data", LARGE_HOLE_BYTES).unwrap();
        file.set_len(LARGE_HOLE_BYTES + bytes_after_hole).unwrap();
    }
    std::fs::write(from.join("plain"), "text").unwrap();
    let exact_archive = new_packer(Vec::new(), Ids::default()).exact(&open(&from)).unwrap();
    for archive in [pack(b".", &from), exact_archive] {
        assert!(archive.len() < 1 << 20, "holes are not written");
        let to = tempfile::tempdir().unwrap();
        let path = dir.path().join("archive");
        std::fs::write(&path, archive).unwrap();
        let mut command = std::process::Command::new("tar");
        command.arg("-xf").arg(&path).arg("-C").arg(to.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        for name in ["ends with data", long.as_str(), "plain"] {
            let read = |directory: &Path| std::fs::read(directory.join(name)).unwrap();
            assert!(read(&from) == read(to.path()), "{name}");
        }
    }
}

#[test]
fn copies_replace_only_files_of_the_same_kind() {
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    let to = dir.path().join("to");
    // In the source, `f` is a file and `x` a directory. In the destination, it is the reverse.
    std::fs::create_dir_all(from.join("x")).unwrap();
    std::fs::create_dir_all(to.join("f")).unwrap();
    std::fs::write(from.join("f"), "new").unwrap();
    std::fs::write(to.join("x"), "old").unwrap();
    for (name, expected) in [("f", "overwrite a directory"), ("x", "overwrite a non-directory")] {
        let archive = pack(name.as_bytes(), &from.join(name));
        let error = unpack(&archive, &to, None).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    unpack(&pack(b"x", &from.join("f")), &to, None).unwrap();
    assert_eq!(std::fs::read(to.join("x")).unwrap(), b"new");
    let archive = pack(b"x", &from.join("f"));
    // The archive ends after its header and two bytes of content, so the existing file must stay.
    let error = unpack(&archive[..BLOCK_BYTES as usize + 2], &to, None).unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");
    assert_eq!(std::fs::read(to.join("x")).unwrap(), b"new");
    assert_eq!(std::fs::read_dir(&to).unwrap().count(), 2, "no temporary file is left");
}

#[test]
fn links_in_an_archive_do_not_lead_out_of_the_destination() {
    let dir = tempfile::tempdir().unwrap();
    let outside = dir.path().join("outside");
    let to = dir.path().join("to");
    std::fs::create_dir(&outside).unwrap();
    std::fs::create_dir(&to).unwrap();
    for target in ["../outside", outside.to_str().unwrap()] {
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        tar.append_link(&mut header, "link", target).unwrap();
        header.set_entry_type(EntryType::Regular);
        tar.append_data(&mut header, "link/file", io::empty()).unwrap();
        // The link is resolved inside the destination, so the extraction may fail or succeed.
        drop(unpack(&tar.into_inner().unwrap(), &to, None));
        assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0, "{target}");
    }
}

#[test]
fn owners_are_those_of_the_user_namespace() {
    if !rustix::process::geteuid().is_root() {
        println!("skipped: not root");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let ids = Ids { first: 100_000, count: 65_536 };
    // The host's root is outside of the namespace, so it becomes the overflow ID 65534.
    for (on_disk, in_archive) in [(100_000, 0), (100_999, 999), (0, 65_534)] {
        std::os::unix::fs::chown(&file, Some(on_disk), Some(on_disk)).unwrap();
        let mut packer = new_packer(Vec::new(), ids);
        packer.tree(b"file", &open(&file)).unwrap();
        let archive = packer.finish().unwrap();
        let mut tar = TarReader::new(&archive[..], ARCHIVE);
        let entry = tar.next_entry().unwrap().unwrap();
        assert_eq!((entry.uid, entry.gid, entry.kind), (in_archive, in_archive, Kind::File));
        let is_in_namespace = on_disk >= ids.first;
        if is_in_namespace {
            unpack(&archive, dir.path(), Some(ids)).unwrap();
            assert_eq!(file.metadata().unwrap().uid(), on_disk);
        }
    }
}

/// Layers read their small files in parallel batches, which must not change the archive.
#[test]
fn layer_has_the_same_bytes_as_a_plain_archive() {
    let dir = tempfile::tempdir().unwrap();
    let mut expected = Packed::default();
    // Files grow by 40 bytes, beyond the 8 KiB of small ones. Of every 50 entries, one each is a
    // directory, a symbolic link, a hard link to `001`, and a file with an attribute.
    for number in 0..300_u16 {
        let path = dir.path().join(format!("{number:03}"));
        let size = u64::from(number) * 40;
        match number % 50 {
            7 => std::fs::create_dir(&path).unwrap(),
            8 => symlink("000", &path).unwrap(),
            9 => {
                std::fs::hard_link(dir.path().join("001"), &path).unwrap();
                expected.bytes += 40;
            }
            _ => {
                std::fs::write(&path, vec![number as u8; size as usize]).unwrap();
                expected.bytes += size;
            }
        }
        if number % 50 == 10 {
            // Not every file system supports attributes.
            let _ = rustix::fs::setxattr(&path, "user.a", b"b", XattrFlags::empty());
        }
        expected.entries += 1;
    }
    let mut layer = Vec::new();
    let packer = new_packer(&mut layer, Ids::default());
    let is_opaque = false;
    assert_eq!(packer.layer(&open(dir.path()), is_opaque).unwrap(), expected);
    assert!(layer == pack(b".", dir.path()));
}
