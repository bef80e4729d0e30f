//! Finds a record near the end of a log, without reading what precedes it.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::record::{self, HEADER_BYTES, TEXT_BYTES_MAX};
use super::{MAGIC, compressed_name, file_name, file_numbers};

const RECORD_BYTES_MAX: usize = HEADER_BYTES + TEXT_BYTES_MAX;

/// Number of bytes that one search reads.
const SEARCH_BYTES: usize = 4 * RECORD_BYTES_MAX;
/// Minimum distance from the end, so that a search has enough bytes to read.
pub(super) const DISTANCE_MIN: u64 = SEARCH_BYTES as u64;

/// File number and offset of a record about `distance` bytes before the end. `None` if the log is
/// shorter. The offset is 0 if the file is compressed, or if the search finds no record.
pub(super) fn before_end(dir: &Path, mut distance: u64) -> Option<(u64, u64)> {
    for number in file_numbers(dir).ok()?.into_iter().rev() {
        let plain = File::open(dir.join(file_name(number)));
        let metadata = match &plain {
            Ok(file) => file.metadata(),
            Err(_) => dir.join(compressed_name(number)).metadata(),
        };
        let size = metadata.ok()?.len();
        if size > distance {
            let offset = plain.ok().and_then(|file| {
                record_after(&file, size.checked_sub(distance.max(DISTANCE_MIN))?)
            });
            return Some((number, offset.unwrap_or(0)));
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
    if file.read_exact_at(&mut magic, 0).is_err() || magic != *MAGIC {
        return None;
    }
    file.read_exact_at(&mut bytes, offset).ok()?;
    let record_end = |at: usize| {
        let (_, text) = record::first(&bytes[at..])?;
        Some(at + HEADER_BYTES + text.len())
    };
    let starts = record::possible_starts(&bytes).take_while(|at| *at < RECORD_BYTES_MAX);
    let mut candidates: BTreeSet<usize> = starts.filter_map(record_end).collect();
    loop {
        // The search fails if the next record may extend beyond the bytes that were read.
        let at = candidates.pop_first().filter(|at| at + RECORD_BYTES_MAX <= SEARCH_BYTES)?;
        if candidates.is_empty() {
            return Some(offset + at as u64);
        }
        candidates.extend(record_end(at));
    }
}
