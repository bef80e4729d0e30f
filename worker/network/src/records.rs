//! Saves a record for each container: its [`Sandbox`], the reserved interfaces and ports, and its
//! process. The next daemon needs them to take the containers over.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use files::{FileError, failed_to};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};
use types::TaskId;

use crate::Error;
use crate::local::LocalSubnets;
use crate::sandbox::Sandbox;
use crate::saved_file::read;

/// Version of the file format of the reservations, subnets and networks in the directory.
const FORMAT: u32 = 1;
const RECORDS_DIR: &str = "sandboxes";
const SUBNETS_FILE: &str = "subnets.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) sandbox: Sandbox,
    /// Init process of the container; `None` before the container exists.
    pub(crate) process: Option<Process>,
}

/// A process, identified by PID and start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    /// In clock ticks since boot.
    start_ticks: u64,
}

impl Process {
    /// Returns the process with this PID; `None` if it does not exist or is a zombie.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The process name, in parentheses, can contain anything.
        let (_, rest) = stat.rsplit_once(')')?;
        let mut fields = rest.split_ascii_whitespace();
        // The states of a zombie and of a dead process.
        if matches!(fields.next()?, "Z" | "X") {
            return None;
        }
        // State is field 3, the start time field 22 (proc(5)).
        let start_ticks = fields.nth(18)?.parse().ok()?;
        Some(Self { pid, start_ticks })
    }

    pub(crate) fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Opens a pidfd, which becomes readable when the process ends; `None` if it has ended.
    fn open(self) -> Option<OwnedFd> {
        let pid = Pid::from_raw(i32::try_from(self.pid).ok()?)?;
        let descriptor = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        // The start time is checked after the opening, because the PID may have been reused.
        self.is_alive().then_some(descriptor)
    }
}

/// The records, one file each. Invalid files are deleted when the directory is opened.
#[derive(Debug)]
pub(crate) struct Records {
    dir: PathBuf,
    all: BTreeMap<TaskId, Arc<Record>>,
    /// A pidfd for the init process of each container, unless it had already ended.
    processes: BTreeMap<TaskId, OwnedFd>,
    pub(crate) subnets: LocalSubnets,
}

impl Records {
    /// Reads the records in `dir`, which is created if missing.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        let dir = dir.to_owned();
        let sandboxes = dir.join(RECORDS_DIR);
        files::create_private_dir(&sandboxes).map_err(failed_to("create", &sandboxes))?;
        files::require_format(&dir, FORMAT)?;
        let read_error = || failed_to("read", &sandboxes);
        let mut all = BTreeMap::new();
        for entry in std::fs::read_dir(&sandboxes).map_err(read_error())? {
            let path = entry.map_err(read_error())?.path();
            match read::<Record>(&path) {
                Some(record) => {
                    all.insert(record.sandbox.task, Arc::new(record));
                }
                // The file is incomplete or of another release. Its container cannot be taken over.
                None => std::fs::remove_file(&path).map_err(failed_to("remove", &path))?,
            }
        }
        // The file is missing until the first subnet is chosen. Subnets can be chosen again.
        let subnets = read(&dir.join(SUBNETS_FILE)).unwrap_or_default();
        let processes = all.values().filter_map(|record| open_process(record)).collect();
        Ok(Self { dir, all, processes, subnets })
    }

    pub(crate) fn all(&self) -> &BTreeMap<TaskId, Arc<Record>> {
        &self.all
    }

    pub(crate) fn put(&mut self, record: Record) -> Result<(), Error> {
        let task = record.sandbox.task;
        write(&self.path(task), &record)?;
        let previous = self.all.get(&task).and_then(|previous| previous.process);
        if record.process != previous {
            self.processes.remove(&task);
            self.processes.extend(open_process(&record));
        }
        self.all.insert(task, Arc::new(record));
        Ok(())
    }

    /// The records of running containers.
    pub(crate) fn running(&self) -> Vec<Arc<Record>> {
        let mut polled: Vec<PollFd<'_>> =
            self.processes.values().map(|process| PollFd::new(process, PollFlags::IN)).collect();
        // A pidfd is readable once its process has ended. If `poll` fails, all count as running.
        let _ = poll(&mut polled, Some(&Timespec::default()));
        self.processes
            .keys()
            .zip(&polled)
            .filter(|(_, process)| process.revents().is_empty())
            .filter_map(|(task, _)| self.all.get(task).cloned())
            .collect()
    }

    /// Removes the record of a task. Returns whether it existed.
    pub(crate) fn remove(&mut self, task: TaskId) -> Result<bool, Error> {
        let path = self.path(task);
        files::remove(&path).map_err(failed_to("remove", &path))?;
        self.processes.remove(&task);
        Ok(self.all.remove(&task).is_some())
    }

    pub(crate) fn save_subnets(&self) -> Result<(), FileError> {
        write(&self.dir.join(SUBNETS_FILE), &self.subnets)
    }

    fn path(&self, task: TaskId) -> PathBuf {
        self.dir.join(RECORDS_DIR).join(format!("{task}.json"))
    }
}

fn open_process(record: &Record) -> Option<(TaskId, OwnedFd)> {
    Some((record.sandbox.task, record.process?.open()?))
}

/// Replaces a file without waiting for the disk, because a crash of the machine also ends the
/// containers that the file describes.
fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), FileError> {
    let text = serde_json::to_vec(value).map_err(std::io::Error::other);
    text.and_then(|text| files::replace_volatile(path, &text)).map_err(failed_to("write", path))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn reservations_and_networks_of_earlier_versions_are_read() {
        // Each copy has the state of an earlier release whose archive contains both paths.
        let paths = ["worker/state/worker/network", "expected/bridges.json"];
        for (version, copy) in stored::copies(&paths) {
            let dir = copy.path().join("network");
            let count = |name| std::fs::read_dir(dir.join(name)).unwrap().count();
            let expected = (count("sandboxes"), count("networks"));
            let records = Records::open(&dir).unwrap();
            let networks = crate::network_files::NetworkFiles::open(&dir.join("networks")).unwrap();
            assert_eq!((records.all.len(), networks.all().len()), expected, "{version}");
            assert!(read::<LocalSubnets>(&dir.join("subnets.json")).is_some());
        }
    }

    #[test]
    fn containers_run_until_their_process_ends() {
        let dir = tempfile::tempdir().unwrap();
        let mut records = Records::open(dir.path()).unwrap();
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let record =
            Record { sandbox: Sandbox::new(TaskId::from_number(1), vec![]), process: None };
        records.put(record.clone()).unwrap();
        assert_eq!(records.running(), [], "the container does not exist yet");
        let record = Record { process: Process::of(child.id()), ..record };
        records.put(record.clone()).unwrap();
        assert_eq!(records.running(), [Arc::new(record.clone())]);
        let reopened = Records::open(dir.path()).unwrap();
        assert_eq!(reopened.running(), [Arc::new(record)]);
        child.kill().unwrap();
        child.wait().unwrap();
        for records in [&records, &reopened, &Records::open(dir.path()).unwrap()] {
            assert_eq!(records.running(), []);
        }
    }
}
