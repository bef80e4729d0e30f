//! Appends records to rotated files.
//!
//! Files that cannot be written, for example because the disk is full, never block a container: the
//! output is counted and dropped. When writing works again, a *notice* reports the loss: a record
//! that does not come from the container.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use super::compress::Compressor;
use super::reader::sizes_at_end;
use super::record::{self, HEADER_BYTES, LineEnd, Records, Stream};
use super::{MAGIC, compressed_name, file_name, file_numbers};
use crate::spec::LogOptions;

/// The timestamp of a record that users never see.
const NO_TIME: u64 = 0;

#[derive(Debug)]
pub(crate) struct Writer {
    dir: PathBuf,
    file_bytes_max: u64,
    files_max: u32,
    /// Compresses complete files, if requested.
    compressor: Option<Compressor>,
    /// Number of the current file, from 1; 0 before the first file.
    file_number: u64,
    /// The current file. `None` before the first record and after a failed write.
    file: Option<File>,
    file_bytes: u64,
    /// Size of all earlier files.
    earlier_bytes: u64,
    /// Size of the dropped records that no notice has reported yet.
    lost_bytes: u64,
}

impl Writer {
    /// Creates a writer that continues the logs of earlier runs. The first file is created with the
    /// first record.
    pub(crate) fn new(dir: PathBuf, options: &LogOptions) -> Self {
        let mut writer = Self {
            dir,
            file_bytes_max: options.file_bytes_max,
            files_max: options.files_max.max(1),
            compressor: options.compress.then(Compressor::default),
            file_number: 0,
            file: None,
            file_bytes: 0,
            earlier_bytes: 0,
            lost_bytes: 0,
        };
        // After an error, the logs continue in a new file.
        drop(writer.resume());
        writer
    }

    /// Continues the last file after its last complete record.
    fn resume(&mut self) -> io::Result<()> {
        let Some(number) = file_numbers(&self.dir)?.pop() else { return Ok(()) };
        self.file_number = number;
        let (earlier_bytes, last_record_end) = sizes_at_end(&self.dir, number)?;
        // A file without a valid start is not continued.
        if last_record_end > 0 {
            let file = File::options().append(true).open(self.dir.join(file_name(number)))?;
            file.set_len(last_record_end)?;
            self.earlier_bytes = earlier_bytes;
            self.file_bytes = last_record_end;
            self.file = Some(file);
        }
        Ok(())
    }

    /// Appends encoded records. `timestamp_ns` is only for the notice about earlier losses.
    pub(crate) fn write(&mut self, timestamp_ns: u64, records: &[u8]) {
        if self.lost_bytes > 0 && !records.is_empty() {
            let lost = std::mem::take(&mut self.lost_bytes);
            let text =
                format!("{lost} bytes of logs were dropped, because they could not be written");
            let notice = Records::notice(timestamp_ns, &text);
            if self.append(notice.as_bytes()).is_err() {
                self.lost_bytes = lost + records.len() as u64;
                return;
            }
        }
        let mut rest = records;
        while !rest.is_empty() {
            match self.append(rest) {
                Ok(written) => rest = &rest[written..],
                Err(_) => {
                    self.lost_bytes += rest.len() as u64;
                    return;
                }
            }
        }
    }

    /// Appends the records that fit into a file, at least one. Returns their size.
    fn append(&mut self, records: &[u8]) -> io::Result<usize> {
        let mut size = record::fitting_bytes(records, self.room());
        if self.file.is_none() || size == 0 {
            self.start_next_file()?;
            let first = record::parse_first(records);
            // Bytes that are no record are written at once, so that the caller makes progress.
            let first_record_bytes =
                first.map_or(records.len(), |(_, text)| HEADER_BYTES + text.len());
            size = record::fitting_bytes(records, self.room()).max(first_record_bytes);
        }
        let file = self.file.as_mut().expect("a missing file was started above");
        if let Err(error) = file.write_all(&records[..size]) {
            // The file may end with an incomplete record, so writing continues in a new file.
            self.file = None;
            return Err(error);
        }
        self.file_bytes += size as u64;
        Ok(size)
    }

    /// Number of bytes until the current file is full.
    fn room(&self) -> usize {
        let room = self.file_bytes_max.saturating_sub(self.file_bytes);
        usize::try_from(room).unwrap_or(usize::MAX)
    }

    fn start_next_file(&mut self) -> io::Result<()> {
        let number = self.file_number + 1;
        let mut file = std::fs::OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.dir.join(file_name(number)))?;
        let earlier_bytes = self.earlier_bytes + self.file_bytes;
        // Readers compute from the first record, the size of all earlier files, how much they have
        // missed. It is an unfinished line, so that readers that do not know it never show it.
        let mut size_record = Records::default();
        let text = earlier_bytes.to_le_bytes();
        size_record.add(NO_TIME, Stream::Notice, LineEnd::Continued, &[&text]);
        file.write_all(&[MAGIC, size_record.as_bytes()].concat())?;
        if let Some(compressor) = &mut self.compressor
            && self.file_number > 0
        {
            compressor.start(&self.dir, self.file_number);
        }
        self.file_number = number;
        self.file = Some(file);
        self.earlier_bytes = earlier_bytes;
        self.file_bytes = (MAGIC.len() + size_record.as_bytes().len()) as u64;
        if let Some(expired) = number.checked_sub(u64::from(self.files_max)) {
            // At most one of the two exists. A file that cannot be removed only wastes space.
            let _ = std::fs::remove_file(self.dir.join(file_name(expired)));
            let _ = std::fs::remove_file(self.dir.join(compressed_name(expired)));
        }
        Ok(())
    }
}
