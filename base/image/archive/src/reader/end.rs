//! Checks the *end marker* of a tar archive, a block of zeros, and reads the bytes behind it.

use std::io::{self, Read};

use super::{BLOCK_BYTES, TarReader, fill};
use crate::Error;

impl<R: Read> TarReader<R> {
    /// Reads the rest of the stream, so that a caller that hashes the stream sees all of it.
    pub fn drain(&mut self) -> Result<(), Error> {
        io::copy(&mut self.inner, &mut io::sink()).map_err(|error| self.read_error(error))?;
        Ok(())
    }

    /// Rejects an archive without an end marker: it may have been truncated between two entries.
    pub fn require_end_marker(&self) -> Result<(), Error> {
        if self.has_end_marker { Ok(()) } else { Err(self.truncated()) }
    }

    /// After the end marker, fails if the archive had no entry or if anything except zeros follows.
    /// A block of zeros also starts disk images, and can occur in damaged archives.
    pub fn require_only_padding(&mut self) -> Result<(), Error> {
        // Reading the end marker counts as an attempt, so a single attempt means no entry.
        if self.header_attempts <= 1 {
            return Err(Error::NotTar { what: self.what.clone() });
        }
        let mut block = [0; BLOCK_BYTES];
        loop {
            let filled =
                fill(&mut self.inner, &mut block).map_err(|error| self.read_error(error))?;
            if block[..filled].iter().any(|&byte| byte != 0) {
                return Err(self.bad_header("it marks the end, but more data follows"));
            }
            if filled < BLOCK_BYTES {
                return Ok(());
            }
        }
    }
}
