//! Tests that copy real directories in passes, each of which sends the changes since the last one.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;

use rustix::fs::{XattrFlags, removexattr, setxattr};

use super::frame::{BLOCK_BYTES, Frame};
use super::*;
use crate::{Descriptors, Ids, Packer};

const HASH_KEY: [u8; 16] = [7; 16];
/// An offset inside the second block of a file.
const IN_BLOCK_1: u64 = BLOCK_BYTES as u64 + 100;

/// A sender and a receiver that copy the directory `from` to `to`.
struct Mirror {
    _dir: tempfile::TempDir,
    from: PathBuf,
    to: PathBuf,
    sender: Sender,
    receiver: Receiver,
}

impl Mirror {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [from, to, trash] = ["from", "to", "trash"].map(|name| dir.path().join(name));
        for path in [&from, &to, &trash] {
            fs::create_dir(path).unwrap();
        }
        Self {
            sender: Sender::new(&HASH_KEY).unwrap(),
            receiver: Receiver::new(&to, &trash, "the copy").unwrap(),
            _dir: dir,
            from,
            to,
        }
    }

    /// Runs a pass, and returns its size in bytes. Files changed at or after the time of a pass are
    /// read again in the next one. That applies to all, as the time is the root's last change.
    fn pass(&mut self) -> usize {
        let root_changed_at = self.from.metadata().unwrap().ctime();
        let mut changes = vec![];
        self.sender.pass(&self.from, Some(root_changed_at), &mut changes).unwrap();
        self.receiver.pass(&mut changes.as_slice()).unwrap();
        changes.len()
    }

    /// Finishes the copy, and compares its metadata and content with the original.
    fn assert_equal(mut self, what: &str) {
        self.receiver.finish().unwrap();
        assert_eq!(fingerprint(&self.to).unwrap(), fingerprint(&self.from).unwrap(), "{what}");
        let archive_of = |path: &Path| {
            // `Packer::exact` would also record small holes, but the copy only has whole blocks.
            let mut packer = Packer::new(vec![], Descriptors::open().unwrap(), Ids::default());
            packer.content(&Node::at(CWD, path).unwrap()).unwrap();
            packer.finish().unwrap()
        };
        assert!(archive_of(&self.to) == archive_of(&self.from), "{what}: the content differs");
    }
}

fn open_for_writing(path: impl AsRef<Path>) -> File {
    File::options().write(true).open(path).unwrap()
}

#[test]
fn copy_follows_every_kind_of_change() {
    type Change = fn(&Path) -> io::Result<()>;
    // Each case starts with `sub/file`, `large`, the hard links `a` and `b`, and `link` to `sub`.
    let changes: [(&str, Change); 13] = [
        ("nothing", |_| Ok(())),
        ("the same size and time", |dir| {
            let file = open_for_writing(dir.join("large"));
            let time = file.metadata()?.modified()?;
            file.write_all_at(b"x", IN_BLOCK_1)?;
            file.set_modified(time)
        }),
        ("shorter", |dir| open_for_writing(dir.join("large")).set_len(IN_BLOCK_1)),
        ("longer by zeroes", |dir| open_for_writing(dir.join("a")).set_len(9)),
        ("a hole in the place of data", |dir| {
            open_for_writing(dir.join("large")).set_len(0)?;
            open_for_writing(dir.join("large")).set_len(1 << 20)
        }),
        ("a mode", |dir| fs::set_permissions(dir.join("sub"), Permissions::from_mode(0o2750))),
        ("a removed directory", |dir| fs::remove_dir_all(dir.join("sub"))),
        ("a renamed directory", |dir| fs::rename(dir.join("sub"), dir.join("new"))),
        ("a directory becomes a link", |dir| {
            fs::remove_dir_all(dir.join("sub"))?;
            symlink("/", dir.join("sub"))
        }),
        ("a link becomes a directory", |dir| {
            fs::remove_file(dir.join("link"))?;
            fs::create_dir(dir.join("link"))?;
            fs::write(dir.join("link/file"), "other")
        }),
        ("the first of two hard links is replaced", |dir| {
            fs::remove_file(dir.join("a"))?;
            fs::write(dir.join("a"), "other")
        }),
        ("the first of two hard links is removed", |dir| fs::remove_file(dir.join("a"))),
        ("a new first hard link", |dir| fs::hard_link(dir.join("large"), dir.join("first"))),
    ];
    for (what, change) in changes {
        let mut mirror = Mirror::new();
        let from = mirror.from.clone();
        fs::create_dir(from.join("sub")).unwrap();
        fs::write(from.join("sub/file"), "text").unwrap();
        fs::write(from.join("large"), vec![1; 200_000]).unwrap();
        fs::write(from.join("a"), "linked").unwrap();
        fs::hard_link(from.join("a"), from.join("b")).unwrap();
        symlink("sub", from.join("link")).unwrap();
        mirror.pass();
        change(&from).unwrap();
        mirror.pass();
        mirror.assert_equal(what);
    }
}

#[test]
fn only_changed_blocks_are_sent() {
    let mut mirror = Mirror::new();
    let path = mirror.from.join("table");
    fs::write(&path, vec![1; 10 * BLOCK_BYTES]).unwrap();
    open_for_writing(&path).set_len(200 * BLOCK_BYTES as u64).unwrap();
    // The first pass skips the hole, and the second one sends only the block that was written.
    assert_eq!(mirror.pass() / BLOCK_BYTES, 10);
    open_for_writing(path).write_all_at(b"row", 4 * BLOCK_BYTES as u64 + 100).unwrap();
    assert_eq!(mirror.pass() / BLOCK_BYTES, 1);
    mirror.assert_equal("a sparse file");
}

#[test]
fn copy_keeps_holes_and_follows_attributes() {
    let mut mirror = Mirror::new();
    let path = mirror.from.join("table");
    let copy = mirror.to.join("table");
    File::create(&path).unwrap().write_all_at(b"end", 8 << 20).unwrap();
    setxattr(&path, "user.old", b"1", XattrFlags::empty()).unwrap();
    mirror.pass();
    removexattr(&path, "user.old").unwrap();
    setxattr(&path, "user.new", b"2", XattrFlags::empty()).unwrap();
    mirror.pass();
    let attributes = crate::xattrs::portable_attributes(File::open(&copy).unwrap()).unwrap();
    assert_eq!(attributes, [(b"user.new".to_vec(), b"2".to_vec())].into());
    // The hole of 8 MiB uses no space: the copy has less than 1024 blocks of 512 bytes.
    assert!(copy.metadata().unwrap().blocks() < 1024);
    mirror.assert_equal("attributes");
}

#[test]
fn last_pass_repairs_what_has_changed_during_the_others() {
    let mut mirror = Mirror::new();
    let from = mirror.from.clone();
    // Each round removes a directory or replaces a file. The primes only vary names and sizes.
    let change = |round: usize| {
        let dir = from.join((round % 7).to_string());
        if round.is_multiple_of(5) && dir.exists() {
            return fs::remove_dir_all(dir);
        }
        fs::create_dir_all(&dir)?;
        let path = dir.join((round % 3).to_string());
        fs::write(from.join("new"), vec![round as u8; round * 7919 % 200_000])?;
        fs::rename(from.join("new"), &path)?;
        open_for_writing(path).write_all_at(b"row", IN_BLOCK_1)
    };
    std::thread::scope(|scope| {
        let passes = scope.spawn(|| {
            for _ in 0..5 {
                mirror.pass();
            }
        });
        let rounds_min = 20;
        for round in (0..).take_while(|round| *round < rounds_min || !passes.is_finished()) {
            change(round).unwrap();
        }
    });
    mirror.pass();
    mirror.assert_equal("concurrent changes");
}

#[test]
fn damaged_block_of_the_copy_fails_the_pass() {
    let mut mirror = Mirror::new();
    let path = mirror.from.join("table");
    fs::write(&path, vec![1; 3 * BLOCK_BYTES]).unwrap();
    mirror.pass();
    // The copy is damaged in block 0. A change of block 1 makes the next pass verify the file.
    let copy = open_for_writing(mirror.to.join("table"));
    copy.write_all_at(b"x", 5).unwrap();
    open_for_writing(path).write_all_at(b"row", IN_BLOCK_1).unwrap();
    let mut changes = vec![];
    // The last pass needs no time.
    mirror.sender.pass(&mirror.from, None, &mut changes).unwrap();
    let refused = mirror.receiver.pass(&mut changes.as_slice()).unwrap_err();
    assert!(refused.to_string().contains("differs"), "{refused}");
}

#[test]
fn fingerprint_shows_a_missing_byte() {
    let mirror = Mirror::new();
    let path = mirror.from.join("table");
    fs::write(&path, "rows").unwrap();
    let before = fingerprint(&mirror.from).unwrap();
    open_for_writing(path).set_len(3).unwrap();
    assert_ne!(fingerprint(&mirror.from).unwrap(), before);
}

#[test]
fn path_that_leads_out_of_the_copy_is_refused() {
    let mut mirror = Mirror::new();
    let mut changes = vec![];
    Frame::Remove(b"../from".to_vec()).write(&mut changes).unwrap();
    let refused = mirror.receiver.pass(&mut changes.as_slice()).unwrap_err();
    assert!(refused.to_string().contains("leads out"), "{refused}");
    assert!(mirror.from.exists());
}
