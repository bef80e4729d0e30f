//! SELinux labels of containers.
//!
//! The policy of the node names the labels of processes and files in containers. Each container has
//! two categories of its own, so its processes cannot access the files of other containers,
//! whichever way they reach them.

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

/// Directories whose labels other programs of the node need.
const SYSTEM_DIRS: [&str; 18] = [
    "/", "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/media", "/mnt", "/opt",
    "/proc", "/root", "/run", "/sbin", "/sys", "/usr", "/var",
];

/// Labels of a container.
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

/// Undoes [`confine_next_program`]: the next program runs without the label of the container.
pub(crate) fn release_next_program() {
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
pub(crate) fn relabel(
    source: &Path,
    relabel: Relabel,
    labels: Option<&SelinuxLabels>,
) -> Result<()> {
    let Some(label) = labels.and_then(|labels| labels.of_mount(relabel)) else { return Ok(()) };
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
    let mut current_label = vec![0; label.len() + 1];
    let length = match lgetxattr(path, LABEL_XATTR, &mut current_label) {
        // The file has no label, or one that is longer than `label`.
        Err(Errno::RANGE | Errno::NODATA) => 0,
        Err(Errno::OPNOTSUPP) => return Ok(()),
        length => length?,
    };
    let current_label = &current_label[..length];
    if current_label.strip_suffix(b"\0").unwrap_or(current_label) == label.as_bytes() {
        return Ok(());
    }
    relabel_tree(path, label)
}

fn is_system_path(path: &Path) -> bool {
    let is_below = |dir: &&str| path.starts_with(dir);
    SYSTEM_DIRS.iter().any(|dir| path == Path::new(dir)) || ["/etc", "/usr"].iter().any(is_below)
}

impl SelinuxLabels {
    fn of_mount(&self, relabel: Relabel) -> Option<&str> {
        match relabel {
            Relabel::None => None,
            Relabel::Shared => Some(&self.shared),
            Relabel::Private => Some(&self.files),
        }
    }
}

/// Sets the label of a file, or of a directory with everything below it. The directory itself comes
/// last, so that [`share`] can conclude from its label that the tree is complete. Links are not
/// followed, because containers may be changing the directory.
pub(crate) fn relabel_tree(path: &Path, label: &str) -> rustix::io::Result<()> {
    let set = |path: &[u8]| {
        let value = label.as_bytes();
        ignore_unsupported(lsetxattr(path, LABEL_XATTR, value, XattrFlags::empty()))
    };
    let label_top = || set(path.as_os_str().as_bytes());
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let with_entries = |dir: OwnedFd| Dir::read_from(&dir).map(|entries| (entries, dir));
    let top = match openat(CWD, path, flags, Mode::empty()).and_then(with_entries) {
        Err(Errno::NOTDIR) => return label_top(),
        top => top?,
    };
    let mut levels = vec![top];
    while let Some((entries, dir)) = levels.last_mut() {
        let Some(entry) = entries.read() else {
            levels.pop();
            continue;
        };
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        // A path in an open directory, which no one can redirect.
        let path = format!("/proc/self/fd/{}/", dir.as_raw_fd());
        match set(&[path.as_bytes(), name.to_bytes()].concat()) {
            // The entry was removed in the meantime.
            Err(Errno::NOENT) => continue,
            labeled => labeled?,
        }
        if !matches!(entry.file_type(), FileType::Directory | FileType::Unknown) {
            continue;
        }
        match openat(&*dir, name, flags, Mode::empty()).and_then(with_entries) {
            Ok(subdirectory) => levels.push(subdirectory),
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
            Err(Errno::PERM) => return eprintln!("skipped: needs root"),
            result => result.unwrap(),
        }
        let read = |path: &Path| {
            let mut value = [0; 100];
            let length = rustix::fs::lgetxattr(path, LABEL_XATTR, &mut value);
            length.map_or(String::new(), |length| {
                let text = String::from_utf8_lossy(&value[..length]);
                text.trim_end_matches('\0').to_owned()
            })
        };
        if read(&tree).is_empty() {
            return eprintln!("skipped: the file system stores no labels");
        }
        for path in ["", "a", "a/b", "a/b/file", "link"] {
            assert_eq!(read(&tree.join(path)), label, "{path}");
        }
        assert_ne!(read(&outside), label);
        assert_ne!(read(&outside.join("file")), label);
    }
}
