//! In-memory file systems for secrets, which only one container can access.
//!
//! The daemon creates each file system as a detached mount, writes its files by descriptor, makes
//! it read-only and passes its descriptor to the shim. No path on the host leads to the files, and
//! they are deleted with the last mount. The pages are never swapped: this requires Linux 6.4 for
//! tmpfs, and older kernels use ramfs.

use std::io::Write as _;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, chownat, fchmod, fchown, mkdirat, openat};
use rustix::io::Errno;
use rustix::mount::{FsPickFlags, fsconfig_reconfigure, fsconfig_set_flag, fspick};

use super::RESTRICTED;
use super::attributes::write_protection;
use super::mount::NewMount;
use crate::error::{ErrorContext, Result, Step};
use crate::syscall::{Scope, mount_setattr};
use crate::user_namespace::{IdRange, host_id};

/// The largest page of all supported machines, for the size limit of the tmpfs. A limit that is too
/// high costs nothing, because only pages in use are allocated.
const PAGE_BYTES: usize = 64 << 10;

/// How long other processes may keep a file open for writing, and the time between two checks.
const WRITERS_WAIT_MAX: Duration = Duration::from_secs(30);
const WRITERS_POLL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub struct ContentFile<'a> {
    /// Path in the file system without leading `/`. Parent directories are created.
    pub path: String,
    /// Owner, as the container sees it.
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub data: &'a [u8],
}

/// Creates a read-only in-memory file system with these files and this SELinux label. `ids` maps
/// the owners of the files to IDs of the host, if the container has a user namespace.
pub(crate) fn content_mount(
    files: &[ContentFile<'_>],
    ids: Option<IdRange>,
    label: Option<&str>,
) -> Result<OwnedFd> {
    let subject = "secrets in memory";
    let mount = create_mount(files, label).during(Step::Mount, subject)?;
    let root_id = host_id(ids, 0)?;
    let uid = Uid::from_raw(root_id);
    let gid = Gid::from_raw(root_id);
    chownat(&mount, ".", Some(uid), Some(gid), AtFlags::empty()).during(Step::Mount, subject)?;
    for file in files {
        let owner = (host_id(ids, file.uid)?, host_id(ids, file.gid)?);
        write_file(&mount, file, owner, root_id).during(Step::Mount, &file.path)?;
    }
    make_read_only(&mount, WRITERS_WAIT_MAX).during(Step::Mount, "secrets read-only")?;
    Ok(mount)
}

/// Makes the mount read-only. The kernel refuses this while a file is open for writing. A child
/// that another thread forks during [`write_file`] keeps the file open until it executes its
/// program.
fn make_read_only(mount: &OwnedFd, wait_max: Duration) -> rustix::io::Result<()> {
    let attributes = write_protection();
    let mut waited = Duration::ZERO;
    loop {
        let changed = match mount_setattr(mount, attributes, Scope::Mount) {
            Err(Errno::NOSYS) => make_file_system_read_only(mount),
            changed => changed,
        };
        match changed {
            Err(Errno::BUSY) if waited < wait_max => std::thread::sleep(WRITERS_POLL),
            result => return result,
        }
        waited += WRITERS_POLL;
    }
}

/// Before Linux 5.12, a detached mount cannot be changed, but its file system can.
fn make_file_system_read_only(mount: &OwnedFd) -> rustix::io::Result<()> {
    let flags = FsPickFlags::FSPICK_EMPTY_PATH | FsPickFlags::FSPICK_CLOEXEC;
    let context = fspick(mount, "", flags)?;
    fsconfig_set_flag(&context, "ro")?;
    fsconfig_reconfigure(&context)
}

fn create_mount(files: &[ContentFile<'_>], label: Option<&str>) -> rustix::io::Result<OwnedFd> {
    // Each file gets a spare page, and so does the total: a size of zero would mean no limit.
    let file_pages = |file: &ContentFile<'_>| {
        file.data.len().div_ceil(PAGE_BYTES) + file.path.split('/').count() + 1
    };
    let pages: usize = files.iter().map(file_pages).sum();
    let size = ((pages + 1) * PAGE_BYTES).to_string();
    let mode_option = ("mode", "755");
    let options = [mode_option, ("size", size.as_str()), ("noswap", "")];
    let tmpfs = NewMount::new("tmpfs", RESTRICTED).options(&options);
    match tmpfs.labeled(label).make() {
        // Before Linux 6.4, tmpfs rejects `noswap`. A ramfs is never swapped, and has no size.
        Err(Errno::INVAL) => {
            NewMount::new("ramfs", RESTRICTED).options(&[mode_option]).labeled(label).make()
        }
        made => made,
    }
}

fn chown(file: impl AsFd, uid: u32, gid: u32) -> rustix::io::Result<()> {
    fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))
}

/// Creates a file for `uid` and `gid`, and its parent directories for `root_id`: IDs of the host.
fn write_file(
    mount: &OwnedFd,
    file: &ContentFile<'_>,
    (uid, gid): (u32, u32),
    root_id: u32,
) -> std::io::Result<()> {
    let mut components = file.path.split('/');
    let name = components.next_back().unwrap_or_default();
    let dir_flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let dir_mode = Mode::from_raw_mode(0o755);
    let mut dir = openat(mount.as_fd(), ".", dir_flags, Mode::empty())?;
    for component in components.filter(|component| !component.is_empty()) {
        let is_new = match mkdirat(&dir, component, dir_mode) {
            Err(Errno::EXIST) => false,
            result => result.map(|()| true)?,
        };
        dir = openat(&dir, component, dir_flags, Mode::empty())?;
        if is_new {
            // The daemon's umask has reduced the mode.
            fchmod(&dir, dir_mode)?;
            chown(&dir, root_id, root_id)?;
        }
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let mut output = std::fs::File::from(openat(&dir, name, flags, Mode::from_raw_mode(0o600))?);
    output.write_all(file.data)?;
    chown(&output, uid, gid)?;
    fchmod(&output, Mode::from_raw_mode(file.mode))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn mount_becomes_read_only_when_a_child_has_closed_its_file() {
        if !test_machine::has_containers() {
            return;
        }
        let mount = create_mount(&[], None).unwrap();
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::CLOEXEC;
        let open = || openat(&mount, "secret", flags, Mode::RUSR);
        // The child keeps the file open for writing until shortly after its input is closed.
        let mut child = Command::new("sh")
            .args(["-c", "cat; sleep 0.1"])
            .stdin(Stdio::piped())
            .stdout(open().unwrap())
            .spawn()
            .unwrap();
        let short_wait = WRITERS_POLL;
        assert_eq!(make_read_only(&mount, short_wait), Err(Errno::BUSY));
        drop(child.stdin.take());
        assert_eq!(make_read_only(&mount, WRITERS_WAIT_MAX), Ok(()));
        assert_eq!(open().err(), Some(Errno::ROFS));
        child.wait().unwrap();
    }
}
