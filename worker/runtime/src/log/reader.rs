//! Reads records in order from a position, across log rotation.
//!
//! Each numbered file starts with a record that holds the size of all earlier files. If that shows
//! that files were removed before they were read, the reader returns a notice.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::compress::LogFile;
use super::record::{HEADER_BYTES, Header, LineEnd, Record, Stream};
use super::{MAGIC, file_numbers, tail};

/// Factor by which the part of the log grows that is searched for the last lines.
const TAIL_GROWTH: u64 = 8;
/// A request for more lines than this reserves no memory for them in advance.
const TAIL_RESERVED_MAX: usize = 4096;

/// Position between two records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Number of the file.
    pub file: u64,
    /// Offset in bytes; 0 is before the first record.
    pub offset: u64,
}

/// The place in the logs at which a [`Reader`] starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Oldest,
    /// This number of lines before the end.
    Tail(usize),
    /// The position of an earlier reader.
    At(Position),
}

/// Reads the logs of a container. Blocking, but never waits for new output: see [`Reader::next`].
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    position: Position,
    file: Option<LogFile>,
    /// Size of all files before the current one; `None` if reading began in the middle of it.
    earlier_bytes: Option<u64>,
    /// Size of all files up to the end of the one that was read before.
    previous_end_bytes: Option<u64>,
    /// A record that is held back while the notice about missing logs is returned before it.
    held_back: Option<Record>,
    /// Skips records before this time, in nanoseconds since the epoch. Zero skips none.
    since_ns: u64,
    /// Ends before the first record after this time.
    until_ns: Option<u64>,
    spare_text: Vec<u8>,
}

impl Reader {
    /// Opens the log in `dir` (see [`crate::client::Container::log_dir`]). Records before
    /// `since_ns` are skipped, and [`Start::Tail`] does not count them.
    pub fn open(dir: &Path, start: Start, since_ns: u64) -> io::Result<Self> {
        let reader_at = |position| Self {
            dir: dir.to_owned(),
            position,
            file: None,
            earlier_bytes: None,
            previous_end_bytes: None,
            held_back: None,
            since_ns,
            until_ns: None,
            spare_text: Vec::new(),
        };
        // No file has the number 0, and reading continues with the oldest file after a missing one.
        let oldest = Position { file: 0, offset: 0 };
        match start {
            Start::Oldest => Ok(reader_at(oldest)),
            Start::At(position) => Ok(reader_at(position)),
            Start::Tail(lines) => {
                // Reads ever larger parts of the end of the log, until one has enough lines.
                let mut distance_bytes = tail::DISTANCE_MIN;
                while let Some(near_end) = tail::before_end(dir, distance_bytes) {
                    let (position, has_earlier_lines) = reader_at(near_end).tail(lines)?;
                    if has_earlier_lines {
                        return Ok(reader_at(position));
                    }
                    distance_bytes *= TAIL_GROWTH;
                }
                let (position, _) = reader_at(oldest).tail(lines)?;
                Ok(reader_at(position))
            }
        }
    }

    /// Ends at the first record after this time (nanoseconds since the epoch), and discards it.
    /// Without a limit, reading never ends while a container writes faster than this reads.
    #[must_use]
    pub fn until(self, until_ns: u64) -> Self {
        Self { until_ns: Some(until_ns), ..self }
    }

    /// Returns the next record; `None` if there is none yet. Can be called again after more was
    /// written.
    #[expect(clippy::should_implement_trait, reason = "it can fail, and continue after `None`")]
    pub fn next(&mut self) -> io::Result<Option<Record>> {
        let next = self.next_without_limit()?;
        Ok(next.filter(|record| self.until_ns.is_none_or(|until| record.timestamp_ns <= until)))
    }

    /// Takes back the text of a record, so that the next one needs no allocation.
    pub fn recycle(&mut self, text: Vec<u8>) {
        self.spare_text = text;
    }

    /// Like [`Self::next`], but ignores `until_ns`.
    fn next_without_limit(&mut self) -> io::Result<Option<Record>> {
        if self.held_back.is_some() {
            return Ok(self.held_back.take());
        }
        loop {
            if self.file.is_none() && !self.open_file()? {
                return Ok(None);
            }
            let mut record = self.read_in_file()?;
            if record.is_none() {
                // The next file is only started when this one is complete.
                if !self.has_later_file()? {
                    return Ok(None);
                }
                // Records written between reading and checking must be read before the next file.
                record = self.read_in_file()?;
            }
            match record {
                Some(record) if record.timestamp_ns < self.since_ns => {}
                Some(record) => return Ok(Some(self.notice_or_record(record))),
                None => self.leave_file(),
            }
        }
    }

    /// Returns `record`, unless files were removed before they were read. Then it returns a notice
    /// about them, and holds `record` back for the next call.
    fn notice_or_record(&mut self, record: Record) -> Record {
        let missing = match (self.previous_end_bytes.take(), self.earlier_bytes) {
            (Some(read), Some(earlier)) => earlier.saturating_sub(read),
            _ => 0,
        };
        if missing == 0 {
            return record;
        }
        let text = format!(
            "{missing} bytes of logs are missing, because they were removed before they were read"
        );
        let notice = Record {
            timestamp_ns: record.timestamp_ns,
            stream: Stream::Notice,
            end: LineEnd::Newline,
            text: text.into_bytes(),
        };
        self.held_back = Some(record);
        notice
    }

    /// Position after the last record.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Opens the file of the position, or else the oldest later one. False if there is none.
    fn open_file(&mut self) -> io::Result<bool> {
        loop {
            if let Some(mut file) = files::optional(LogFile::open(&self.dir, self.position.file))? {
                file.seek(self.position.offset)?;
                self.file = Some(file);
                return Ok(true);
            }
            let numbers = files::optional(file_numbers(&self.dir))?.unwrap_or_default();
            let Some(number) = numbers.into_iter().find(|number| *number > self.position.file)
            else {
                return Ok(false);
            };
            self.position = Position { file: number, offset: 0 };
        }
    }

    fn has_later_file(&self) -> io::Result<bool> {
        Ok(file_numbers(&self.dir)?.last().is_some_and(|last| *last > self.position.file))
    }

    fn leave_file(&mut self) {
        self.file = None;
        let earlier_bytes = self.earlier_bytes.take();
        self.previous_end_bytes = earlier_bytes.map(|bytes| bytes + self.position.offset);
        self.position = Position { file: self.position.file + 1, offset: 0 };
    }

    /// The next record of the current file; `None` if it has no complete one yet.
    fn read_in_file(&mut self) -> io::Result<Option<Record>> {
        loop {
            let Some(file) = &mut self.file else { return Ok(None) };
            let mut offset = self.position.offset;
            let Some(record) = read_record(file, &mut offset, &mut self.spare_text)? else {
                // An incomplete record is read again later.
                file.seek(self.position.offset)?;
                return Ok(None);
            };
            self.position.offset = offset;
            let is_size_record =
                record.stream == Stream::Notice && record.end == LineEnd::Continued;
            if !is_size_record {
                return Ok(Some(record));
            }
            let bytes = record.text.try_into().ok();
            self.earlier_bytes = bytes.map(u64::from_le_bytes);
        }
    }

    /// Position before the last `lines` complete lines, and whether more lines precede it.
    fn tail(mut self, lines: usize) -> io::Result<(Position, bool)> {
        // The starts of the last `lines` lines.
        let mut starts = VecDeque::with_capacity(lines.min(TAIL_RESERVED_MAX) + 1);
        let mut at_line_start = true;
        let mut has_earlier_lines = lines == 0;
        loop {
            let before = self.position;
            let Some(record) = self.next()? else {
                return Ok((starts.front().copied().unwrap_or(self.position), has_earlier_lines));
            };
            if at_line_start && lines > 0 {
                // If the reader has moved to another file, this record is the first one there.
                let start = if before.file == self.position.file {
                    before
                } else {
                    Position { file: self.position.file, offset: 0 }
                };
                starts.push_back(start);
                if starts.len() > lines {
                    starts.pop_front();
                    has_earlier_lines = true;
                }
            }
            at_line_start = record.end != LineEnd::Continued;
            self.recycle(record.text);
        }
    }
}

/// Reads the last file. Returns the size of all earlier files, and of its own complete records.
pub(super) fn sizes_at_end(dir: &Path, last_number: u64) -> io::Result<(u64, u64)> {
    let start = Position { file: last_number, offset: 0 };
    let since_ns = 0;
    let mut reader = Reader::open(dir, Start::At(start), since_ns)?;
    while reader.next()?.is_some() {}
    Ok((reader.earlier_bytes.unwrap_or_default(), reader.position.offset))
}

/// Reads the record at `offset`, the current position of the file, and advances `offset`. `None` if
/// it is incomplete or damaged. Its text reuses the memory of `spare_text`.
fn read_record(
    file: &mut impl Read,
    offset: &mut u64,
    spare_text: &mut Vec<u8>,
) -> io::Result<Option<Record>> {
    if *offset == 0 {
        if !read_magic(file)? {
            return Ok(None);
        }
        *offset = MAGIC.len() as u64;
    }
    let mut header_bytes = [0; HEADER_BYTES];
    if !read_whole(file, &mut header_bytes)? {
        return Ok(None);
    }
    let Some(header) = Header::decode(&header_bytes) else { return Ok(None) };
    let mut text = std::mem::take(spare_text);
    text.resize(header.text_bytes, 0);
    if !read_whole(file, &mut text)? {
        return Ok(None);
    }
    *offset += (HEADER_BYTES + header.text_bytes) as u64;
    let Header { stream, end, timestamp_ns, .. } = header;
    Ok(Some(Record { timestamp_ns, stream, end, text }))
}

/// Returns false for an incomplete or damaged file, and an error for one of a newer format.
fn read_magic(file: &mut impl Read) -> io::Result<bool> {
    let mut magic = [0; MAGIC.len()];
    if !read_whole(file, &mut magic)? {
        return Ok(false);
    }
    // `MAGIC` is `swlog 1\n`. A newer format starts like `swlog 2\n` or `swlog 10`.
    let [name @ .., digit, last] = magic;
    let is_version = digit.is_ascii_digit() && (last == b'\n' || last.is_ascii_digit());
    if magic != *MAGIC && name == MAGIC[..name.len()] && is_version {
        let reason = "a newer version wrote these logs: install it to read them";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(magic == *MAGIC)
}

/// Fills the buffer. Returns false if the file ends before.
fn read_whole(file: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    match file.read_exact(buffer) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}
