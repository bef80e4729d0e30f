//! Readers that compute the digest or limit the size of the data that they pass on.

use std::io::{self, Read};

use oci::{Digest, Hasher};

pub(crate) struct HashingReader<R> {
    inner: R,
    hasher: Hasher,
}

impl<R> HashingReader<R> {
    pub(crate) fn new(inner: R) -> Self {
        Self { inner, hasher: Hasher::default() }
    }

    /// Digest of the data read so far.
    pub(crate) fn digest(self) -> Digest {
        let (digest, _size) = self.hasher.finish();
        digest
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.hasher.update(&buf[..count]);
        Ok(count)
    }
}

/// Fails with [`io::ErrorKind::FileTooLarge`] if the input exceeds the limit. The message is only
/// the limit ("5 bytes"), which [`crate::Error::of_read`] completes to a sentence.
pub(crate) struct LimitedReader<R> {
    inner: R,
    bytes_left: u64,
    bytes_max: u64,
}

impl<R> LimitedReader<R> {
    pub(crate) fn new(inner: R, bytes_max: u64) -> Self {
        Self { inner, bytes_left: bytes_max, bytes_max }
    }
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.bytes_left = self.bytes_left.checked_sub(count as u64).ok_or_else(|| {
            let limit = format!("{} bytes", self.bytes_max);
            io::Error::new(io::ErrorKind::FileTooLarge, limit)
        })?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_lets_exactly_that_much_through() {
        let mut exact = LimitedReader::new(&b"12345"[..], 5);
        assert_eq!(exact.read_to_end(&mut Vec::new()).expect("five are allowed"), 5);
        let mut over = LimitedReader::new(&b"123456"[..], 5);
        let error = over.read_to_end(&mut Vec::new()).expect_err("six are too many");
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
