//! The root directory of a container, and every lookup in it.
//!
//! Images, volumes and running containers decide where a path leads. All paths they control are
//! therefore resolved here: absolute links and `..` stay inside the root, and the magic links of
//! procfs (`/proc/self/fd/7`, `/proc/1/root`), which lead out of it, are refused (CVE-2024-21626).
//! This is the second line of defense. The first is that a process closes every descriptor of the
//! host before it resolves such a path. It only keeps its [`Descriptors`] until it has
//! found its user.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use archive::{Descriptors, Node};
use rustix::fs::{
    CWD, FileType, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fcntl_setfl, fstat, fstatfs,
    makedev, mkdirat, openat, openat2, readlinkat,
};
use rustix::io::Errno;
use rustix::path::Arg;
use rustix::process::{fchdir, getcwd};

use crate::error::{ErrorContext, Result, RuntimeError, Step};

/// Attempts at one lookup. The kernel fails a path with `..` with `EAGAIN` if a file is renamed or
/// a file system is mounted anywhere at the same time.
const ATTEMPTS_MAX: usize = 128;
/// Type of the file system for terminals, from `linux/magic.h`.
const DEVPTS_MAGIC: u64 = 0x1cd1;
/// Maximum rounds for creating one path. Each makes a component or follows a dangling link.
const CREATE_ROUNDS_MAX: usize = 128;
/// The files of the container's `/proc` that a mount may replace, as in `checkProcMount` of runc.
/// LXCFS emulates most of them.
const REPLACEABLE_IN_PROC: [&str; 10] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/crypto/fips_enabled",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/uptime",
];

/// How the last component of a path is created if it is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaf {
    Directory,
    File,
}

impl Leaf {
    /// The kind of mount point that this open file or mount needs.
    pub(crate) fn of(fd: impl AsFd) -> rustix::io::Result<Self> {
        Ok(if is_directory(fd)? { Self::Directory } else { Self::File })
    }
}

#[derive(Debug)]
pub(crate) struct ContainerRoot(OwnedFd);

impl ContainerRoot {
    /// The root directory of this process, which has entered the container.
    pub(crate) fn of_current_process() -> rustix::io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        openat(CWD, "/", flags, Mode::empty()).map(Self)
    }

    /// Uses a path of the host as the root, for the paths below it that a container controls.
    pub(crate) fn at_path(path: impl Arg) -> rustix::io::Result<Self> {
        openat(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map(Self)
    }

    /// Uses the root directory of a detached mount.
    pub(crate) fn from_mount(directory: OwnedFd) -> Self {
        Self(directory)
    }

    /// Opens `path`, or creates it as `leaf`, with the directories above it. Symbolic links are
    /// followed, also if they lead to a missing file.
    pub(crate) fn ensure(&self, step: Step, path: &str, leaf: Leaf) -> Result<OwnedFd> {
        self.create(path, leaf, ResolveFlags::empty())
            .map_err(|errno| lookup_error(step, path, errno))
    }

    /// Like [`Self::ensure`], and checks the opened target, because links decide where a path
    /// leads. It must be neither the root nor in `/proc`, and of the same kind as the mount.
    pub(crate) fn mount_point(&self, path: &str, source_kind: Leaf) -> Result<OwnedFd> {
        let target = self.ensure(Step::Mount, path, source_kind)?;
        if is_same_file(&target, self).during(Step::Mount, path)? {
            let reason = "cannot mount over the root directory";
            return Err(RuntimeError::refuse(Step::Mount, path, reason));
        }
        if self.is_protected_in_proc(&target, path)? {
            let reason = "it leads into /proc, whose files cannot be replaced";
            return Err(RuntimeError::refuse(Step::Mount, path, reason));
        }
        // The kernel would report a directory mounted on a file only as an invalid argument.
        let reason = match (source_kind, is_directory(&target).during(Step::Mount, path)?) {
            (Leaf::Directory, true) | (Leaf::File, false) => return Ok(target),
            (Leaf::Directory, false) => "a directory cannot be mounted on a file",
            (Leaf::File, true) => "a file cannot be mounted on a directory",
        };
        Err(RuntimeError::refuse(Step::Mount, path, reason))
    }

    /// Whether `target` is in the container's own procfs, and not in [`REPLACEABLE_IN_PROC`].
    fn is_protected_in_proc(&self, target: &OwnedFd, path: &str) -> Result<bool> {
        let Some(proc) = self.find(Step::Mount, "/proc")? else { return Ok(false) };
        // Since Linux 5.8, each procfs has its own device number, so a bind mount of the node's
        // `/proc` does not count. A container that does not run has no procfs.
        let is_inside = || -> rustix::io::Result<bool> {
            Ok(fstat(target)?.st_dev == fstat(&proc)?.st_dev
                && fstatfs(&proc)?.f_type == PROC_SUPER_MAGIC)
        };
        if !is_inside().during(Step::Mount, path)? {
            return Ok(false);
        }
        for replaceable in REPLACEABLE_IN_PROC {
            if let Some(file) = self.find(Step::Mount, replaceable)?
                && is_same_file(target, &file).during(Step::Mount, path)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`Self::ensure`] for a directory, but refuses a path with a symbolic link.
    pub(crate) fn ensure_without_links(&self, step: Step, path: &str) -> Result<OwnedFd> {
        self.create(path, Leaf::Directory, ResolveFlags::NO_SYMLINKS).map_err(|errno| match errno {
            Errno::LOOP => RuntimeError::refuse(step, path, "it is a symbolic link"),
            errno => RuntimeError::errno(step, path, errno),
        })
    }

    /// Opens `path` as a place to mount on; `None` if it does not exist.
    pub(crate) fn find(&self, step: Step, path: &str) -> Result<Option<OwnedFd>> {
        match self.open(path, OFlags::PATH) {
            Ok(found) => Ok(Some(found)),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(errno) => Err(lookup_error(step, path, errno)),
        }
    }

    /// Whether a link on the path is absolute, or leads above this directory.
    pub(crate) fn is_escaped_by(&self, path: &str) -> bool {
        matches!(self.resolve(path, OFlags::PATH, ResolveFlags::BENEATH), Err(Errno::XDEV))
    }

    /// Opens a regular file for reading; `None` if it does not exist. Its handle is checked first,
    /// because opening a device or reading a file such as `/proc/kmsg` has effects on the node.
    pub(crate) fn open_file(
        &self,
        step: Step,
        path: &str,
        descriptors: &Descriptors,
    ) -> Result<Option<File>> {
        let Some(handle) = self.find(step, path)? else { return Ok(None) };
        let node = Node::new(handle).during(step, path)?;
        if node.kind() != FileType::RegularFile {
            return Err(RuntimeError::refuse(step, path, "it is not a regular file"));
        }
        if node.is_of_kernel().during(step, path)? {
            return Err(RuntimeError::refuse(step, path, "it belongs to the kernel"));
        }
        node.open_file(descriptors).map(Some).during(step, path)
    }

    /// Opens the container's null device. A container can replace `/dev/null` (CVE-2025-31133).
    pub(crate) fn open_null(&self, step: Step) -> Result<OwnedFd> {
        const PATH: &str = "/dev/null";
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let null = self
            .resolve(PATH, flags, ResolveFlags::NO_SYMLINKS)
            .map_err(|errno| lookup_error(step, PATH, errno))?;
        let stat = fstat(&null).during(step, PATH)?;
        let is_device = FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice;
        // The null device has the numbers 1:3.
        if !is_device || stat.st_rdev != makedev(1, 3) {
            return Err(RuntimeError::refuse(step, PATH, "it is not the null device"));
        }
        // Clears `NONBLOCK`, which only had to protect the opening.
        fcntl_setfl(&null, OFlags::empty()).during(step, PATH)?;
        Ok(null)
    }

    /// Opens the file system of the container's terminals. A container can replace `/dev/pts`
    /// (CVE-2025-52565).
    pub(crate) fn open_terminals(&self, step: Step) -> Result<OwnedFd> {
        const PATH: &str = "/dev/pts";
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let directory = self
            .resolve(PATH, flags, ResolveFlags::NO_SYMLINKS)
            .map_err(|errno| lookup_error(step, PATH, errno))?;
        let found = fstatfs(&directory).during(step, PATH)?.f_type;
        if u64::try_from(found) != Ok(DEVPTS_MAGIC) {
            let reason = "it has no file system for terminals";
            return Err(RuntimeError::refuse(step, PATH, reason));
        }
        Ok(directory)
    }

    /// Makes a directory the working directory of this process. As a last defense, checks
    /// afterwards that it is inside the container.
    pub(crate) fn enter(&self, path: &str) -> Result<()> {
        let enter = || -> rustix::io::Result<bool> {
            fchdir(self.open(path, OFlags::PATH | OFlags::DIRECTORY)?)?;
            // The kernel puts "(unreachable)" in front of a directory outside the root.
            Ok(getcwd(Vec::new())?.to_bytes().starts_with(b"/"))
        };
        match enter() {
            Ok(true) => Ok(()),
            Ok(false) => {
                let reason = "it is outside the container";
                Err(RuntimeError::refuse(Step::Cwd, path, reason))
            }
            Err(errno) => Err(lookup_error(Step::Cwd, path, errno)),
        }
    }

    /// Opens an existing file of the container.
    pub(crate) fn open(&self, path: impl Arg + Copy, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        self.resolve(path, flags, ResolveFlags::empty())
    }

    /// Opens a path, confined to the root. With `BENEATH` in `scope`, leaving it fails instead.
    fn resolve(
        &self,
        path: impl Arg + Copy,
        flags: OFlags,
        scope: ResolveFlags,
    ) -> rustix::io::Result<OwnedFd> {
        let mut resolve_flags = ResolveFlags::NO_MAGICLINKS | scope;
        resolve_flags.set(ResolveFlags::IN_ROOT, !scope.contains(ResolveFlags::BENEATH));
        let flags = flags | OFlags::CLOEXEC;
        let mut result = Err(Errno::AGAIN);
        for _ in 0..ATTEMPTS_MAX {
            result = openat2(&self.0, path, flags, Mode::empty(), resolve_flags);
            if !matches!(result, Err(Errno::AGAIN | Errno::INTR)) {
                break;
            }
        }
        result
    }

    /// Opens a path after creating its missing components, one per round.
    fn create(&self, path: &str, leaf: Leaf, scope: ResolveFlags) -> rustix::io::Result<OwnedFd> {
        let mut path = path.to_owned();
        for _ in 0..CREATE_ROUNDS_MAX {
            match self.resolve(path.as_str(), OFlags::PATH, scope) {
                Err(Errno::NOENT) => path = self.create_next(&path, leaf, scope)?,
                result => return result,
            }
        }
        Err(Errno::LOOP)
    }

    /// Creates the first missing component of a path, and returns the path unchanged. If that
    /// component is a link to a missing file, returns the path that the link leads to instead.
    fn create_next(
        &self,
        path: &str,
        leaf: Leaf,
        scope: ResolveFlags,
    ) -> rustix::io::Result<String> {
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
        let mut parent = self.resolve("/", OFlags::PATH, scope)?;
        let mut index = 0;
        let missing_name = loop {
            let Some(name) = names.get(index) else { return Ok(path.to_owned()) };
            match self.resolve(names[..=index].join("/").as_str(), OFlags::PATH, scope) {
                Err(Errno::NOENT) => break *name,
                found => parent = found?,
            }
            index += 1;
        };
        match readlinkat(&parent, missing_name, Vec::new()) {
            Ok(target) => {
                let target = target.to_str().map_err(|_| Errno::ILSEQ)?;
                // A relative target continues from the directory of the link.
                let kept_names = if target.starts_with('/') { 0 } else { index };
                let parts = [&names[..kept_names], &[target], &names[index + 1..]];
                return Ok(parts.concat().join("/"));
            }
            Err(Errno::NOENT) => {
                let is_last = index + 1 == names.len();
                create_at(&parent, missing_name, if is_last { leaf } else { Leaf::Directory })?;
            }
            // It exists and is not a link: another process has created it in a shared volume.
            Err(Errno::INVAL) => {}
            Err(errno) => return Err(errno),
        }
        Ok(path.to_owned())
    }
}

impl AsFd for ContainerRoot {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn create_at(dir: &OwnedFd, name: &str, leaf: Leaf) -> rustix::io::Result<()> {
    let created = match leaf {
        Leaf::Directory => mkdirat(dir, name, Mode::from_raw_mode(0o755)),
        Leaf::File => {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            openat(dir, name, flags, Mode::from_raw_mode(0o644)).map(drop)
        }
    };
    match created {
        // Another process was faster; the next lookup shows what it has created.
        Err(Errno::EXIST) => Ok(()),
        created => created,
    }
}

fn is_same_file(first: impl AsFd, second: impl AsFd) -> rustix::io::Result<bool> {
    let first = fstat(first)?;
    let second = fstat(second)?;
    Ok((first.st_dev, first.st_ino) == (second.st_dev, second.st_ino))
}

pub(crate) fn is_directory(fd: impl AsFd) -> rustix::io::Result<bool> {
    Ok(FileType::from_raw_mode(fstat(fd)?.st_mode) == FileType::Directory)
}

/// Converts the error of a lookup. The kernel has one error number for loops and for magic links.
pub(crate) fn lookup_error(step: Step, path: &str, errno: Errno) -> RuntimeError {
    if errno == Errno::LOOP {
        let reason = "it leads through a magic link of /proc or too many symbolic links";
        return RuntimeError::refuse(step, path, reason);
    }
    RuntimeError::errno(step, path, errno)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::symlink;
    use std::path::{Path, PathBuf};

    /// A root with `a/b`, `file` and these links, next to an empty `outside`, and its host path.
    fn root_with(links: &[(&str, &str)]) -> (tempfile::TempDir, PathBuf, ContainerRoot) {
        let dir = tempfile::tempdir().unwrap();
        let host_path = dir.path().join("root");
        std::fs::create_dir_all(host_path.join("a/b")).unwrap();
        std::fs::write(host_path.join("file"), "").unwrap();
        std::fs::create_dir(dir.path().join("outside")).unwrap();
        for (from, to) in links {
            symlink(to, host_path.join(from)).unwrap();
        }
        let root = ContainerRoot::at_path(&host_path).unwrap();
        (dir, host_path, root)
    }

    /// The path to which a descriptor refers, relative to the root.
    fn relative_path(fd: &OwnedFd, root: &Path) -> String {
        let path = std::fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).unwrap();
        path.strip_prefix(root.canonicalize().unwrap()).expect("inside").display().to_string()
    }

    #[test]
    fn paths_and_symlinks_stay_inside_the_root() {
        let (_dir, host_path, root) = root_with(&[
            ("etc", "../../../../etc"),
            ("up", ".."),
            ("outside", "../outside"),
            ("abs", "/a/b"),
            ("chain", "abs/../c"),
            ("dangling", "/run/deep/er"),
            ("a/self", "."),
        ]);
        let create = |path: &str| root.create(path, Leaf::Directory, ResolveFlags::empty());
        for (path, expected) in [
            ("/", ""),
            ("/a/b", "a/b"),
            ("a//./b/", "a/b"),
            ("/../../a", "a"),
            ("/up/up/a", "a"),
            ("/abs", "a/b"),
            ("/a/self/self/b", "a/b"),
            ("/chain", "a/c"),
            ("/dangling/z", "run/deep/er/z"),
            ("/new/../newer", "newer"),
        ] {
            assert_eq!(relative_path(&create(path).expect(path), &host_path), expected, "{path}");
        }
        // Inside the root, the links `etc` and `outside` point to themselves.
        for path in ["/etc/new", "/outside/x"] {
            assert_eq!(create(path).err(), Some(Errno::LOOP), "{path}");
        }
        assert_eq!(std::fs::read_dir(host_path.join("../outside")).unwrap().count(), 0);
    }

    #[test]
    fn magic_links_are_rejected() {
        let root = ContainerRoot::of_current_process().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let open_dir = File::open(dir.path()).unwrap();
        for path in [
            format!("/proc/self/fd/{}", open_dir.as_raw_fd()),
            format!("/proc/self/fd/{}/new", open_dir.as_raw_fd()),
            "/proc/self/cwd".into(),
            "/proc/self/root/etc/passwd".into(),
            "/proc/self/exe".into(),
        ] {
            let assert_refused = |result: Result<()>| {
                let error = result.expect_err(&path);
                assert!(error.reason.contains("magic link"), "{error}");
            };
            assert_refused(root.ensure(Step::Mount, &path, Leaf::File).map(drop));
            assert_refused(root.ensure(Step::Mount, &path, Leaf::Directory).map(drop));
            assert_refused(root.find(Step::Mask, &path).map(drop));
            assert_refused(
                root.open_file(Step::User, &path, &Descriptors::open().unwrap()).map(drop),
            );
            assert_refused(root.enter(&path));
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn symlinks_are_rejected_where_not_allowed() {
        let (_dir, _, root) = root_with(&[("proc", "/a"), ("a/l", "b")]);
        let ensure = |path| root.ensure_without_links(Step::Mount, path);
        for path in ["/proc", "/a/l", "/a/l/c"] {
            let error = ensure(path).unwrap_err();
            assert!(error.reason.contains("symbolic link"), "{error}");
        }
        assert!(ensure("/a/b/c").is_ok());
        assert_eq!(ensure("/file/c").unwrap_err().errno, Some(libc::ENOTDIR));
    }

    #[test]
    fn mounts_need_a_target_of_their_kind() {
        let (_dir, _, root) = root_with(&[]);
        for (path, mount, problem) in [
            ("/a/b", Leaf::Directory, None),
            ("/file", Leaf::File, None),
            ("/new", Leaf::File, None),
            ("//./", Leaf::Directory, Some("cannot mount over the root directory")),
            ("/file", Leaf::Directory, Some("a directory cannot be mounted on a file")),
            ("/a/b", Leaf::File, Some("a file cannot be mounted on a directory")),
        ] {
            let error = root.mount_point(path, mount).err();
            let reason = error.map(|error| error.reason);
            assert_eq!(reason.as_deref(), problem, "{path}");
        }
    }

    #[test]
    fn find_creates_nothing() {
        let (_dir, host_path, root) = root_with(&[("dangling", "/nowhere")]);
        assert!(root.find(Step::Mask, "/a/b").unwrap().is_some());
        for path in ["/a/x", "/file/x", "/dangling"] {
            assert!(root.find(Step::Mask, path).unwrap().is_none(), "{path}");
        }
        assert!(!host_path.join("nowhere").exists());
    }

    #[test]
    fn missing_symlink_target_is_created() {
        let (_dir, host_path, root) = root_with(&[("resolv", "run/systemd/resolv.conf")]);
        root.ensure(Step::Mount, "/resolv", Leaf::File).unwrap();
        assert!(host_path.join("run/systemd/resolv.conf").is_file());
    }

    #[test]
    fn devices_are_only_opened_as_the_null_device() {
        let root = ContainerRoot::of_current_process().unwrap();
        let descriptors = Descriptors::open().unwrap();
        assert!(root.open_file(Step::User, "/dev/null", &descriptors).is_err());
        assert!(root.open_file(Step::User, "/nonexistent", &descriptors).unwrap().is_none());
        assert!(root.open_null(Step::Stdio).is_ok());
    }
}
