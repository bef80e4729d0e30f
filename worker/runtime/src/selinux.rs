//! SELinux labels of containers.
//!
//! The policy of the node names the labels of processes and files in containers. Each container has
//! its own *level*, the last part of a label, such as `s0:c1,c2`. So its processes cannot access
//! the files of other containers, whichever way they reach them.

mod policy;

use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{
    CWD, Dir, FileType, Mode, OFlags, XattrFlags, fsetxattr, lgetxattr, lsetxattr, openat,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::Relabel;

pub(crate) use policy::{Policy, is_enabled, level_of};

/// File that sets the label of the kernel keyrings that this process creates.
const KEYRING_LABEL_FILE: &str = "/proc/self/attr/keycreate";
/// File that sets the label of the next program that this process executes.
const EXEC_LABEL_FILE: &str = "/proc/self/attr/exec";
/// Extended attribute with the label of a file.
const LABEL_XATTR: &str = "security.selinux";

/// The argument for files that get no SELinux label.
pub(crate) const NO_LABEL: Option<&str> = None;

/// Directories whose labels other programs of the node need.
const SYSTEM_DIRS: [&str; 18] = [
    "/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/media", "/mnt", "/opt",
    "/proc", "/root", "/run", "/sbin", "/sys", "/usr", "/var",
];
/// Directories in which this also applies to everything below them.
const SYSTEM_TREES: [&str; 2] = ["/etc", "/usr"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SelinuxLabels {
    /// Label of its processes. Without it, they are not confined.
    pub process: Option<String>,
    /// Label of its files.
    pub files: String,
    /// Label of files that all containers can access.
    pub shared: String,
    /// Label of image layers. The kernel also checks it when a program of an image is mapped.
    pub layers: String,
}

impl SelinuxLabels {
    fn label_for(&self, relabel: Relabel) -> Option<&str> {
        match relabel {
            Relabel::None => None,
            Relabel::Shared => Some(&self.shared),
            Relabel::Private => Some(&self.files),
        }
    }
}

/// Sets the labels of the program that this process or its child executes next. Must be called
/// before this process enters the container, whose `/proc` can be manipulated (CVE-2019-16884).
pub(crate) fn confine_next_program(labels: Option<&SelinuxLabels>) -> Result<()> {
    let Some(process) = labels.and_then(|labels| labels.process.as_deref()) else { return Ok(()) };
    let write = |path: &str| -> rustix::io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let attribute = openat(CWD, path, flags, Mode::empty())?;
        rustix::io::write(&attribute, process.as_bytes()).map(drop)
    };
    match [KEYRING_LABEL_FILE, EXEC_LABEL_FILE].into_iter().try_for_each(write) {
        Err(Errno::INVAL) => {
            let reason = "the SELinux policy of this node does not permit this label";
            Err(RuntimeError::refuse(Step::Privileges, process, reason))
        }
        result => result.during(Step::Privileges, format!("SELinux label {process}")),
    }
}

/// Lets the next program run without the label that [`confine_next_program`] has set for it.
pub(crate) fn unconfine_next_program() {
    // A line break clears `attr/exec`. Without SELinux the write fails, and nothing needs clearing.
    let _ = std::fs::write(EXEC_LABEL_FILE, "\n");
}

/// Sets the label of an open file. Does nothing if `label` is `None`.
pub(crate) fn set_label(file: impl AsFd, label: Option<&str>) -> rustix::io::Result<()> {
    let Some(label) = label else { return Ok(()) };
    ignore_unsupported(fsetxattr(file, LABEL_XATTR, label.as_bytes(), XattrFlags::empty()))
}

/// Ignores the error of a file system that stores no labels.
fn ignore_unsupported(result: rustix::io::Result<()>) -> rustix::io::Result<()> {
    match result {
        Err(Errno::OPNOTSUPP) => Ok(()),
        result => result,
    }
}

/// Changes the label of a bind mount's source with everything below it, if requested.
pub(crate) fn relabel_bind_source(
    source: &Path,
    relabel: Relabel,
    labels: Option<&SelinuxLabels>,
) -> Result<()> {
    let Some(label) = labels.and_then(|labels| labels.label_for(relabel)) else { return Ok(()) };
    let canonical = source.canonicalize().during(Step::Mount, source.display())?;
    if is_system_path(&canonical) {
        let reason = "other programs of the node need the SELinux labels of this directory";
        return Err(RuntimeError::refuse(Step::Mount, source.display(), reason));
    }
    relabel_tree(&canonical, label).during(Step::Mount, format!("relabel {}", source.display()))
}

/// Gives all containers access to a volume or a layer. Its files are relabeled only once: new ones
/// get the label of their directory.
pub(crate) fn share(path: &Path, label: &str) -> rustix::io::Result<()> {
    // The kernel may end the label with a NUL.
    let mut buffer = vec![0; label.len() + 1];
    let current = match lgetxattr(path, LABEL_XATTR, &mut buffer) {
        // The file has no label, or one that is longer than `label`.
        Err(Errno::RANGE | Errno::NODATA) => return relabel_tree(path, label),
        Err(Errno::OPNOTSUPP) => return Ok(()),
        length => &buffer[..length?],
    };
    let has_label = current.strip_suffix(b"\0").unwrap_or(current) == label.as_bytes();
    if has_label { Ok(()) } else { relabel_tree(path, label) }
}

fn is_system_path(path: &Path) -> bool {
    SYSTEM_DIRS.iter().any(|dir| path == Path::new(dir))
        || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
}

/// Sets the label of a file, or of a directory with everything below it. The directory itself comes
/// last, so that [`share`] can conclude from its label that the tree is complete. Links are not
/// followed, because containers may be changing the directory.
pub(crate) fn relabel_tree(path: &Path, label: &str) -> rustix::io::Result<()> {
    let set = |file: &[u8]| {
        let value = label.as_bytes();
        ignore_unsupported(lsetxattr(file, LABEL_XATTR, value, XattrFlags::empty()))
    };
    let label_top = || set(path.as_os_str().as_bytes());
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let with_entries = |dir: OwnedFd| Dir::read_from(&dir).map(|entries| (entries, dir));
    let top = match openat(CWD, path, flags, Mode::empty()).and_then(with_entries) {
        Err(Errno::NOTDIR) => return label_top(),
        top => top?,
    };
    let mut open_dirs = vec![top];
    while let Some((entries, dir)) = open_dirs.last_mut() {
        let Some(entry) = entries.read() else {
            open_dirs.pop();
            continue;
        };
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        // A container could swap a parent for a link, so the path leads through the descriptor.
        let dir_path = format!("/proc/self/fd/{}/", dir.as_raw_fd());
        match set(&[dir_path.as_bytes(), name.to_bytes()].concat()) {
            // The entry was removed in the meantime.
            Err(Errno::NOENT) => continue,
            labeled => labeled?,
        }
        // Some file systems report no types.
        if !matches!(entry.file_type(), FileType::Directory | FileType::Unknown) {
            continue;
        }
        match openat(&*dir, name, flags, Mode::empty()).and_then(with_entries) {
            Ok(subdirectory) => open_dirs.push(subdirectory),
            // The entry is not a directory, or was removed or replaced in the meantime.
            Err(Errno::NOTDIR | Errno::NOENT | Errno::LOOP) => {}
            Err(errno) => return Err(errno),
        }
    }
    label_top()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_of_the_system_keep_their_labels() {
        for (path, expected) in [
            ("/", true),
            ("/etc/ssl", true),
            ("/usr/lib/x", true),
            ("/var", true),
            ("/var/lib/app", false),
            ("/srv", false),
            ("/home/me/data", false),
        ] {
            assert_eq!(is_system_path(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn whole_tree_is_relabeled_without_following_links() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path().join("tree");
        let outside = dir.path().join("outside");
        std::fs::create_dir_all(tree.join("a/b")).unwrap();
        std::fs::create_dir(&outside).unwrap();
        for file in [tree.join("a/b/file"), outside.join("file")] {
            std::fs::write(file, "").unwrap();
        }
        std::os::unix::fs::symlink(&outside, tree.join("link")).unwrap();
        let label = "system_u:object_r:container_file_t:s0";
        match relabel_tree(&tree, label) {
            // Only root can set labels.
            Err(Errno::PERM) => return test_machine::skip("needs root"),
            result => result.unwrap(),
        }
        let read = |path: &Path| {
            let mut value = [0; 100];
            let length = lgetxattr(path, LABEL_XATTR, &mut value).ok()?;
            Some(String::from_utf8_lossy(&value[..length]).trim_end_matches('\0').to_owned())
        };
        if read(&tree).is_none() {
            return test_machine::skip("the file system stores no labels");
        }
        for path in ["", "a", "a/b", "a/b/file", "link"] {
            assert_eq!(read(&tree.join(path)).as_deref(), Some(label), "{path}");
        }
        assert_ne!(read(&outside).as_deref(), Some(label));
        assert_ne!(read(&outside.join("file")).as_deref(), Some(label));
    }
}
