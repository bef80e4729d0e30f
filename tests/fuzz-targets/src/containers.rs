//! Fuzz targets for the user and seccomp profile of a container, and archives copied into it.

use std::fs::File;
use std::os::fd::OwnedFd;

use archive::{Replaced, TarReader, Tree, extract};

/// The input is a user name, `/etc/passwd` and `/etc/group`, separated by NULs.
pub(crate) fn container_user(data: &[u8]) {
    let mut parts = data.splitn(3, |byte| *byte == 0);
    let mut next = || parts.next().unwrap_or_default();
    let user = next();
    let passwd = next();
    let group = next();
    runtime::fuzz::resolve_user(&String::from_utf8_lossy(user), passwd, group);
}

/// The input is a profile in JSON. The kernel must accept the filter that it compiles to.
pub(crate) fn seccomp_profile(data: &[u8]) {
    if let Ok(profile) = serde_json::from_slice(data) {
        runtime::fuzz::compile_profile(&profile);
    }
}

/// The input is a tar archive. Extracting it must not leave anything outside of its destination.
pub(crate) fn copy(data: &[u8]) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let destination = dir.path().join("to");
    std::fs::create_dir(&destination).expect("a new directory");
    let root = OwnedFd::from(File::open(&destination).expect("the directory"));
    let name_in_errors = "archive";
    // Owners are not mapped, and an existing file is not replaced by a directory or the reverse.
    let owner_map = None;
    let tree = Tree::at(root, &destination, name_in_errors, owner_map, Replaced::Kept);
    // Most inputs are not valid archives, so an error is no defect.
    drop(extract(&mut TarReader::new(data, name_in_errors), tree, name_in_errors));
    let entries = std::fs::read_dir(dir.path()).expect("the directory");
    assert_eq!(entries.count(), 1, "something is next to the destination");
}
