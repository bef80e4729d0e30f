//! Whiteouts and opaque directories as the kernel's overlayfs understands them.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags};
use tar::EntryType;

use crate::archives::{Tar, oci_layout};
use crate::{Fixture, is_root_or_skip};

/// The paths of the base on which [`assert_overlay_paths`] puts a layer.
const UNCHANGED: &[&str] = &["a/", "a/1", "a/2", "b/", "b/1", "c"];

/// A detached, read-only overlay mount, which exists as long as its file descriptor.
struct Overlay(OwnedFd);

impl Overlay {
    /// If overlayfs is unavailable, prints why `test` is skipped and returns `None`.
    fn mount(layers: &[PathBuf], test: &str) -> Option<Self> {
        // A value of `fsconfig` has at most 255 bytes, so layers get short paths in `/proc`.
        let descriptors: Vec<OwnedFd> = layers
            .iter()
            .map(|dir| {
                rustix::fs::open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap()
            })
            .collect();
        let lower: Vec<String> = descriptors.iter().map(proc_path).collect();
        let try_mount = || -> rustix::io::Result<OwnedFd> {
            let fs = rustix::mount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
            rustix::mount::fsconfig_set_string(&fs, "lowerdir", lower.join(":"))?;
            rustix::mount::fsconfig_create(&fs)?;
            rustix::mount::fsmount(
                &fs,
                FsMountFlags::FSMOUNT_CLOEXEC,
                MountAttrFlags::MOUNT_ATTR_RDONLY,
            )
        };
        match try_mount() {
            Ok(fd) => Some(Self(fd)),
            Err(error @ (rustix::io::Errno::NODEV | rustix::io::Errno::PERM)) => {
                eprintln!("skipped: {test} needs overlayfs: {error}");
                None
            }
            Err(error) => panic!("could not mount {lower:?}: {error}"),
        }
    }

    /// All paths below the root, sorted, directories with a slash.
    fn paths(&self) -> Vec<String> {
        let root = PathBuf::from(proc_path(&self.0));
        let mut paths = Vec::new();
        walk(&root, &root, &mut paths);
        paths.sort();
        paths
    }
}

fn proc_path(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

fn walk(root: &Path, dir: &Path, paths: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        let shown = path.strip_prefix(root).unwrap().display().to_string();
        if entry.file_type().unwrap().is_dir() {
            paths.push(format!("{shown}/"));
            walk(root, &path, paths);
        } else {
            paths.push(shown);
        }
    }
}

/// Loads an image with these layers, and lists the paths in its overlay mount. `None` if `test` is
/// skipped because overlayfs is unavailable.
fn merged_paths(layers: &[Vec<u8>], test: &str) -> Option<Vec<String>> {
    let fixture = Fixture::new();
    let archives: Vec<&[u8]> = layers.iter().map(Vec::as_slice).collect();
    let loaded = fixture.load(&oci_layout("web", &archives)).unwrap();
    let directories = fixture.store.layers(&loaded[0].id).unwrap();
    Some(Overlay::mount(&directories, test)?.paths())
}

/// Puts the layer of each row on the same base, and expects the row's paths in the overlay. In a
/// layer, `.wh.NAME` is a whiteout, and `.wh..wh..opq` makes its directory opaque.
fn assert_overlay_paths(test: &str, table: Vec<(&str, Tar, &[&str])>) {
    if !is_root_or_skip(test) {
        return;
    }
    let with_a = Tar::new().dir("a/").file("a/1", "").file("a/2", "");
    let base = with_a.dir("b/").file("b/1", "").file("c", "").build();
    // The middle layer shows that whiteouts hide more than the layer directly below them.
    let middle = Tar::new().dir("b/").build();
    for (case, top, expected) in table {
        let layers = [base.clone(), middle.clone(), top.build()];
        let Some(paths) = merged_paths(&layers, test) else { return };
        assert_eq!(paths, expected, "{case}");
    }
}

#[test]
fn whiteouts_hide_files_of_lower_layers() {
    // overlayfs stores a whiteout as the character device 0:0.
    let whiteout_device = |header: &mut tar::Header| {
        header.set_device_major(0).unwrap();
        header.set_device_minor(0).unwrap();
    };
    let table: Vec<(&str, Tar, &[&str])> = vec![
        ("a file", Tar::new().file("a/.wh.1", ""), &["a/", "a/2", "b/", "b/1", "c"]),
        ("a tree", Tar::new().file(".wh.a", ""), &["b/", "b/1", "c"]),
        (
            "a file below a link",
            Tar::new().symlink("l", "/a").file("l/.wh.1", ""),
            &["a/", "a/2", "b/", "b/1", "c", "l"],
        ),
        ("what is not there", Tar::new().file("a/.wh.9", ""), UNCHANGED),
        (
            "a directory's contents",
            Tar::new().dir("a/").file("a/.wh..wh..opq", ""),
            &["a/", "b/", "b/1", "c"],
        ),
        (
            "bookkeeping of AUFS",
            Tar::new().file(".wh..wh.aufs", "").dir(".wh..wh.plnk/").file(".wh..wh.plnk/1.2", ""),
            UNCHANGED,
        ),
        (
            "as overlayfs itself writes it",
            Tar::new().with("c", EntryType::Char, b"", whiteout_device),
            &["a/", "a/1", "a/2", "b/", "b/1"],
        ),
        (
            "a directory replaced by a file",
            Tar::new().file("a", "now a file"),
            &["a", "b/", "b/1", "c"],
        ),
    ];
    assert_overlay_paths("whiteouts_hide_files_of_lower_layers", table);
}

#[test]
fn whiteouts_do_not_hide_files_of_their_own_layer() {
    // The new `a/3` replaces the content that `a/` has in the base.
    let replaced: &[&str] = &["a/", "a/3", "b/", "b/1", "c"];
    let table = vec![
        ("opaque before", Tar::new().file("a/.wh..wh..opq", "").file("a/3", ""), replaced),
        ("opaque after", Tar::new().file("a/3", "").file("a/.wh..wh..opq", ""), replaced),
        ("whiteout before", Tar::new().file(".wh.a", "").dir("a/").file("a/3", ""), replaced),
        ("whiteout after", Tar::new().dir("a/").file("a/3", "").file(".wh.a", ""), replaced),
        (
            "whiteout before, directory not listed",
            Tar::new().file(".wh.a", "").file("a/3", ""),
            replaced,
        ),
        (
            "files, before and after",
            Tar::new().file(".wh.c", "").file("c", "new").file("a/1", "").file("a/.wh.1", ""),
            UNCHANGED,
        ),
    ];
    assert_overlay_paths("whiteouts_do_not_hide_files_of_their_own_layer", table);
}

#[test]
fn an_opaque_root_hides_all_layers_below() {
    let test = "an_opaque_root_hides_all_layers_below";
    if !is_root_or_skip(test) {
        return;
    }
    let layers = [
        Tar::new().file("old", "").build(),
        Tar::new().file(".wh..wh..opq", "").file("new", "").build(),
        Tar::new().file("newer", "").build(),
    ];
    if let Some(paths) = merged_paths(&layers, test) {
        assert_eq!(paths, ["new", "newer"]);
    }
}
