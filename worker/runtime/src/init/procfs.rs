//! The procfs through which the runtime sets kernel parameters and the OOM score.
//!
//! It is never the container's `/proc`, where a mount or a link could lead a write to another file
//! (CVE-2019-19921, CVE-2025-52881).

use std::io::{self, ErrorKind, Write as _};
use std::os::fd::OwnedFd;

use archive::Descriptors;
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};

use crate::error::{ErrorContext, Result, Step};
use crate::rootfs;

pub(super) struct Procfs(OwnedFd);

impl Procfs {
    /// Creates a procfs that is never attached, so that no path leads to it. Must be called before
    /// the root is changed: in a user namespace, a new procfs requires a visible one.
    pub(super) fn private() -> Result<Self> {
        rootfs::new_procfs().map(Self)
    }

    /// Opens the node's `/proc`. Must be called before this process enters a container.
    pub(super) fn of_node() -> Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        open("/proc", flags, Mode::empty()).map(Self).during(Step::Shim, "/proc")
    }

    /// Writes to a file of this procfs. The lookup fails instead of leaving it.
    pub(super) fn write(&self, path: &str, value: &str) -> io::Result<()> {
        let scope = ResolveFlags::NO_XDEV | ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let file = openat2(&self.0, path, flags, Mode::empty(), scope)?;
        std::fs::File::from(file).write_all(value.as_bytes())
    }

    /// Replaces the OOM score of this process, which has inherited the very low one of the shim.
    pub(super) fn set_oom_score(&self, score: i32) -> Result<()> {
        match self.write("self/oom_score_adj", &score.to_string()) {
            // In a user namespace, a process cannot lower its score below that of the daemon. The
            // container then keeps the daemon's score.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && this_process::is_in_user_namespace() =>
            {
                Ok(())
            }
            written => written.during(Step::OomScore, score),
        }
    }

    /// Keeps only the directory through which this process reopens files that it has checked.
    pub(super) fn into_descriptors(self) -> Result<Descriptors> {
        Descriptors::in_procfs(&self.0).during(Step::Shim, "/proc/self/fd")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_do_not_leave_the_procfs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let procfs = Procfs::of_node().unwrap();
        for prefix in ["", "..", "self/root"] {
            let path = format!("{prefix}{}", file.path().display());
            assert!(procfs.write(&path, "text").is_err(), "{path}");
        }
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "");
    }
}
