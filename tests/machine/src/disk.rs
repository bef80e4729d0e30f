//! File systems of a chosen kind and size, on loop devices.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

use crate::{has_package, is_root_or_skip, run, skip};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileSystem {
    #[default]
    Ext4,
    /// It needs at least 300 MiB.
    Xfs,
    Btrfs,
}

impl FileSystem {
    /// The program that creates it, and the Debian package of that program.
    #[must_use]
    pub fn tool(self) -> (&'static str, &'static str) {
        match self {
            Self::Ext4 => ("mkfs.ext4", "e2fsprogs"),
            Self::Xfs => ("mkfs.xfs", "xfsprogs"),
            Self::Btrfs => ("mkfs.btrfs", "btrfs-progs"),
        }
    }

    /// Creates an empty image. The file is sparse.
    pub fn make_image(self, image: &Path, size_mib: u32) -> Result<()> {
        let file = std::fs::File::create(image).with_context(|| image.display().to_string())?;
        file.set_len(u64::from(size_mib) << 20)?;
        run(Command::new(self.tool().0).arg("-q").arg(image)).map(drop)
    }
}

/// A file system that is only mounted in the namespace of a child, and so ends with the test.
pub struct Disk {
    holder: Child,
    path: PathBuf,
}

impl Disk {
    /// Keeps the image in `dir`. `None` after printing why the test is skipped.
    pub fn mount(dir: &Path, kind: FileSystem, size_mib: u32) -> Result<Option<Self>> {
        let (program, package) = kind.tool();
        if !is_root_or_skip() || !has_package(program, package) {
            return Ok(None);
        }
        kind.make_image(&dir.join("image"), size_mib)?;
        let script = "mkdir disk && mount -o loop image disk && echo && exec cat";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).current_dir(dir);
        let holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut disk = Self { path: format!("/proc/{}/cwd/disk", holder.id()).into(), holder };
        if disk.holder.stdout.as_mut().context("the output")?.read(&mut [0])? == 0 {
            skip(&format!("a file system cannot be mounted here: {kind:?}"));
            return Ok(None);
        }
        Ok(Some(disk))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Lets ext4 refuse all writes, as after an error of the device.
    pub fn abort(&self) -> Result<()> {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--wd", "--target", &self.holder.id().to_string()]);
        run(command.args(["mount", "-o", "remount,abort", "disk"])).map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // This closes the input of the child, which then exits.
        drop(self.holder.wait());
    }
}

/// The bytes that are in use on the file system of `path`, after it has written all changes.
pub fn used_bytes(path: &Path) -> Result<u64> {
    rustix::fs::syncfs(std::fs::File::open(path)?)?;
    let statistics = rustix::fs::statvfs(path)?;
    Ok((statistics.f_blocks - statistics.f_bfree) * statistics.f_frsize)
}
