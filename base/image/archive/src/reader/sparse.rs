//! Sparse files, of which archives contain only the parts with data. GNU tar has several formats.

use std::io::Read;

use super::fields::decimal;
use super::{BLOCK_BYTES, Pending, TarReader, fill};
use crate::Error;

/// Maximum number of parts of a file. They are kept in memory.
pub(crate) const PARTS_MAX: usize = 64 * 1024;

/// The offset and the size of a range with data.
type DataPart = (u64, u64);

/// The layout of a sparse file, and the read position in it. `position` and `size` count holes too.
pub(super) struct Sparse {
    /// In reverse order, so that `pop` removes the first part.
    parts: Vec<DataPart>,
    position: u64,
    size: u64,
}

/// The next range of a sparse file, with its length in bytes.
pub(super) enum NextRange {
    Hole(u64),
    Data(u64),
}

impl Sparse {
    /// Returns `None` if the parts are not in order or do not match the sizes. `stored` is the size
    /// of the data in the archive.
    fn new(mut parts: Vec<DataPart>, size: u64, stored: u64) -> Option<Self> {
        let mut end = 0;
        let mut data_bytes = 0;
        for &(offset, bytes) in &parts {
            if offset < end {
                return None;
            }
            end = offset.checked_add(bytes)?;
            data_bytes += bytes;
        }
        parts.reverse();
        (end <= size && data_bytes == stored).then_some(Self { parts, position: 0, size })
    }

    /// Number of bytes that have not been read.
    pub(super) fn left(&self) -> u64 {
        self.size - self.position
    }

    pub(super) fn next_range(&mut self) -> NextRange {
        while let Some(&(offset, bytes)) = self.parts.last() {
            if self.position < offset {
                return NextRange::Hole(offset - self.position);
            }
            let end = offset + bytes;
            if self.position < end {
                return NextRange::Data(end - self.position);
            }
            self.parts.pop();
        }
        NextRange::Hole(self.left())
    }

    pub(super) fn advance(&mut self, bytes: u64) {
        self.position += bytes;
    }
}

impl<R: Read> TarReader<R> {
    /// Reads the *map* of a sparse file, the list of its parts with data. Other files give `None`.
    /// `pending` has the pax records that precede the entry.
    pub(super) fn read_sparse_map(
        &mut self,
        header: &tar::Header,
        pending: &Pending,
    ) -> Result<Option<Sparse>, Error> {
        let number_record = |name: &str| {
            pending.record(name).map(|text| self.parse_decimal(text, name)).transpose()
        };
        // The formats 1.0 and 0.1 have different keys. A missing size is 0, which no data fits in.
        let recorded_size = match number_record("GNU.sparse.realsize")? {
            Some(size) => size,
            None => number_record("GNU.sparse.size")?.unwrap_or_default(),
        };
        let (parts, size) = if header.entry_type().is_gnu_sparse() {
            self.parts_in_header(header)?
        } else if let Some(map) = pending.record("GNU.sparse.map") {
            (self.parts_in_record(map)?, recorded_size)
        } else if number_record("GNU.sparse.major")? == Some(1) {
            (self.parts_in_data()?, recorded_size)
        } else if pending.records.keys().any(|key| key.starts_with(b"GNU.sparse.")) {
            return Err(self.bad_header("the format of a sparse file is not supported"));
        } else {
            return Ok(None);
        };
        let sparse = Sparse::new(parts, size, self.stored_left)
            .ok_or_else(|| self.bad_header("the map of a sparse file is inconsistent"))?;
        self.holes_bytes = self.holes_bytes.saturating_add(size - self.stored_left);
        if self.holes_bytes > self.holes_bytes_max {
            return Err(Error::TooLarge {
                what: self.what.clone(),
                limit: format!("{} bytes of holes in sparse files", self.holes_bytes_max),
            });
        }
        Ok(Some(sparse))
    }

    /// The format of `tar --format=gnu`: the header lists the parts, and extension blocks continue
    /// the list. Returns the parts and the size of the file.
    fn parts_in_header(&mut self, header: &tar::Header) -> Result<(Vec<DataPart>, u64), Error> {
        let gnu =
            header.as_gnu().ok_or_else(|| self.bad_header("a sparse file needs a GNU header"))?;
        let mut parts = Vec::new();
        self.add_parts(&gnu.sparse, &mut parts)?;
        let mut is_extended = gnu.is_extended();
        while is_extended {
            let mut extension = tar::GnuExtSparseHeader::new();
            let block = extension.as_mut_bytes();
            let filled = fill(&mut self.inner, block).map_err(|error| self.read_error(error))?;
            if filled < block.len() {
                return Err(self.truncated());
            }
            self.add_parts(&extension.sparse, &mut parts)?;
            is_extended = extension.is_extended();
        }
        Ok((parts, self.parse_number(&gnu.realsize, "size")?))
    }

    fn add_parts(
        &self,
        fields: &[tar::GnuSparseHeader],
        parts: &mut Vec<DataPart>,
    ) -> Result<(), Error> {
        for field in fields.iter().filter(|field| !field.is_empty()) {
            let offset = self.parse_number(&field.offset, "offset")?;
            parts.push((offset, self.parse_number(&field.numbytes, "size")?));
        }
        self.check_count(parts.len() as u64)
    }

    /// The pax format 0.1: one record has all offsets and sizes, separated by commas.
    fn parts_in_record(&self, map: &[u8]) -> Result<Vec<DataPart>, Error> {
        let parsed: Option<Vec<u64>> = map.split(|&byte| byte == b',').map(decimal).collect();
        // A malformed map loses parts here. `Sparse::new` fails if they no longer match the data.
        let numbers = parsed.unwrap_or_default();
        self.check_count(numbers.len() as u64 / 2)?;
        Ok(numbers.as_chunks().0.iter().map(|[offset, size]| (*offset, *size)).collect())
    }

    /// The pax format 1.0: lines with the count, and with each offset and size, precede the data.
    fn parts_in_data(&mut self) -> Result<Vec<DataPart>, Error> {
        let count = self.read_number_line()?;
        self.check_count(count)?;
        let parts = (0..count)
            .map(|_| Ok((self.read_number_line()?, self.read_number_line()?)))
            .collect::<Result<_, Error>>()?;
        // The map is padded to a block. With its own padding, the entry ends at a block boundary,
        // so the distance to that end also shows the distance to the next boundary.
        let bytes_to_end = self.stored_left.wrapping_add(self.padding);
        let map_padding = bytes_to_end as usize % BLOCK_BYTES;
        self.read_contents(&mut [0; BLOCK_BYTES][..map_padding])?;
        Ok(parts)
    }

    fn read_number_line(&mut self) -> Result<u64, Error> {
        const DIGITS_MAX: usize = u64::MAX.ilog10() as usize + 1;
        let mut line = Vec::new();
        let mut byte = [0];
        while line.len() <= DIGITS_MAX && self.read_contents(&mut byte)? == 1 && byte != *b"\n" {
            line.push(byte[0]);
        }
        self.parse_decimal(&line, "sparse map")
    }

    fn check_count(&self, count: u64) -> Result<(), Error> {
        if count > PARTS_MAX as u64 {
            return Err(Error::TooLarge {
                what: format!("a sparse file of {}", self.what),
                limit: format!("{PARTS_MAX} parts"),
            });
        }
        Ok(())
    }
}
