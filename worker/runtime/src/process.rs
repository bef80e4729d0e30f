//! Identifies a process, although the kernel reuses its PID.

use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};

/// A process, identified by PID and start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// PID on the host.
    pub pid: i32,
    /// Start time in clock ticks since boot (field 22 of `/proc/PID/stat`).
    pub start_ticks: u64,
}

impl Process {
    /// Returns the current process with this PID.
    pub fn of_pid(pid: i32) -> std::io::Result<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let start_ticks = start_ticks(&stat).ok_or_else(|| {
            std::io::Error::other(format!("/proc/{pid}/stat has an unknown format"))
        })?;
        Ok(Self { pid, start_ticks })
    }

    /// Whether it still exists, possibly as a zombie.
    pub fn exists(&self) -> bool {
        Self::of_pid(self.pid).is_ok_and(|now| now == *self)
    }

    /// Opens a pidfd, if it still exists. Its PID may have been reused, so the start time is
    /// compared after the descriptor was opened.
    pub(crate) fn open(&self) -> Option<OwnedFd> {
        let descriptor = pidfd_open(Pid::from_raw(self.pid)?, PidfdFlags::empty()).ok()?;
        self.exists().then_some(descriptor)
    }
}

/// Parses the start time in `/proc/PID/stat`. The command name can contain spaces and parentheses,
/// so fields are counted from the last `)`.
fn start_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    // The first field after the name is field 3, so field 22 has the index 19.
    after_name.split_ascii_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_is_parsed_after_any_command_name() {
        let fields = "S 1 2 3 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 4242 999";
        for name in ["sh", "a b", "x) S 9 (y", ")"] {
            assert_eq!(start_ticks(&format!("17 ({name}) {fields}")), Some(4242), "{name}");
        }
        assert_eq!(start_ticks("17 sh"), None);
    }

    #[test]
    fn process_is_identified_by_pid_and_start_time() {
        let own = Process::of_pid(i32::try_from(std::process::id()).unwrap()).unwrap();
        assert!(own.exists());
        assert!(!Process { start_ticks: own.start_ticks + 1, ..own }.exists());
    }
}
