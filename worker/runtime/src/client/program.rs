//! A copy of the shim program in memory, and its use for helper commands.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fd_socket::{ProgramSource, SealedProgram};
use files::failed_to;

use super::Error;

/// Name of the shim's executable file.
const FILE_NAME: &str = "swarm-shim";

/// Maximum number of bytes of a helper's standard error that are kept for the error message.
const STDERR_BYTES_MAX: usize = 1000;

/// An immutable memfd copy, which neither an upgrade nor a container can change (CVE-2019-5736).
#[derive(Debug)]
pub(super) struct ShimProgram(SealedProgram);

impl ShimProgram {
    pub(super) fn load(source: &ProgramSource) -> Result<Self, Error> {
        let path = source
            .path(FILE_NAME)
            .map_err(failed_to("find the running executable", "/proc/self/exe"))?;
        let copy = SealedProgram::copy(FILE_NAME, &path);
        Ok(Self(copy.map_err(failed_to("load the shim from", &path))?))
    }

    /// Path below `/proc` for executing the copy, valid while this value lives.
    pub(super) fn path(&self) -> PathBuf {
        self.0.path()
    }

    /// Command that runs the shim program as a helper on the directory `dir`. A `flag` such as
    /// [`crate::shim::REMOVE`] selects what it does.
    pub(super) fn command(&self, flag: &str, dir: &Path) -> Command {
        let mut command = Command::new(self.path());
        command.arg0(FILE_NAME).arg(flag).arg(dir).env_clear();
        command
    }

    /// Runs a [`Self::command`] to its end. Returns its error output if it fails.
    pub(super) fn run(&self, flag: &str, dir: &Path, args: &[String]) -> Result<(), String> {
        let output = self
            .command(flag, dir)
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .output()
            .map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = &output.stderr[..output.stderr.len().min(STDERR_BYTES_MAX)];
        match String::from_utf8_lossy(stderr).trim_end() {
            "" => Err(output.status.to_string()),
            reason => Err(reason.to_owned()),
        }
    }
}
