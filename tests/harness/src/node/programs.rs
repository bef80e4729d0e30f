//! Other programs on a node, and the files that they see.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use test_machine::run;

use super::Node;

impl Node {
    /// Starts a program as this node's daemon, in place of swarmd. Returns its PID in the node.
    pub fn launch(&self, program: &Path, args: &[String]) -> Result<u32> {
        let log_path = self.log_path();
        // The node's PID 1 expects the log file, the program and its arguments, separated by tabs.
        let command =
            format!("start\t{}\t{}\t{}", log_path.display(), program.display(), args.join("\t"));
        let pid = self.send_to_init(&command)?;
        pid.parse().with_context(|| format!("{pid:?} should be the daemon's pid"))
    }

    /// A command that runs on this node: in its namespaces, with its files.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Result<Command> {
        let pid = self.pid().context("the node is powered off")?;
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--target={pid}"))
            .args(["--mount", "--net", "--uts"])
            // `pid` is the parent of the node's PID 1: only its children are in the PID namespace.
            .arg(format!("--pid=/proc/{pid}/ns/pid_for_children"))
            .arg("--")
            .arg(program);
        Ok(command)
    }

    /// Mounts an overlay on the node's `/etc` until it is powered off, so that changes do not reach
    /// this host. Returns the path at which the test can change these files from outside.
    pub fn own_etc(&self) -> Result<PathBuf> {
        let mut options = "lowerdir=/etc".to_owned();
        for option in ["upperdir", "workdir"] {
            let dir = self.dir.join("etc").join(option);
            std::fs::create_dir_all(&dir)?;
            write!(options, ",{option}={}", dir.display())?;
        }
        let pid = self.pid().context("the node is powered off")?;
        let is_mounted = std::fs::read_to_string(format!("/proc/{pid}/mounts"))?.contains(&options);
        if !is_mounted {
            run(self.command("mount")?.args(["-t", "overlay", "overlay", "-o", &options, "/etc"]))?;
        }
        Ok(PathBuf::from(format!("/proc/{pid}/root/etc")))
    }
}
