//! The logs of removed tasks.
//!
//! The log directory of a task's container has a file `origin` with its service and slot, because a
//! reboot erases all other records of the task. Before the container is removed, one rename moves
//! that directory here. Its new name has all facts about it, so there is no index that could break:
//!
//! ```text
//! kept-logs/
//!   clock                                     "86400"
//!   3600.128.FIRST.LAST.SERVICE_ID.TASK_ID.2/ removed at 3600 on that clock, 128 KiB, slot 2
//! ```
//!
//! The *clock* counts the seconds for which daemons have run while they kept logs. Only it decides
//! when a log expires, so a wrong date neither deletes nor preserves any.

mod policy;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use executor::{LogStream, RemovedTask};
use parking_lot::Mutex;
use runtime::log::{Reader, Start};
use types::logs::LogOptions;
use types::{ServiceId, Task, TaskId, Timestamp};

use self::policy::{BYTES_MAX, Entry};

const DIR: &str = "kept-logs";
const CLOCK_FILE: &str = "clock";
const ORIGIN_FILE: &str = "origin";
/// The longest time between two passes of [`KeptLogs::tidy`]. Each saves the clock.
const TIDY_PERIOD: Duration = Duration::from_mins(15);
/// A larger log loses its oldest files, because it would displace all others.
const TASK_BYTES_MAX: u64 = BYTES_MAX / 2;

/// Reads the selected lines of the log in a directory.
type ReadLog = fn(PathBuf, LogOptions) -> LogStream;

/// The logs of removed tasks. All methods block, except for [`Self::set_retention`].
pub struct KeptLogs {
    dir: PathBuf,
    read_log: ReadLog,
    opened_at: Instant,
    /// The clock at `opened_at`.
    initial_clock: Duration,
    schedule: Mutex<Schedule>,
}

struct Schedule {
    /// `None` until the managers have sent it. Until then, nothing expires.
    retention: Option<Duration>,
    next_pass_at: Instant,
}

impl KeptLogs {
    /// Succeeds even on a full or damaged disk, where it then keeps nothing.
    pub(crate) fn open(state_dir: &Path, read_log: ReadLog) -> Self {
        let dir = state_dir.join(DIR);
        let content = fs::read_to_string(dir.join(CLOCK_FILE)).ok();
        let saved = content.and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
        let latest_removal = entries(&dir).iter().map(|entry| entry.removed_at).max();
        let opened_at = Instant::now();
        Self {
            dir,
            read_log,
            opened_at,
            initial_clock: Duration::from_secs(saved.max(latest_removal.unwrap_or(0)).into()),
            schedule: Mutex::new(Schedule { retention: None, next_pass_at: opened_at }),
        }
    }

    pub(crate) fn set_retention(&self, retention: Duration) {
        let mut schedule = self.schedule.lock();
        if schedule.retention.replace(retention) != Some(retention) {
            schedule.next_pass_at = self.opened_at;
        }
    }

    /// Takes the log of a container that is about to be removed, unless it is empty or belongs to
    /// no service. A failure must not prevent the removal, so it is only logged.
    pub(crate) fn keep(&self, task: TaskId, log_dir: &Path) {
        if self.schedule.lock().retention == Some(Duration::ZERO) {
            return;
        }
        if let Err(error) = files::optional(self.try_keep(task, log_dir)) {
            tracing::warn!(%task, %error, "failed to keep the log of a removed task");
        }
    }

    fn try_keep(&self, task: TaskId, log_dir: &Path) -> io::Result<()> {
        let Some((service, slot)) = read_origin(log_dir) else { return Ok(()) };
        let Some(first) = Reader::open(log_dir, Start::Oldest, 0)?.next()? else { return Ok(()) };
        let (bytes, last_secs) = shorten(log_dir, TASK_BYTES_MAX)?;
        let entry = Entry {
            removed_at: self.clock(Instant::now()),
            kib: bytes.div_ceil(1024).try_into().unwrap_or(u32::MAX),
            first_secs: Duration::from_nanos(first.timestamp_ns).as_secs(),
            last_secs,
            service,
            task,
            slot,
        };
        files::create_private_dir(&self.dir)?;
        fs::rename(log_dir, self.dir.join(entry.to_string()))?;
        self.schedule.lock().next_pass_at = self.opened_at;
        Ok(())
    }

    /// The kept logs of the tasks that `is_selected` accepts by their service and their ID.
    pub(crate) fn tasks(
        &self,
        is_selected: impl Fn(ServiceId, TaskId) -> bool,
    ) -> Vec<RemovedTask> {
        let mut selected = entries(&self.dir);
        selected.retain(|entry| is_selected(entry.service, entry.task));
        let removed_task = |entry: Entry| {
            let dir = self.dir.join(entry.to_string());
            let read_log = self.read_log;
            let read = move |options: LogOptions| {
                if entry.ends_before(options.since) {
                    return Box::pin(futures::stream::empty()) as LogStream;
                }
                read_log(dir.clone(), options)
            };
            RemovedTask {
                id: entry.task,
                service: entry.service,
                slot: entry.slot,
                first_line_at: Timestamp::from_secs(entry.first_secs),
                logs: Arc::new(read),
            }
        };
        selected.into_iter().map(removed_task).collect()
    }

    /// Deletes the logs that have expired or exceed the limit. Costs nothing while no pass is due.
    pub fn tidy(&self, now: Instant) {
        let retention = {
            let mut schedule = self.schedule.lock();
            if now < schedule.next_pass_at {
                return;
            }
            schedule.next_pass_at = now + TIDY_PERIOD;
            schedule.retention
        };
        let clock = self.clock(now);
        let mut kept = entries(&self.dir);
        for entry in policy::take_surplus(&mut kept, clock, retention) {
            self.delete(&entry);
        }
        let Some(oldest) = kept.iter().map(|entry| entry.removed_at).min() else { return };
        if let Some(retention) = retention {
            let age = Duration::from_secs(clock.saturating_sub(oldest).into());
            let mut schedule = self.schedule.lock();
            schedule.next_pass_at = schedule.next_pass_at.min(now + retention.saturating_sub(age));
        }
        // Without the saved clock, the next daemon only keeps the logs for longer.
        let path = self.dir.join(CLOCK_FILE);
        if let Err(error) = files::replace_volatile(&path, clock.to_string().as_bytes()) {
            tracing::debug!(%error, "failed to save the clock of the kept logs");
        }
    }

    /// Deletes logs until `is_enough`, in the order in which they would exceed the limit.
    pub fn remove_until(&self, is_enough: &dyn Fn() -> bool) {
        /// `is_enough` can wait for the disk, so it is not called after each of many small logs.
        const CHECKS_MAX: usize = 32;

        let ordered = policy::in_order_of_removal(entries(&self.dir));
        let groups = ordered.chunks(ordered.len().div_ceil(CHECKS_MAX).max(1));
        for group in groups.take_while(|_| !is_enough()) {
            tracing::info!(
                tasks = group.len(),
                "deleting logs of removed tasks to free disk space"
            );
            for entry in group {
                self.delete(entry);
            }
        }
    }

    /// The space that all logs occupy.
    pub fn bytes(&self) -> u64 {
        entries(&self.dir).iter().map(|entry| u64::from(entry.kib) << 10).sum()
    }

    /// Deletes all logs, and forgets the setting of the swarm that the node has left.
    pub fn clear(&self) {
        self.schedule.lock().retention = None;
        delete_tree(&self.dir);
    }

    fn delete(&self, entry: &Entry) {
        delete_tree(&self.dir.join(entry.to_string()));
    }

    fn clock(&self, now: Instant) -> u32 {
        let clock = self.initial_clock + now.saturating_duration_since(self.opened_at);
        clock.as_secs().try_into().unwrap_or(u32::MAX)
    }
}

/// Marks the log of a container as that of `task`, unless it already is. Blocks.
pub(crate) fn write_origin(task: &Task, log_dir: &Path) {
    if task.is_local() || read_origin(log_dir).is_some() {
        return;
    }
    let origin = format!("{} {}\n", task.service_id, task.slot);
    if let Err(error) = files::replace_volatile(&log_dir.join(ORIGIN_FILE), origin.as_bytes()) {
        tracing::debug!(task = %task.id, %error, "failed to mark the log of a task");
    }
}

fn read_origin(log_dir: &Path) -> Option<(ServiceId, u64)> {
    let origin = fs::read_to_string(log_dir.join(ORIGIN_FILE)).ok()?;
    let (service, slot) = origin.strip_suffix('\n')?.split_once(' ')?;
    Some((service.parse().ok()?, slot.parse().ok()?))
}

/// Deletes the oldest files of a log beyond `bytes_max`, but never the newest. Returns the space that
/// the rest occupies, and the second of its last write.
fn shorten(log_dir: &Path, bytes_max: u64) -> io::Result<(u64, u64)> {
    /// The unit of `st_blocks`, see stat(2).
    const BLOCK_BYTES: u64 = 512;

    let mut files = fs::read_dir(log_dir)?.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.file_name() != ORIGIN_FILE);
    files.sort_by_key(fs::DirEntry::file_name);
    let mut kept_bytes = 0;
    let mut seen_bytes = 0;
    let mut last_secs = 0;
    for (newer_count, file) in files.iter().rev().enumerate() {
        let metadata = file.metadata()?;
        seen_bytes += metadata.len().max(metadata.blocks() * BLOCK_BYTES);
        if newer_count > 0 && seen_bytes > bytes_max {
            fs::remove_file(file.path())?;
        } else {
            kept_bytes = seen_bytes;
            last_secs = last_secs.max(metadata.mtime().try_into().unwrap_or(0));
        }
    }
    Ok((kept_bytes, last_secs))
}

/// The logs in `dir`. There are none if it cannot be read.
fn entries(dir: &Path) -> Vec<Entry> {
    let listed = fs::read_dir(dir).into_iter().flatten().flatten();
    listed.filter_map(|file| Entry::parse(file.file_name().to_str()?)).collect()
}

fn delete_tree(path: &Path) {
    if let Err(error) = files::remove_tree(path) {
        tracing::warn!(path = %path.display(), %error, "failed to delete kept logs");
    }
}

#[cfg(test)]
mod tests;
