//! Splits the output of a container into records.

use super::record::{LineEnd, Records, Stream, TEXT_BYTES_MAX};

#[derive(Debug)]
pub(crate) struct LineSplitter {
    stream: Stream,
    /// The bytes of the current line that are in no record yet.
    partial_line: Vec<u8>,
    /// Whether the last record ended with [`LineEnd::Continued`].
    is_continued: bool,
}

impl LineSplitter {
    pub(crate) fn new(stream: Stream) -> Self {
        Self { stream, partial_line: Vec::new(), is_continued: false }
    }

    pub(crate) fn stream(&self) -> Stream {
        self.stream
    }

    pub(crate) fn partial_line(&self) -> &[u8] {
        &self.partial_line
    }

    /// Adds a record for each complete line or [`TEXT_BYTES_MAX`] of a line, and keeps the rest.
    pub(crate) fn push(&mut self, timestamp_ns: u64, mut bytes: &[u8], records: &mut Records) {
        while !bytes.is_empty() {
            let room = TEXT_BYTES_MAX - self.partial_line.len();
            // One more byte is searched, because the newline needs no room in the record.
            let window = &bytes[..bytes.len().min(room + 1)];
            let (text_len, consumed_len, end) = match memchr::memchr(b'\n', window) {
                Some(at) => (at, at + 1, LineEnd::Newline),
                None if bytes.len() >= room => (room, room, LineEnd::Continued),
                None => {
                    self.partial_line.extend_from_slice(bytes);
                    return;
                }
            };
            let text = [&self.partial_line[..], &bytes[..text_len]];
            records.add(timestamp_ns, self.stream, end, &text);
            self.is_continued = end == LineEnd::Continued;
            // The memory is freed, so that an idle shim keeps no buffer.
            self.partial_line = Vec::new();
            bytes = &bytes[consumed_len..];
        }
    }

    /// Ends the stream: if its last line has no newline, adds the record that ends this line.
    pub(crate) fn finish(&mut self, timestamp_ns: u64, records: &mut Records) {
        if self.is_continued || !self.partial_line.is_empty() {
            self.is_continued = false;
            records.add(timestamp_ns, self.stream, LineEnd::Missing, &[&self.partial_line]);
            self.partial_line = Vec::new();
        }
    }
}
