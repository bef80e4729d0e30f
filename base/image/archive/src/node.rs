//! Handles (`O_PATH`) with which the type of a file is checked before it is opened.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use rustix::fs::{CWD, Dir, FileType, Mode, OFlags, Stat, fstat, fstatfs, openat};
use rustix::path::Arg;

/// Memory limit for the names of a directory, which a container can fill with any number of files.
pub(crate) const NAMES_BYTES_MAX: usize = 64 << 20;
/// The file systems that show state of the kernel, by their numbers in `linux/magic.h`.
const KERNEL_FILE_SYSTEMS: [u64; 10] = [
    0x9fa0,      // procfs
    0x6265_6572, // sysfs
    0x0027_e0eb, // cgroup
    0x6367_7270, // cgroup2
    0x1cd1,      // devpts
    0x1980_0202, // mqueue
    0x6462_6720, // debugfs
    0x7472_6163, // tracefs
    0x7363_6673, // securityfs
    0xcafe_4a11, // bpf
];

/// The directory `/proc/self/fd`. A handle is reopened through it, because other programs can
/// change the file's path. It stays usable after this process has entered a container.
#[derive(Debug)]
pub struct Descriptors(OwnedFd);

impl Descriptors {
    /// Opens the directory. Fails if `/proc` is not mounted.
    pub fn open() -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(openat(CWD, "/proc/self/fd", flags, Mode::empty())?))
    }

    /// Opens the directory in a procfs that need not be mounted on `/proc`.
    pub fn in_procfs(procfs: impl AsFd) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(openat(procfs, "self/fd", flags, Mode::empty())?))
    }
}

/// A node of a file system (not of the cluster): an `O_PATH` handle of any file, with its metadata.
#[derive(Debug)]
pub struct Node {
    fd: OwnedFd,
    stat: Stat,
}

impl Node {
    /// Finds a file in a directory, without following a symbolic link.
    pub fn at(dir: impl AsFd, name: impl Arg) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Self::new(openat(dir, name, flags, Mode::empty())?)
    }

    /// Uses a descriptor that was opened with `O_PATH`.
    pub fn new(fd: OwnedFd) -> io::Result<Self> {
        let stat = fstat(&fd)?;
        Ok(Self { fd, stat })
    }

    pub fn stat(&self) -> &Stat {
        &self.stat
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    pub fn is_directory(&self) -> bool {
        self.kind() == FileType::Directory
    }

    /// Opens a regular file for reading. Fails for other types, because opening a device can have
    /// effects.
    pub fn open_file(&self, descriptors: &Descriptors) -> io::Result<File> {
        self.reopen(descriptors, OFlags::RDONLY)
    }

    /// Like [`Self::open_file`], with another kind of access.
    pub(crate) fn reopen(&self, descriptors: &Descriptors, access: OFlags) -> io::Result<File> {
        if self.kind() != FileType::RegularFile {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let name = self.fd.as_raw_fd().to_string();
        // With `NONBLOCK`, another program's lease on the file cannot stall the call.
        let flags = access | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        Ok(openat(&descriptors.0, name, flags, Mode::empty())?.into())
    }

    pub fn open_directory(&self) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(openat(&self.fd, c".", flags, Mode::empty())?)
    }

    /// All names in a directory, sorted by their bytes.
    pub fn names(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut dir = Dir::new(self.open_directory()?)?;
        let names = next_names(&mut dir, NAMES_BYTES_MAX)?;
        // A further entry means that the limit was reached.
        if dir.read().is_some() {
            let reason = format!("a directory has more than {NAMES_BYTES_MAX} bytes of names");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
        }
        Ok(names)
    }

    /// Whether the file belongs to a file system with state of the kernel, where reading can block
    /// or never end.
    pub fn is_of_kernel(&self) -> io::Result<bool> {
        Ok(KERNEL_FILE_SYSTEMS.contains(&self.file_system_magic()?))
    }

    /// The number of its file system in `linux/magic.h`. A negative one is unknown, and becomes 0.
    pub(crate) fn file_system_magic(&self) -> io::Result<u64> {
        Ok(u64::try_from(fstatfs(self)?.f_type).unwrap_or_default())
    }
}

/// Reads and sorts the next batch of names, which ends when it exceeds `bytes_max` of memory.
pub(crate) fn next_names(dir: &mut Dir, bytes_max: usize) -> io::Result<Vec<Vec<u8>>> {
    let mut names = Vec::new();
    let mut bytes = 0;
    while bytes <= bytes_max
        && let Some(entry) = dir.read()
    {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") {
            bytes += size_of::<Vec<u8>>() + name.len();
            names.push(name.to_vec());
        }
    }
    names.sort_unstable();
    Ok(names)
}

impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
