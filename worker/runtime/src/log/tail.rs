//! Finds a record near the end of a log, without reading what precedes it.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::record::{self, HEADER_BYTES, TEXT_BYTES_MAX};
use super::{MAGIC, Position, compressed_name, file_name, file_numbers};

const RECORD_BYTES_MAX: usize = HEADER_BYTES + TEXT_BYTES_MAX;

/// Number of bytes that one search reads: enough to follow each candidate for some records.
const SEARCH_BYTES: usize = 4 * RECORD_BYTES_MAX;
/// Minimum distance from the end, so that a search has enough bytes to read.
pub(super) const DISTANCE_MIN: u64 = SEARCH_BYTES as u64;

/// Position of a record about `distance` bytes on disk before the end. `None` if the log is shorter
/// or unreadable. It is the start of a compressed file, or of one in which the search fails.
pub(super) fn before_end(dir: &Path, mut distance: u64) -> Option<Position> {
    for number in file_numbers(dir).ok()?.into_iter().rev() {
        let plain_file = File::open(dir.join(file_name(number))).ok();
        let metadata = match &plain_file {
            Some(file) => file.metadata(),
            None => dir.join(compressed_name(number)).metadata(),
        };
        let size = metadata.ok()?.len();
        if size > distance {
            let search_start = size.checked_sub(distance.max(DISTANCE_MIN));
            let offset = plain_file.and_then(|file| record_after(&file, search_start?));
            return Some(Position { file: number, offset: offset.unwrap_or(0) });
        }
        distance -= size;
    }
    None
}

/// Returns the offset of a record shortly after `offset`, which can be in the middle of one.
///
/// A container's output can look like a header, so every valid header within the length of one
/// record is a candidate. At least one is real, and a real header always leads to the next one. The
/// chains of all candidates are followed until the false ones have ended or joined the real one.
fn record_after(file: &File, offset: u64) -> Option<u64> {
    let mut magic = [0; MAGIC.len()];
    let mut bytes = vec![0; SEARCH_BYTES];
    // The records of a damaged file or of another format must not be interpreted.
    if file.read_exact_at(&mut magic, 0).is_err() || magic != *MAGIC {
        return None;
    }
    file.read_exact_at(&mut bytes, offset).ok()?;
    let record_end = |index: usize| {
        let (_, text) = record::parse_first(&bytes[index..])?;
        Some(index + HEADER_BYTES + text.len())
    };
    let starts = record::possible_starts(&bytes).take_while(|index| *index < RECORD_BYTES_MAX);
    let mut chain_ends: BTreeSet<usize> = starts.filter_map(record_end).collect();
    loop {
        // The search fails if the next record may extend beyond the bytes that were read.
        let index =
            chain_ends.pop_first().filter(|index| index + RECORD_BYTES_MAX <= SEARCH_BYTES)?;
        // The real chain never ends, so the last remaining one is real.
        if chain_ends.is_empty() {
            return Some(offset + index as u64);
        }
        chain_ends.extend(record_end(index));
    }
}
