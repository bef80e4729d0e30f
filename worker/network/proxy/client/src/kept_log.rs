//! Keeps the [notable](crate::notable) requests in a file, which outlasts the process and the daemon.
//!
//! The file is a series of length-delimited [`LogEntry`] messages. New ones are appended. It is
//! rewritten when it has grown to twice its size, when entries have expired, and after a start or an
//! error, which can leave half an entry at its end.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::notable::{HOUR_US, UNFETCHED_MAX, now_us, thin};
use crate::{LogEntry, LogPage};

/// The number of requests that a rewritten file has at most.
const KEPT_MAX: usize = 4096;
/// Monday morning still has the requests of Friday night.
const AGE_MAX_US: u64 = 72 * HOUR_US;
/// The process truncates its texts, so only a compromised one sends a larger entry.
const ENTRY_BYTES_MAX: usize = 1200;
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);
const RETRY_DELAY: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) struct KeptLog {
    path: PathBuf,
    unsaved: Mutex<Vec<LogEntry>>,
    has_grown: Notify,
    /// `None` if the file must be rewritten. It is locked for each access to the file.
    content: Mutex<Option<Content>>,
}

#[derive(Debug)]
struct Content {
    count: usize,
    oldest_us: Option<u64>,
}

impl KeptLog {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            unsaved: Mutex::default(),
            has_grown: Notify::new(),
            content: Mutex::default(),
        }
    }

    /// Takes entries from the untrusted process. It never waits for the disk.
    pub(crate) fn add(&self, mut entries: Vec<LogEntry>) {
        entries.truncate(2 * UNFETCHED_MAX);
        entries.retain(|entry| entry.encoded_len() <= ENTRY_BYTES_MAX);
        if !entries.is_empty() {
            self.queue(entries);
            self.has_grown.notify_one();
        }
    }

    fn queue(&self, entries: Vec<LogEntry>) {
        let mut unsaved = self.unsaved.lock();
        unsaved.extend(entries);
        if unsaved.len() > KEPT_MAX {
            thin(&mut unsaved, KEPT_MAX / 2);
        }
    }

    /// Saves new entries, and removes expired ones. It never ends.
    pub(crate) async fn maintain(self: &Arc<Self>) {
        loop {
            if self.flush().await {
                // Without new entries, old ones still have to expire.
                let _ = timeout(EXPIRY_INTERVAL, self.has_grown.notified()).await;
            } else {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns whether the entries are saved. Otherwise, they stay in memory.
    pub(crate) async fn flush(self: &Arc<Self>) -> bool {
        let log = Arc::clone(self);
        let saved = tokio::task::spawn_blocking(move || log.save(now_us())).await;
        let Ok(Err(error)) = saved else { return true };
        tracing::warn!(%error, path = %self.path.display(), "failed to keep requests");
        false
    }

    fn save(&self, now_us: u64) -> io::Result<()> {
        let mut content = self.content.lock();
        let new = std::mem::take(&mut *self.unsaved.lock());
        // The further hour keeps a steady series of entries from causing a rewrite for each.
        let is_overdue = |time_us: u64| now_us.saturating_sub(time_us) > AGE_MAX_US + HOUR_US;
        let written = match content.take() {
            Some(old)
                if old.count + new.len() < 2 * KEPT_MAX
                    && !old.oldest_us.is_some_and(is_overdue) =>
            {
                self.append(&old, &new)
            }
            _ => self.rewrite(new.clone(), now_us),
        };
        *content = Some(written.inspect_err(|_| self.queue(new))?);
        Ok(())
    }

    fn append(&self, old: &Content, new: &[LogEntry]) -> io::Result<Content> {
        if !new.is_empty() {
            write(&self.path, File::options().append(true), new)?;
        }
        let oldest_us = new.iter().map(|entry| entry.time_us).chain(old.oldest_us).min();
        Ok(Content { count: old.count + new.len(), oldest_us })
    }

    fn rewrite(&self, new: Vec<LogEntry>, now_us: u64) -> io::Result<Content> {
        let mut entries = self.load(new, now_us)?;
        thin(&mut entries, KEPT_MAX);
        if !entries.is_empty() {
            let temporary = self.path.with_extension("requests.next");
            write(&temporary, File::options().write(true).truncate(true), &entries)?.sync_data()?;
            std::fs::rename(temporary, &self.path)?;
        } else if self.path.exists() {
            std::fs::remove_file(&self.path)?;
        }
        Ok(Content { count: entries.len(), oldest_us: entries.first().map(|entry| entry.time_us) })
    }

    /// These entries and those of the file, ordered by time and without the expired ones.
    fn load(&self, mut entries: Vec<LogEntry>, now_us: u64) -> io::Result<Vec<LogEntry>> {
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => vec![],
            result => result?,
        };
        let mut rest = &bytes[..];
        entries.extend(std::iter::from_fn(|| LogEntry::decode_length_delimited(&mut rest).ok()));
        entries.retain(|entry| now_us.saturating_sub(entry.time_us) <= AGE_MAX_US);
        entries.sort_by_key(|entry| (entry.time_us, entry.position.number));
        entries.dedup(); // A failed write can have saved some entries that are still queued.
        Ok(entries)
    }

    /// Puts the kept requests before the first page of a reader, except those that the reader gets
    /// from the process. Blocks.
    pub(crate) fn complete(&self, mut page: LogPage, now_us: u64) -> io::Result<LogPage> {
        let _content = self.content.lock();
        let unsaved = self.unsaved.lock().clone();
        let mut kept = self.load(unsaved, now_us)?;
        kept.retain(|LogEntry { position, .. }| {
            let found =
                page.entries.binary_search_by_key(&position.number, |own| own.position.number);
            position.process != page.end.process
                || (position.number <= page.end.number && found.is_err())
        });
        for entry in &mut kept {
            entry.age_us = now_us.saturating_sub(entry.time_us);
        }
        page.entries.splice(..0, kept);
        Ok(page)
    }
}

/// Only root can read the file, because it has the addresses of visitors.
fn write(path: &Path, options: &mut OpenOptions, entries: &[LogEntry]) -> io::Result<File> {
    let mut file = options.create(true).mode(0o600).open(path)?;
    file.write_all(&encode(entries))?;
    Ok(file)
}

fn encode(entries: &[LogEntry]) -> Vec<u8> {
    entries.iter().flat_map(LogEntry::encode_length_delimited_to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogPosition;

    const NOW: u64 = 1000 * HOUR_US;

    fn entry(number: u64, path: &str) -> LogEntry {
        let position = LogPosition { process: 1, number };
        LogEntry { position, path: path.to_owned(), time_us: NOW, ..LogEntry::default() }
    }

    fn paths(log: &KeptLog, page: LogPage, now_us: u64) -> Vec<String> {
        log.complete(page, now_us).unwrap().entries.into_iter().map(|entry| entry.path).collect()
    }

    #[test]
    fn file_outlasts_a_torn_write_and_a_flood_but_not_its_age() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("requests");
        let torn = encode(&[entry(1, "/first"), entry(2, "/torn")]);
        std::fs::write(&path, &torn[..torn.len() - 3]).unwrap();
        let log = KeptLog::new(path.clone());
        log.add(vec![entry(3, "/second"), entry(4, &"x".repeat(ENTRY_BYTES_MAX))]);
        log.save(NOW).unwrap();
        let restarted = || KeptLog::new(path.clone());
        assert_eq!(paths(&restarted(), LogPage::default(), NOW), ["/first", "/second"]);

        for batch in 1..40 {
            log.add((0..500).map(|number| entry(batch * 500 + number, "/flood")).collect());
            log.save(NOW).unwrap();
        }
        let kept = paths(&restarted(), LogPage::default(), NOW + AGE_MAX_US);
        assert!((KEPT_MAX..2 * KEPT_MAX).contains(&kept.len()), "{}", kept.len());
        assert_eq!(kept[..2], ["/first", "/second"]);
        log.save(NOW + AGE_MAX_US + 2 * HOUR_US).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn reader_gets_each_request_once_also_if_the_disk_fails() {
        let dir = tempfile::tempdir().unwrap();
        let log = KeptLog::new(dir.path().join("missing/requests"));
        log.add(vec![entry(1, "/overwritten"), entry(5, "/in-page"), entry(6, "/in-next-page")]);
        log.save(NOW).unwrap_err();
        let last = entry(5, "/in-page");
        let page = LogPage { end: last.position, entries: vec![last], missed: 0 };
        assert_eq!(paths(&log, page, NOW), ["/overwritten", "/in-page"]);
    }
}
