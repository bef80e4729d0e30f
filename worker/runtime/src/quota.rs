//! Limits the size of a container's writable layer with a project quota of ext4 or XFS: the kernel
//! counts all files with the same *project* ID against one limit.
#![allow(unsafe_code, reason = "rustix has no interface for project quotas")]

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::{ErrorContext, Result, RuntimeError, Step};

/// Attributes of a file, as `struct fsxattr`.
#[derive(Default)]
#[repr(C)]
struct FileAttributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    shared_extent_size: u32,
    padding: [u8; 8],
}

/// Limits of a project, as `struct if_dqblk`.
#[derive(Default)]
#[repr(C)]
struct Limits {
    hard_kib: u64,
    soft_kib: u64,
    /// Current usage, inode limits and grace times, which this module does not set.
    unused_fields: [u64; 6],
    /// Bit mask of the fields that the kernel applies.
    valid: u32,
}

// `FS_IOC_FSGETXATTR` and `FS_IOC_FSSETXATTR`, from linux/fs.h.
const GET_ATTRIBUTES: libc::c_ulong = 0x801c_581f;
const SET_ATTRIBUTES: libc::c_ulong = 0x401c_5820;
/// `FS_XFLAG_PROJINHERIT`: new files belong to the project of their directory.
const INHERIT_PROJECT: u32 = 0x200;
/// The system call `quotactl_fd`, with the same number on all architectures.
const QUOTACTL_FD: libc::c_long = 443;
/// `QCMD(Q_SETQUOTA, PRJQUOTA)`: sets the limits of a project.
const SET_PROJECT_LIMITS: libc::c_uint = (0x80_0008 << 8) | 2;
/// `QIF_BLIMITS`: only the block limits `hard_kib` and `soft_kib` are applied.
const BLOCK_LIMITS: u32 = 1;

/// Limits the total size of all files that will be created in `dir`, which must be empty.
pub(crate) fn limit(dir: &Path, bytes: u64) -> Result<()> {
    let set_limit = || -> std::io::Result<()> {
        let file = File::open(dir)?;
        let project = join_project(&file, dir)?;
        let kib = bytes.div_ceil(1024);
        let limits =
            Limits { hard_kib: kib, soft_kib: kib, valid: BLOCK_LIMITS, ..Limits::default() };
        let fd = file.as_raw_fd();
        // SAFETY: the kernel reads the structure, which outlives the call.
        syscall_result(unsafe {
            libc::syscall(QUOTACTL_FD, fd, SET_PROJECT_LIMITS, project, &raw const limits)
        })
    };
    set_limit().map_err(|error| {
        let reason = match error.raw_os_error() {
            // A file system that was built without quotas has the same error.
            Some(libc::ENOSYS) if lacks_system_call() => "it requires Linux 5.14".to_owned(),
            _ if this_process::is_in_user_namespace() => {
                "a node in a user namespace cannot set quotas".to_owned()
            }
            _ => format!(
                "the file system of the containers has no project quotas ({error}): use ext4 or \
                 XFS, mounted with the option prjquota"
            ),
        };
        RuntimeError::refuse(Step::Overlay, "storage option size", reason)
    })
}

fn lacks_system_call() -> bool {
    let no_file: libc::c_int = -1;
    // SAFETY: the kernel rejects the descriptor, and accesses no memory.
    let result = syscall_result(unsafe {
        libc::syscall(QUOTACTL_FD, no_file, SET_PROJECT_LIMITS, 0, std::ptr::null::<Limits>())
    });
    result.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSYS))
}

/// Adds the empty `dir` to the project of `limited_dir`, so that both share one quota.
pub(crate) fn share(dir: &Path, limited_dir: &Path) -> Result<()> {
    let joined = File::open(dir).and_then(|file| join_project(&file, limited_dir));
    joined.map(drop).during(Step::Overlay, dir.display())
}

/// Whether [`limit`] has limited a directory. Errors mean that its file system has no projects.
pub(crate) fn is_limited(dir: &Path) -> bool {
    let project = File::open(dir).and_then(|file| Ok(read_attributes(&file)?.project));
    matches!((project, own_project_id(dir)), (Ok(actual), Ok(own)) if actual == own)
}

/// Adds the open directory `dir` to the project of the directory `owner`. Returns the project ID.
fn join_project(dir: &File, owner: &Path) -> std::io::Result<u32> {
    let mut attributes = read_attributes(dir)?;
    attributes.project = own_project_id(owner)?;
    attributes.flags |= INHERIT_PROJECT;
    // SAFETY: the request reads exactly this structure.
    let result = unsafe { libc::ioctl(dir.as_raw_fd(), SET_ATTRIBUTES, &raw const attributes) };
    syscall_result(result.into())?;
    Ok(attributes.project)
}

/// The ID of a directory's own project: the low 32 bits of its inode number, so none is allocated.
fn own_project_id(dir: &Path) -> std::io::Result<u32> {
    let low_bits = std::fs::metadata(dir)?.ino() & u64::from(u32::MAX);
    Ok(u32::try_from(low_bits).expect("the mask has 32 bits"))
}

fn read_attributes(file: &File) -> std::io::Result<FileAttributes> {
    let mut attributes = FileAttributes::default();
    // SAFETY: the request writes exactly this structure.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), GET_ATTRIBUTES, &raw mut attributes) };
    syscall_result(result.into())?;
    Ok(attributes)
}

fn syscall_result(result: libc::c_long) -> std::io::Result<()> {
    if result == -1 { Err(std::io::Error::last_os_error()) } else { Ok(()) }
}
