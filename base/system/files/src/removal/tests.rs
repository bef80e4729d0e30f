//! Removal of trees that a hostile container can create.

use std::fs::{create_dir, create_dir_all, write};
use std::os::unix::fs::symlink;

use rustix::fs::{mkdirat, open, openat};

use super::*;

/// A directory on tmpfs if possible, because on a disk a deep tree takes a block for each level.
fn tmpfs_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Creates `levels` directories, each in the one before, with a file in every hundredth.
fn create_deep_tree(top: &Path, levels: usize) {
    let mut dir = open(top, OPEN_DIRECTORY, Mode::empty()).unwrap();
    for level in 0..levels {
        if level % 100 == 0 {
            let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
            openat(&dir, "file", flags, Mode::RUSR).unwrap();
        }
        mkdirat(&dir, "d", Mode::RWXU).unwrap();
        dir = openat(&dir, "d", OPEN_DIRECTORY, Mode::empty()).unwrap();
    }
}

/// On such a tree, `std::fs::remove_dir_all` overflows the stack or runs out of descriptors.
#[test]
fn deep_tree_is_removed_with_a_small_stack() {
    let dir = tmpfs_dir();
    let tree = dir.path().join("tree");
    create_dir(&tree).unwrap();
    create_deep_tree(&tree, 50_000);
    let small_stack = std::thread::Builder::new().stack_size(64 << 10);
    let path = tree.clone();
    let removal = small_stack.spawn(move || remove_tree(&path)).expect("the thread starts");
    removal.join().expect("the removal does not panic").expect("the removal succeeds");
    assert!(!tree.exists());
}

#[test]
fn links_are_removed_and_not_followed() {
    let dir = tmpfs_dir();
    let outside = dir.path().join("outside");
    let tree = dir.path().join("tree");
    create_dir_all(outside.join("kept")).unwrap();
    create_dir_all(tree.join("a/b")).unwrap();
    symlink(&outside, tree.join("a/link")).unwrap();
    symlink("/nowhere", tree.join("a/b/dangling")).unwrap();
    write(tree.join("a/new\nline"), "x").unwrap();
    symlink(&outside, dir.path().join("top_link")).unwrap();
    remove_tree(&tree).unwrap();
    remove_tree(&dir.path().join("top_link")).unwrap();
    remove_tree(&dir.path().join("missing")).expect("a missing path is not an error");
    assert!(!tree.exists() && !dir.path().join("top_link").exists());
    assert!(outside.join("kept").exists());
}

#[test]
fn directory_is_removed_when_dropped_or_closed() {
    let dir = tmpfs_dir();
    let path = dir.path().join("work");
    create_dir_all(path.join("a")).unwrap();
    drop(RemoveOnDrop::new(path.clone()));
    assert!(!path.exists());
    create_dir_all(path.join("a")).unwrap();
    RemoveOnDrop::new(path.clone()).close().unwrap();
    assert!(!path.exists());
}

/// A container with `CAP_LINUX_IMMUTABLE` can protect its files from removal.
#[test]
fn immutable_files_are_removed() {
    // Before Linux 6.0, tmpfs has no file flags.
    let dir = tempfile::tempdir().unwrap();
    let tree = dir.path().join("tree");
    create_dir_all(tree.join("a")).unwrap();
    write(tree.join("a/file"), "x").unwrap();
    for path in [tree.join("a/file"), tree.join("a")] {
        let file = std::fs::File::open(&path).unwrap();
        let result = ioctl_getflags(&file)
            .and_then(|flags| ioctl_setflags(&file, flags | IFlags::IMMUTABLE));
        if let Err(errno) = result {
            println!("skipped: files cannot be made immutable here: {errno}");
            return;
        }
    }
    remove_tree(&tree).unwrap();
    assert!(!tree.exists());
}
