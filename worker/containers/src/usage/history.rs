//! The files of the history: a ring of numbered files, each with the samples of one hour.
//!
//! ```text
//! usage/0000000049
//!   [29982840,60001,[[310,2000],[912000,4020000],[5100000,20000000]],[["SERVICE_ID",[75,3300,600,0]]]]
//! ```
//!
//! A file has one [`Sample`] in each line, and readers skip the lines that are damaged. The ring
//! advances by the number of samples, and never by their dates, so a wrong clock deletes nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use parking_lot::Mutex;
use types::usage::{HISTORY_PERIOD, SAMPLE_PERIOD, UsageSample};
use types::{ServiceId, Timestamp};

use super::sample::Sample;

const DIR: &str = "usage";
const SAMPLES_PER_FILE: usize = 60;
/// The newest file is incomplete, so the history needs one more than it has hours.
const FILES_MAX: usize =
    (HISTORY_PERIOD.as_secs() / SAMPLE_PERIOD.as_secs()) as usize / SAMPLES_PER_FILE + 1;
/// Each write costs several pages, with the journal of the file system. A crash loses fewer samples.
const SAMPLES_PER_WRITE: usize = 3;
/// While the disk is full, this many of the newest samples wait in memory.
const UNWRITTEN_MAX: usize = 60;

/// The usage of this machine and its services in each minute. All methods block.
pub struct UsageHistory {
    dir: PathBuf,
    /// Tells whether the disk of a directory is too full for the history.
    is_full: fn(&Path) -> bool,
    /// The lines of the newest samples, oldest first.
    unwritten: Mutex<VecDeque<Vec<u8>>>,
}

impl UsageHistory {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self {
            dir: state_dir.join(DIR),
            is_full: |dir| host_check::disk::shortage(dir).is_some(),
            unwritten: Mutex::default(),
        }
    }

    pub(super) fn add(&self, sample: &Sample) {
        let line = serde_json::to_vec(sample).expect("a sample has only numbers and IDs");
        let mut unwritten = self.unwritten.lock();
        if unwritten.len() == UNWRITTEN_MAX {
            unwritten.pop_front();
        }
        unwritten.push_back(line);
        let is_due = unwritten.len() >= SAMPLES_PER_WRITE;
        drop(unwritten);
        if is_due {
            self.flush();
        }
    }

    /// Writes the samples that are only in memory. After a failure, they stay there.
    pub(super) fn flush(&self) {
        // The lock is not held during the write, so that a stalled disk blocks no reader here.
        let lines = self.unwritten.lock().clone();
        match self.append(&lines) {
            Ok(()) => self.unwritten.lock().retain(|line| !lines.contains(line)),
            Err(error) => tracing::debug!(%error, "failed to write the history of usage"),
        }
    }

    fn append(&self, lines: &VecDeque<Vec<u8>>) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        files::create_private_dir(&self.dir)?;
        if (self.is_full)(&self.dir) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut numbers = self.file_numbers();
        let is_complete = |number: u64| {
            let content = fs::read(self.path(number));
            content.map_or(true, |content| split_lines(&content).count() >= SAMPLES_PER_FILE)
        };
        let number = match numbers.last().copied() {
            Some(newest) if !is_complete(newest) => newest,
            newest => {
                let next = newest.map_or(1, |newest| newest + 1);
                numbers.push(next);
                next
            }
        };
        // Each line begins with a line break, which also ends one that a crash has left incomplete.
        let text: Vec<u8> =
            lines.iter().flat_map(|line| b"\n".iter().chain(line)).copied().collect();
        OpenOptions::new().append(true).create(true).open(self.path(number))?.write_all(&text)?;
        let surplus = &numbers[..numbers.len().saturating_sub(FILES_MAX)];
        surplus.iter().try_for_each(|number| files::remove(&self.path(*number)))
    }

    /// The samples from `since` to `now`, oldest first, each with the sum of these services, or of
    /// all if the set is empty. If the clock has repeated a minute, its later sample counts.
    pub fn read(
        &self,
        since: Timestamp,
        now: Timestamp,
        services: &BTreeSet<ServiceId>,
    ) -> Vec<UsageSample> {
        // These are taken first, so that none is missed if they are written meanwhile.
        let unwritten = self.unwritten.lock().clone();
        let mut samples = BTreeMap::new();
        let mut add = |line: &[u8]| {
            // Most requests only want the last minutes, so the other lines are not parsed.
            if let Some(time) = Sample::time_of_line(line)
                && time >= since
                && !time.is_ahead_of(now)
                && let Ok(sample) = serde_json::from_slice::<Sample>(line)
            {
                samples.insert(time, sample.of_services(services));
            }
        };
        for number in self.file_numbers() {
            if let Ok(content) = fs::read(self.path(number)) {
                split_lines(&content).for_each(&mut add);
            }
        }
        for line in &unwritten {
            add(line);
        }
        samples.into_values().collect()
    }

    /// Deletes the oldest hours until `is_enough`. The newest two files stay: they are small, and
    /// show how the disk has filled.
    pub fn remove_until(&self, is_enough: &dyn Fn() -> bool) {
        let numbers = self.file_numbers();
        let older = &numbers[..numbers.len().saturating_sub(2)];
        for number in older.iter().take_while(|_| !is_enough()) {
            if let Err(error) = files::remove(&self.path(*number)) {
                tracing::warn!(%error, "failed to delete a part of the history of usage");
            }
        }
    }

    /// Ascending. There are none if the directory cannot be read.
    fn file_numbers(&self) -> Vec<u64> {
        let listed = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let numbers = listed.filter_map(|file| file.file_name().to_str()?.parse::<u32>().ok());
        numbers.map(u64::from).sorted_unstable().collect()
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:010}"))
    }
}

fn split_lines(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use tempfile::TempDir;

    use super::*;

    fn open(dir: &TempDir) -> UsageHistory {
        UsageHistory { is_full: |_| false, ..UsageHistory::new(dir.path()) }
    }

    fn add(history: &UsageHistory, minutes: Range<u64>) {
        for minute in minutes {
            let line = format!("[{minute},60000,[[1,2],[3,4],[5,6]],[]]");
            history.add(&serde_json::from_str(&line).unwrap());
        }
    }

    /// The minutes of the samples that a reader gets if its period is this one.
    fn minutes(history: &UsageHistory, period: Range<u64>) -> Vec<u64> {
        let time = |minute| Timestamp::from_secs(minute * 60);
        let samples = history.read(time(period.start), time(period.end), &BTreeSet::new());
        samples.iter().map(|sample| sample.time.0 / time(1).0).collect()
    }

    #[test]
    fn ring_keeps_two_days_across_restarts() {
        let dir = TempDir::new().unwrap();
        for start in (0..4000).step_by(20) {
            let history = open(&dir);
            add(&history, start..start + 20);
            history.flush();
        }
        let history = open(&dir);
        assert_eq!(history.file_numbers().len(), FILES_MAX);
        assert!(minutes(&history, 1120..4000).into_iter().eq(1120..4000));
    }

    #[test]
    fn wrong_dates_neither_delete_nor_hide_other_samples() {
        let dir = TempDir::new().unwrap();
        let history = open(&dir);
        for period in [1000..1003, 90_000_000..90_000_003, 1..4, 1002..1004] {
            add(&history, period);
        }
        assert_eq!(minutes(&history, 900..1004), [1000, 1001, 1002, 1003]);
    }

    #[test]
    fn damaged_lines_are_skipped() {
        let dir = TempDir::new().unwrap();
        let history = open(&dir);
        add(&history, 1..4);
        let mut content = fs::read(history.path(1)).unwrap();
        content.extend(b"\n\xff\0\0\n[4294967295,1,[[1,2],[3,4],[5,6]],[]]\n[4,60000,[[1,");
        fs::write(history.path(1), content).unwrap();
        add(&history, 5..8);
        assert_eq!(minutes(&open(&dir), 0..10), [1, 2, 3, 5, 6, 7]);
    }

    #[test]
    fn full_disk_gets_no_writes_and_takes_the_oldest_hours() {
        let dir = TempDir::new().unwrap();
        add(&open(&dir), 0..240);
        let history = UsageHistory { is_full: |_| true, ..open(&dir) };
        history.remove_until(&|| history.file_numbers().len() <= 3);
        assert_eq!(minutes(&history, 0..400)[0], 60);
        history.remove_until(&|| false);
        add(&history, 240..340);
        assert!(minutes(&history, 0..400).into_iter().eq((120..240).chain(280..340)));
        assert_eq!(history.file_numbers(), [3, 4]);
    }
}
