//! Sealed in-memory copies of programs.
//!
//! Because it is a copy, upgrading or removing the file affects no process that runs or is being
//! started. Because it is sealed, no process can modify the program through `/proc/PID/exe`
//! (CVE-2019-5736).

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

/// Source of a program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProgramSource {
    /// The file with the program's name next to the running executable.
    BesideExecutable,
    Path(PathBuf),
}

impl ProgramSource {
    /// Path of the program with this name.
    ///
    /// # Errors
    /// If the running executable cannot be determined.
    pub fn path(&self, name: &str) -> io::Result<PathBuf> {
        match self {
            Self::BesideExecutable => Ok(std::env::current_exe()?.with_file_name(name)),
            Self::Path(path) => Ok(path.clone()),
        }
    }
}

/// A sealed copy of a program.
#[derive(Debug)]
pub struct SealedProgram(OwnedFd);

impl SealedProgram {
    /// Copies the program at `path`. Its processes have `name` as the name of their executable.
    pub fn copy(name: &str, path: &Path) -> io::Result<Self> {
        let mut program = File::open(path)?;
        let mut copy = File::from(create_memfd(name)?);
        io::copy(&mut program, &mut copy)?;
        let seals = SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
        fcntl_add_seals(&copy, seals)?;
        Ok(Self(copy.into()))
    }

    /// Path for executing the copy, valid in this process and in a child that it is spawning. The
    /// descriptor is close-on-exec, which takes effect only after the kernel has opened the
    /// program.
    pub fn path(&self) -> PathBuf {
        Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string())
    }
}

/// Creates an empty executable memfd. Kernels before 6.3 reject `MFD_EXEC`, but make every memfd
/// executable, so the call is repeated without it.
fn create_memfd(name: &str) -> rustix::io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    match memfd_create(name, flags | MemfdFlags::EXEC) {
        Err(rustix::io::Errno::INVAL) => memfd_create(name, flags),
        result => result,
    }
}
