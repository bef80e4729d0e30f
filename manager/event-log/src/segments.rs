//! A series of files (*segments*), for either the ordinary events or the audit log. The oldest
//! files are deleted when the series exceeds its size or age limit.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use types::EventIndex;

use crate::Limit;

/// A new file begins when the last one has reached the size limit divided by this number.
const SEGMENTS: u32 = 16;

/// The files `NAME-NUMBER-INDEX`, where `INDEX` is that of the first event in the file.
pub(crate) struct Series {
    pub(crate) name: &'static str,
    dir: PathBuf,
    limit: Limit,
    segments: BTreeMap<u64, Segment>,
    /// The last file, if this process has created it. A file of an earlier process can end with an
    /// incomplete block.
    current: Option<File>,
    /// Whether the last file has changed since it was synchronized.
    is_dirty: bool,
}

#[derive(Clone, Copy)]
struct Segment {
    first: EventIndex,
    bytes: u64,
}

impl Series {
    pub(crate) fn open(dir: &Path, name: &'static str, limit: Limit) -> io::Result<Self> {
        let mut segments = BTreeMap::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let file = entry.file_name();
            let parts: Vec<&str> = file.to_str().unwrap_or_default().split('-').collect();
            if let [series, number, first] = parts[..]
                && series == name
                && let (Ok(number), Ok(first)) = (number.parse(), first.parse())
            {
                let bytes = entry.metadata()?.len();
                segments.insert(number, Segment { first, bytes });
            }
        }
        Ok(Self { name, dir: dir.to_owned(), limit, segments, current: None, is_dirty: false })
    }

    fn path(&self, number: u64, first: EventIndex) -> PathBuf {
        self.dir.join(format!("{}-{number:08}-{first}", self.name))
    }

    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        let segments = self.segments.iter();
        segments.map(|(number, segment)| self.path(*number, segment.first)).collect()
    }

    /// The file with the first event after `after`, and the highest index that it can contain. That
    /// index is `None` for the last file, which still grows.
    pub(crate) fn next_after(&self, after: EventIndex) -> Option<(PathBuf, Option<EventIndex>)> {
        let ends =
            self.segments.values().skip(1).map(|next| Some(next.first.previous())).chain([None]);
        let mut segments = self.segments.iter().zip(ends);
        let found = segments.find(|(_, end)| end.is_none_or(|end| end > after));
        found.map(|((number, segment), end)| (self.path(*number, segment.first), end))
    }

    /// Whether events after this index were deleted.
    pub(crate) fn has_deleted_after(&self, after: EventIndex) -> bool {
        let first = self.segments.first_key_value();
        // Files are numbered from 0, so a higher first number means that some were deleted.
        first.is_some_and(|(number, segment)| *number > 0 && after < segment.first.previous())
    }

    /// Appends a block, whose first event has this index. After an error, a part of it can remain.
    pub(crate) fn append(&mut self, first: EventIndex, block: &[u8]) -> io::Result<()> {
        let last = self.segments.last_key_value();
        let (mut number, segment) =
            last.map_or((0, None), |(number, segment)| (*number, Some(*segment)));
        let needs_new_file = segment.is_none_or(|segment| {
            let is_missing = || age(&self.path(number, segment.first)).is_none();
            segment.bytes >= self.limit.bytes / u64::from(SEGMENTS) || is_missing()
        });
        let file = match &mut self.current {
            Some(file) if !needs_new_file => file,
            _ => {
                number += u64::from(segment.is_some());
                let file = OpenOptions::new()
                    .create_new(true)
                    .append(true)
                    .mode(0o600)
                    .open(self.path(number, first))?;
                self.segments.insert(number, Segment { first, bytes: 0 });
                self.current.insert(file)
            }
        };
        self.is_dirty = true;
        file.write_all(block)?;
        if let Some(segment) = self.segments.get_mut(&number) {
            segment.bytes += u64::try_from(block.len()).unwrap_or(u64::MAX);
        }
        Ok(())
    }

    /// The number and the size of the last file, for [`Self::truncate`].
    pub(crate) fn end(&self) -> Option<(u64, u64)> {
        let last = self.segments.last_key_value();
        last.map(|(number, segment)| (*number, segment.bytes))
    }

    /// Removes what the last [`Self::append`] has written after `end`, also a part of a block.
    pub(crate) fn truncate(&mut self, end: Option<(u64, u64)>) -> io::Result<()> {
        let (Some(mut last), Some(file)) = (self.segments.last_entry(), self.current.take()) else {
            return Ok(());
        };
        let Some((_, bytes)) = end.filter(|(number, _)| number == last.key()) else {
            return self.remove_last();
        };
        file.set_len(bytes)?;
        last.get_mut().bytes = bytes;
        self.current = Some(file);
        Ok(())
    }

    /// Deletes the last file, which must not be open.
    pub(crate) fn remove_last(&mut self) -> io::Result<()> {
        if let Some((number, segment)) = self.segments.last_key_value() {
            std::fs::remove_file(self.path(*number, segment.first))?;
        }
        self.segments.pop_last();
        Ok(())
    }

    /// Continues with a new file.
    pub(crate) fn close(&mut self) {
        self.current = None;
    }

    /// Writes everything to disk.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if let Some(file) = &self.current
            && self.is_dirty
        {
            file.sync_data()?;
        }
        self.is_dirty = false;
        Ok(())
    }

    /// Deletes the oldest files beyond the limits, but never the last one.
    pub(crate) fn prune(&mut self) -> io::Result<()> {
        loop {
            let total: u64 = self.segments.values().map(|segment| segment.bytes).sum();
            let first = self.segments.first_key_value();
            let Some((number, segment)) = first.map(|(number, segment)| (*number, *segment)) else {
                return Ok(());
            };
            let path = self.path(number, segment.first);
            let is_old = age(&path).is_none_or(|age| age > self.limit.age);
            if self.segments.len() == 1 || (total <= self.limit.bytes && !is_old) {
                return Ok(());
            }
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
            self.segments.remove(&number);
        }
    }
}

/// Time since the last event in a file. `None` if there is no such file.
fn age(path: &Path) -> Option<Duration> {
    let modified = std::fs::metadata(path).and_then(|file| file.modified());
    // If the clock was set back, the file counts as new.
    Some(modified.ok()?.elapsed().unwrap_or_default())
}
