//! Programs that run beside a test, and end with it even if it is killed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Result;

/// A program in a PID namespace of its own. All its processes end on drop.
pub struct Server {
    unshare: Child,
    log: PathBuf,
}

impl Server {
    /// Runs a shell command in `dir` and in the network namespace of the calling thread. Its output
    /// goes to `NAME.log` in `dir`.
    pub fn start(dir: &Path, name: &str, command: &str) -> Result<Self> {
        let log = dir.join(format!("{name}.log"));
        let file = File::create(&log)?;
        // The shell is PID 1. It waits in `read` until this process closes its input or dies.
        let unshare = Command::new("unshare")
            .args(["--pid", "--fork", "--mount-proc", "sh", "-c"])
            .arg(format!("{command} & read end"))
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()?;
        Ok(Self { unshare, log })
    }

    /// All that the program has printed; empty if the log cannot be read, as after its removal.
    #[must_use]
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // `wait` closes the input first. That ends `read`, and with it the PID namespace.
        drop(self.unshare.wait());
    }
}
