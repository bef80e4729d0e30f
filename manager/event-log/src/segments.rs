//! A series of files (*segments*), for either the ordinary events or the audit log. Files grow by
//! *blocks* of encoded events. The oldest are deleted beyond the limits of size and age.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use types::EventIndex;

use crate::Limit;

/// A new file begins when the last one has reached the size limit divided by this number.
const SEGMENTS_PER_LIMIT: u32 = 16;

/// The files `NAME-NUMBER-INDEX`. `NUMBER` counts from 0, and `INDEX` is that of the first event.
pub(crate) struct Series {
    name: &'static str,
    dir: PathBuf,
    limit: Limit,
    segments: BTreeMap<FileNumber, Segment>,
    /// The last file, if this process has created it. A file of an earlier process can end with an
    /// incomplete block.
    current: Option<File>,
    /// Whether the last file has changed since it was synchronized.
    is_dirty: bool,
}

type FileNumber = u64;

/// A position in a series: a file and its size.
#[derive(Clone, Copy)]
pub(crate) struct End {
    number: FileNumber,
    bytes: u64,
}

#[derive(Clone, Copy)]
struct Segment {
    first_index: EventIndex,
    bytes: u64,
}

impl Series {
    pub(crate) fn open(dir: &Path, name: &'static str, limit: Limit) -> io::Result<Self> {
        let mut segments = BTreeMap::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let file_name = entry.file_name();
            let parts: Vec<&str> = file_name.to_str().unwrap_or_default().split('-').collect();
            if let [series, number, first_index] = parts[..]
                && series == name
                && let (Ok(number), Ok(first_index)) = (number.parse(), first_index.parse())
            {
                let bytes = entry.metadata()?.len();
                segments.insert(number, Segment { first_index, bytes });
            }
        }
        Ok(Self { name, dir: dir.to_owned(), limit, segments, current: None, is_dirty: false })
    }

    fn path(&self, number: FileNumber, first_index: EventIndex) -> PathBuf {
        self.dir.join(format!("{}-{number:08}-{first_index}", self.name))
    }

    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        let segments = self.segments.iter();
        segments.map(|(number, segment)| self.path(*number, segment.first_index)).collect()
    }

    /// The file with the first event after `after`, and the highest index that it can contain. That
    /// index is `None` for the last file, which still grows.
    pub(crate) fn next_after(&self, after: EventIndex) -> Option<(PathBuf, Option<EventIndex>)> {
        let mut segments = self.segments.iter().peekable();
        while let Some((number, segment)) = segments.next() {
            // A file ends before the first event of the next one.
            let last_index = segments.peek().map(|(_, next)| next.first_index.previous());
            if last_index.is_none_or(|last| last > after) {
                return Some((self.path(*number, segment.first_index), last_index));
            }
        }
        None
    }

    /// Whether events after this index were deleted.
    pub(crate) fn has_deleted_after(&self, after: EventIndex) -> bool {
        let oldest = self.segments.first_key_value();
        // Files are numbered from 0, so a higher first number means that some were deleted.
        oldest
            .is_some_and(|(number, segment)| *number > 0 && after < segment.first_index.previous())
    }

    /// Appends a block, whose first event has this index. After an error, a part of it can remain.
    pub(crate) fn append(&mut self, first_index: EventIndex, block: &[u8]) -> io::Result<()> {
        let last = self.segments.last_key_value();
        let next_number = last.map_or(0, |(last_number, _)| last_number + 1);
        let needs_new_file = last.is_none_or(|(last_number, segment)| {
            let was_deleted = || !self.path(*last_number, segment.first_index).exists();
            segment.bytes >= self.limit.bytes / u64::from(SEGMENTS_PER_LIMIT) || was_deleted()
        });
        let file = match &mut self.current {
            Some(file) if !needs_new_file => file,
            _ => {
                let path = self.path(next_number, first_index);
                let file =
                    OpenOptions::new().create_new(true).append(true).mode(0o600).open(path)?;
                self.segments.insert(next_number, Segment { first_index, bytes: 0 });
                self.current.insert(file)
            }
        };
        self.is_dirty = true;
        file.write_all(block)?;
        if let Some(segment) = self.segments.values_mut().next_back() {
            segment.bytes += u64::try_from(block.len()).unwrap_or(u64::MAX);
        }
        Ok(())
    }

    /// The present end of the series, for [`Self::truncate`].
    pub(crate) fn end(&self) -> Option<End> {
        let last = self.segments.last_key_value();
        last.map(|(number, segment)| End { number: *number, bytes: segment.bytes })
    }

    /// Removes what the last [`Self::append`] has written after `end`, also a part of a block.
    pub(crate) fn truncate(&mut self, end: Option<End>) -> io::Result<()> {
        let (Some(mut last), Some(file)) = (self.segments.last_entry(), self.current.take()) else {
            return Ok(());
        };
        let Some(End { bytes, .. }) = end.filter(|end| end.number == *last.key()) else {
            // The append has begun this file, which is no longer `current`.
            return self.remove_last();
        };
        file.set_len(bytes)?;
        last.get_mut().bytes = bytes;
        self.current = Some(file);
        Ok(())
    }

    /// Deletes the last file, which must not be `current`.
    pub(crate) fn remove_last(&mut self) -> io::Result<()> {
        if let Some((number, segment)) = self.segments.last_key_value() {
            std::fs::remove_file(self.path(*number, segment.first_index))?;
        }
        self.segments.pop_last();
        Ok(())
    }

    /// Closes the last file, so that the next append begins a new one.
    pub(crate) fn close(&mut self) {
        self.current = None;
    }

    /// Synchronizes the current file to disk.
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
            let Some((&number, oldest)) = self.segments.first_key_value() else { return Ok(()) };
            let path = self.path(number, oldest.first_index);
            let is_old = age(&path).is_none_or(|age| age > self.limit.age);
            if self.segments.len() == 1 || (total <= self.limit.bytes && !is_old) {
                return Ok(());
            }
            files::remove(&path)?;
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
