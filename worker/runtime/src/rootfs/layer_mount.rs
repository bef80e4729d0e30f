//! Gives this process access to the files of image layers, through a detached mount.
//!
//! Builds copy files from and to images with it. The mount ends with its descriptor, also if the
//! process is killed.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use archive::Descriptors;
use rustix::fs::{CWD, OFlags};
use rustix::process::chdir;

use super::mount::clone_mount;
use super::{ROOTFS_DIR, make_private, overlay};
use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::selinux::NO_LABEL;
use crate::spec::RuntimeSpec;
use crate::syscall;
use crate::user;

/// The root of an image's files, usually a mount. Untrusted paths and links stay inside of it.
#[derive(Debug)]
pub struct LayerMount(ContainerRoot);

impl LayerMount {
    /// Uses a directory of the host as the root, without mounting anything.
    pub fn directory(path: &Path) -> Result<Self> {
        ContainerRoot::at_path(path).map(Self).during(Step::Overlay, path.display())
    }

    /// Mounts layers, topmost first, without a writable one. `dir` is an empty directory, which is
    /// not needed afterwards.
    pub fn read_only(layers: &[PathBuf], dir: &Path) -> Result<Self> {
        match layers {
            // Without a writable layer, overlayfs needs at least two layers.
            [only] => Self::directory(only),
            layers => in_mount_namespace(dir, || {
                overlay::mount_read_only(layers)?;
                mounted_root()
            }),
        }
    }

    /// Mounts layers below a writable one, `dir/upper`, which can become a layer of an image. `dir`
    /// must also contain the empty directories `work` and `rootfs`.
    pub fn writable(layers: &[PathBuf], dir: &Path) -> Result<Self> {
        in_mount_namespace(dir, || {
            overlay::mount(layers, overlay::UpperLayer::ForImage, NO_LABEL)?;
            mounted_root()
        })
    }

    /// Opens an existing file. Links stay below the root.
    pub fn open(&self, path: &str, flags: OFlags) -> rustix::io::Result<OwnedFd> {
        // The leading slash makes an empty path, which the kernel rejects, refer to the root.
        self.0.open(format!("/{path}").as_str(), flags)
    }

    /// The user and group ID for `user[:group]`, with the names of the image. As in
    /// Docker's `--chown`, a single number is both.
    pub fn owner(&self, text: &str) -> Result<(u32, u32)> {
        if let Ok(number) = text.parse() {
            return Ok((number, number));
        }
        self.user(text)
    }

    /// The user and group ID with which a container of these layers runs as `user[:group]`. `dir`
    /// is created for the mount point, and concurrent calls can share it.
    pub fn user_of_image(layers: &[PathBuf], dir: &Path, text: &str) -> Result<(u32, u32)> {
        std::fs::create_dir_all(dir.join(ROOTFS_DIR)).during(Step::Overlay, dir.display())?;
        Self::read_only(layers, dir)?.user(text)
    }

    fn user(&self, text: &str) -> Result<(u32, u32)> {
        let spec = RuntimeSpec { user: text.to_owned(), ..RuntimeSpec::default() };
        let user = user::find(&self.0, &spec, &Descriptors::open().during(Step::User, text)?)?;
        Ok((user.uid, user.gid))
    }
}

impl AsFd for LayerMount {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Clones the mounted layers as a detached mount, which outlives the mount namespace.
fn mounted_root() -> Result<LayerMount> {
    let root = clone_mount(CWD, ROOTFS_DIR).during(Step::Overlay, ROOTFS_DIR)?;
    Ok(LayerMount(ContainerRoot::from_mount(root)))
}

/// Runs `mount` in a thread with its own mount namespace and the working directory `dir`. Its
/// mounts end with the thread, except for detached ones that it returns.
fn in_mount_namespace<T: Send>(dir: &Path, mount: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let work = || {
        syscall::unshare_thread_mounts().during(Step::Mount, "namespace")?;
        make_private().during(Step::Mount, "make / private")?;
        chdir(dir).during(Step::Overlay, dir.display())?;
        mount()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("mount layers".to_owned())
            .spawn_scoped(scope, work)
            .map_err(|error| RuntimeError::refuse(Step::Overlay, "thread", error))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Mode, openat};

    use super::*;

    #[test]
    fn layers_are_read_and_written_without_leaving_mounts() {
        if !rustix::process::geteuid().is_root() {
            test_machine::skip("needs root to mount");
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let layers: Vec<PathBuf> = ["a", "b"].map(|name| dir.path().join(name)).to_vec();
        // The user `app` has the UID 7 in the topmost layer, and 17 in the one below.
        for (layer, uid) in layers.iter().zip([7, 17]) {
            std::fs::create_dir_all(layer.join("etc")).unwrap();
            std::fs::write(layer.join("etc/passwd"), format!("app:x:{uid}:8::/:\n")).unwrap();
        }
        for name in ["upper", "work", "rootfs"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        let mount = LayerMount::writable(&layers, dir.path()).unwrap();
        assert_eq!(mount.owner("app").unwrap(), (7, 8));
        assert_eq!(mount.owner("5").unwrap(), (5, 5));
        assert!(mount.owner("nobody").is_err());
        let flags = OFlags::CREATE | OFlags::WRONLY;
        openat(&mount, "etc/new", flags, Mode::RUSR).unwrap();
        drop(mount);
        assert!(dir.path().join("upper/etc/new").exists());
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        assert!(!mounts.contains(dir.path().to_str().unwrap()), "no mount is left");
        let read_only = LayerMount::read_only(&layers, dir.path()).unwrap();
        assert!(read_only.open("../../etc/passwd", OFlags::PATH).is_ok(), "`..` stays inside");
        assert!(openat(&read_only, "etc/new", flags, Mode::RUSR).is_err());
    }
}
