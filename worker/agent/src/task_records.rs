//! Task records of the agent: one file per task.
//!
//! Records contain everything a task receives, including secrets, so their directory is on a tmpfs,
//! where writes take microseconds. Like containers they survive a restart of the daemon and are
//! lost on reboot.

use std::collections::BTreeMap;
use std::io;

use files::{FileError, failed_to};
use prost::Message;
use proto::dispatcher as wire;
use types::{Task, TaskId};

use crate::Files;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Record {
    /// The task with the last observed status.
    pub(crate) task: Task,
    /// Whether the task is no longer assigned to this node, so that it must be stopped and removed.
    pub(crate) is_unassigned: bool,
}

#[derive(Debug)]
pub(crate) struct TaskRecords {
    files: Files,
}

impl TaskRecords {
    /// Reads the records. Invalid ones are removed, because the managers send the tasks again.
    pub(crate) fn open(files: Files) -> Result<(Self, BTreeMap<TaskId, Record>), FileError> {
        let dir = files.path();
        files.create_dir().map_err(failed_to("create the directory", dir))?;
        let mut records = BTreeMap::new();
        for name in files.names().map_err(failed_to("read the directory", dir))? {
            match read(&files, &name) {
                Ok(record) => {
                    records.insert(record.task.id, record);
                }
                Err(problem) => {
                    tracing::warn!(name, error = problem, "removed unreadable task record");
                    files.remove(&name).map_err(failed_to("remove", dir.join(&name)))?;
                }
            }
        }
        Ok((Self { files }, records))
    }

    pub(crate) fn save(&self, record: &Record) {
        let message =
            wire::TaskRecord { task: Some((&record.task).into()), withdrawn: record.is_unassigned };
        let name = record.task.id.as_str();
        log_error(self.files.write(name, &message.encode_to_vec()));
    }

    pub(crate) fn remove(&self, task: TaskId) {
        log_error(self.files.remove(task.as_str()));
    }
}

/// Logs a failed write or removal. Only a restart of the daemon would now lose or repeat the task.
fn log_error(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::error!(%error, "failed to write task record");
    }
}

/// The recorded tasks of a node, whether its agent runs or not. Unreadable records count as absent,
/// because a running agent can remove or replace a file at any time.
#[must_use]
pub fn recorded_tasks(files: &Files) -> Vec<Task> {
    let names = files.names().unwrap_or_default();
    let records = names.iter().filter_map(|name| read(files, name).ok());
    records.map(|record| record.task).collect()
}

/// One of the [`recorded_tasks`].
#[must_use]
pub fn recorded_task(files: &Files, id: TaskId) -> Option<Task> {
    read(files, id.as_str()).ok().map(|record| record.task)
}

fn read(files: &Files, name: &str) -> Result<Record, String> {
    let bytes = files.read(name).map_err(|error| error.to_string())?.ok_or("it was removed")?;
    let record = wire::TaskRecord::decode(bytes.as_slice()).map_err(|error| error.to_string())?;
    let task = record.task.ok_or("it contains no task")?;
    let task = Task::try_from(task).map_err(|error| error.to_string())?;
    if name != task.id.as_str() {
        return Err(format!("it is of task {}", task.id));
    }
    Ok(Record { task, is_unassigned: record.withdrawn })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::tests::task;

    #[test]
    fn records_of_earlier_versions_are_readable() {
        // Each directory is a copy of the records that one release has stored.
        for (release, dir) in stored::copies(&["manager/run/tasks"]) {
            let files = Files::in_dir(dir.path().join("tasks"));
            for name in files.names().unwrap() {
                read(&files, &name).expect(&release);
            }
        }
    }

    #[test]
    fn valid_records_are_restored_and_others_removed() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("worker/tasks");
        let (records, found) = TaskRecords::open(Files::in_dir(&dir)).unwrap();
        assert!(found.is_empty());
        let kept = Record { task: task(1), is_unassigned: true };
        records.save(&kept);
        for number in [2, 3] {
            records.save(&Record { task: task(number), is_unassigned: false });
        }
        records.remove(task(2).id);
        let never_saved = task(9).id;
        records.remove(never_saved);

        let path = dir.join(task(1).id.as_str());
        // Records contain secrets, so only their owner can read them.
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        // Three invalid files: a truncated record, a record under another ID, a temporary file.
        let truncated = dir.join(task(3).id.as_str());
        let bytes = fs::read(&truncated).unwrap();
        fs::write(&truncated, &bytes[..bytes.len() / 2]).unwrap();
        fs::copy(&path, dir.join(task(4).id.as_str())).unwrap();
        fs::write(dir.join("left.tmp"), b"").unwrap();

        let (_, found) = TaskRecords::open(Files::in_dir(&dir)).unwrap();
        assert_eq!(found.into_values().collect::<Vec<_>>(), [kept]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "unreadable records are removed");
    }
}
