//! Errors of creating and running containers, which are passed between processes.

use std::fmt;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// Operation that failed. [`Self::phrase`] describes each one to users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Reading or validating the specification.
    ReadSpec,
    /// Creating files, sockets or processes of the shim.
    Shim,
    FindCgroups,
    /// Creating or limiting the container's cgroups.
    Cgroup,
    /// Creating the init process.
    Clone,
    /// Adding a process to the container's cgroups.
    EnterCgroup,
    /// Entering or configuring the network namespace.
    Network,
    /// Mounting the image layers.
    Overlay,
    PivotRoot,
    Mount,
    Device,
    /// Running a program that prepares the container.
    Hook,
    /// Masking or write-protecting a kernel path.
    Mask,
    Sysctl,
    Hostname,
    /// Writing `/etc/hosts`, `/etc/hostname` or `/etc/resolv.conf`.
    EtcFiles,
    /// Resolving the user and groups in the image.
    User,
    Rlimit,
    OomScore,
    Stdio,
    /// Dropping capabilities or changing the user ID.
    Privileges,
    Cwd,
    Seccomp,
    /// Executing a program, or entering the container for it.
    Exec,
    Log,
    Signal,
    /// The init process exited without an error message before it was ready.
    InitDied,
    /// The shim exited before its container.
    ShimDied,
    /// The container whose network it has joined has exited.
    NetworkOwnerDied,
}

impl Step {
    /// Description of the operation for error messages, followed by its subject.
    #[must_use]
    pub fn phrase(self) -> &'static str {
        match self {
            Self::ReadSpec => "read specification",
            Self::Shim => "run shim",
            Self::FindCgroups => "find cgroups",
            Self::Cgroup => "set up cgroup",
            Self::Clone => "create process",
            Self::EnterCgroup => "enter cgroup",
            Self::Network => "prepare network namespace",
            Self::Overlay => "stack layers",
            Self::PivotRoot => "change root",
            Self::Mount => "mount",
            Self::Device => "make device",
            Self::Hook => "run hook",
            Self::Mask => "protect path",
            Self::Sysctl => "set kernel parameter",
            Self::Hostname => "set hostname",
            Self::EtcFiles => "write network files",
            Self::User => "find user",
            Self::Rlimit => "set resource limit",
            Self::OomScore => "set oom score",
            Self::Stdio => "connect standard streams",
            Self::Privileges => "drop privileges",
            Self::Cwd => "change working directory",
            Self::Seccomp => "load system call filter",
            Self::Exec => "exec",
            Self::Log => "write logs",
            Self::Signal => "signal",
            Self::InitDied => "start container process",
            Self::ShimDied => "keep shim alive",
            Self::NetworkOwnerDied => "keep network",
        }
    }
}

/// A failed [`Step`] with its subject and reason.
///
/// Serializable, because it occurs in the init process or the shim and is reported by the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeError {
    pub step: Step,
    /// The path, name or number that the step worked on.
    pub subject: String,
    /// The system error, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errno: Option<i32>,
    /// The reason in words; empty for a system error. Shims of all releases use this format.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

pub(crate) type Result<T> = std::result::Result<T, RuntimeError>;

impl RuntimeError {
    /// Creates an error with a reason in words, for any failure that has no error number.
    pub fn refuse(step: Step, subject: impl fmt::Display, reason: impl fmt::Display) -> Self {
        Self { step, subject: subject.to_string(), errno: None, reason: reason.to_string() }
    }

    /// Creates an error from a system error.
    pub fn errno(step: Step, subject: impl fmt::Display, errno: Errno) -> Self {
        Self {
            step,
            subject: subject.to_string(),
            errno: Some(errno.raw_os_error()),
            reason: String::new(),
        }
    }

    /// The exit code, as in shells and Docker: 127 for a missing program, 126 for one that is not
    /// executable, 137 if it was killed with its shim, 125 if the container could not be created.
    pub fn exit_code(&self) -> i32 {
        match (self.step, self.errno) {
            (Step::Exec, Some(libc::ENOENT | libc::ENOTDIR)) => 127,
            (Step::Exec, _) => 126,
            (Step::ShimDied | Step::NetworkOwnerDied, _) => 137,
            _ => 125,
        }
    }
}

impl fmt::Display for RuntimeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.step.phrase(), self.subject)?;
        if !self.reason.is_empty() {
            write!(f, ": {}", self.reason)?;
        }
        if let Some(errno) = self.errno {
            write!(f, ": {}", std::io::Error::from_raw_os_error(errno))?;
        }
        // In a user namespace, a denial is probably caused by the node's missing privileges, unless
        // the step depends on the files of the image.
        let is_denied = matches!(self.errno, Some(libc::EPERM | libc::EACCES));
        let depends_on_image = matches!(self.step, Step::Exec | Step::Cwd | Step::User);
        if is_denied && !depends_on_image && this_process::is_in_user_namespace() {
            f.write_str(": this node runs in a user namespace, see `swarmctl doctor`")?;
        }
        Ok(())
    }
}

impl std::error::Error for RuntimeError {}

/// Adds the operation and its subject to an error.
pub(crate) trait ErrorContext<T> {
    /// `subject` is only formatted on errors.
    fn during(self, step: Step, subject: impl fmt::Display) -> Result<T>;
}

impl<T> ErrorContext<T> for rustix::io::Result<T> {
    fn during(self, step: Step, subject: impl fmt::Display) -> Result<T> {
        self.map_err(|errno| RuntimeError::errno(step, subject, errno))
    }
}

impl<T> ErrorContext<T> for std::io::Result<T> {
    fn during(self, step: Step, subject: impl fmt::Display) -> Result<T> {
        self.map_err(|error| match Errno::from_io_error(&error) {
            Some(errno) => RuntimeError::errno(step, subject, errno),
            None => RuntimeError::refuse(step, subject, error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_follow_the_shell() {
        let error =
            |step, errno| RuntimeError { step, subject: "x".into(), errno, reason: String::new() };
        for (step, errno, code) in [
            (Step::Exec, Some(libc::ENOENT), 127),
            (Step::Exec, Some(libc::EACCES), 126),
            (Step::Exec, Some(libc::ENOEXEC), 126),
            (Step::Mount, Some(libc::ENOENT), 125),
            (Step::ShimDied, None, 137),
        ] {
            assert_eq!(error(step, errno).exit_code(), code, "{step:?} {errno:?}");
        }
    }

    #[test]
    fn message_contains_operation_and_subject() {
        let error = RuntimeError::errno(Step::Mount, "tmpfs on /run", Errno::NOENT);
        assert_eq!(
            error.to_string(),
            "mount tmpfs on /run: No such file or directory (os error 2)"
        );
    }
}
