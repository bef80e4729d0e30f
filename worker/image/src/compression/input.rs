//! Buffered input that can look ahead.

use std::io::{self, BufRead, Read};

const BUFFER_BYTES: usize = 64 * 1024;

/// Buffers the source of a decoder. Records whether reading the source has failed, so that its
/// errors can be distinguished from damaged data.
pub(super) struct Input<R> {
    /// `None` in the placeholder that [`Self::empty`] creates.
    source: Option<R>,
    buffer: Vec<u8>,
    /// `buffer[start..end]` has been read from the source, but not yet consumed.
    start: usize,
    end: usize,
    has_failed: bool,
}

impl<R> Input<R> {
    pub(super) fn new(source: R) -> Self {
        Self { source: Some(source), buffer: vec![0; BUFFER_BYTES], ..Self::empty() }
    }

    /// A placeholder without data, for taking the real input out of a decoder.
    pub(super) fn empty() -> Self {
        Self { source: None, buffer: Vec::new(), start: 0, end: 0, has_failed: false }
    }

    /// Whether the last read of the source returned an error.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }
}

impl<R: Read> Input<R> {
    /// The next `count` bytes, or fewer at the end of the input. They remain in the input. `count`
    /// must not exceed [`BUFFER_BYTES`], because a full buffer would look like the end.
    pub(super) fn peek(&mut self, count: usize) -> io::Result<&[u8]> {
        if self.end - self.start < count {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            let mut has_more = true;
            while has_more && self.end < count {
                has_more = self.read_more()?;
            }
        }
        let end = self.end.min(self.start + count);
        Ok(&self.buffer[self.start..end])
    }

    /// Reads more data into the buffer. Returns false at the end of the input.
    fn read_more(&mut self) -> io::Result<bool> {
        // The buffer is taken out because `read_source` borrows all of `self`.
        let mut buffer = std::mem::take(&mut self.buffer);
        let result = self.read_source(&mut buffer[self.end..]);
        self.buffer = buffer;
        let count = result?;
        self.end += count;
        Ok(count > 0)
    }

    fn read_source(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let Some(source) = &mut self.source else { return Ok(0) };
        loop {
            match source.read(buf) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => {
                    self.has_failed = result.is_err();
                    return result;
                }
            }
        }
    }
}

impl<R: Read> BufRead for Input<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
            self.read_more()?;
        }
        Ok(&self.buffer[self.start..self.end])
    }

    fn consume(&mut self, count: usize) {
        self.start = self.end.min(self.start + count);
    }
}

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        // Large reads bypass the empty buffer, which saves a copy of uncompressed data.
        if self.start == self.end && buf.len() >= self.buffer.len() {
            return self.read_source(buf);
        }
        let count = self.fill_buf()?.read(buf)?;
        self.consume(count);
        Ok(count)
    }
}
