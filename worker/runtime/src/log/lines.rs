//! Splits the output of a container into records.

use super::record::{LineEnd, Records, Stream, TEXT_BYTES_MAX};

/// Splits a stream into lines.
#[derive(Debug)]
pub(crate) struct LineSplitter {
    stream: Stream,
    /// Start of an incomplete line.
    begun: Vec<u8>,
    /// Whether the last record ended with [`LineEnd::Continued`].
    is_continued: bool,
}

impl LineSplitter {
    pub(crate) fn new(stream: Stream) -> Self {
        Self { stream, begun: Vec::new(), is_continued: false }
    }

    pub(crate) fn stream(&self) -> Stream {
        self.stream
    }

    /// Start of a line that is not complete yet.
    pub(crate) fn begun(&self) -> &[u8] {
        &self.begun
    }

    /// Adds the complete lines in `bytes` to `to`, split at [`TEXT_BYTES_MAX`], and keeps the rest.
    pub(crate) fn take(&mut self, timestamp_ns: u64, mut bytes: &[u8], to: &mut Records) {
        while !bytes.is_empty() {
            let room = TEXT_BYTES_MAX - self.begun.len();
            // One more byte is searched, because the newline needs no room in the record.
            let window = &bytes[..bytes.len().min(room + 1)];
            let (text_bytes, consumed_bytes, end) = match memchr::memchr(b'\n', window) {
                Some(at) => (at, at + 1, LineEnd::Newline),
                None if bytes.len() >= room => (room, room, LineEnd::Continued),
                None => {
                    self.begun.extend_from_slice(bytes);
                    return;
                }
            };
            let text = [&self.begun[..], &bytes[..text_bytes]];
            to.add(timestamp_ns, self.stream, end, &text);
            self.is_continued = end == LineEnd::Continued;
            self.begun = Vec::new();
            bytes = &bytes[consumed_bytes..];
        }
    }

    /// Ends the stream: if its last line has no newline, adds the record that ends this line.
    pub(crate) fn finish(&mut self, timestamp_ns: u64, to: &mut Records) {
        if std::mem::take(&mut self.is_continued) || !self.begun.is_empty() {
            to.add(timestamp_ns, self.stream, LineEnd::Missing, &[&self.begun]);
            self.begun = Vec::new();
        }
    }
}
