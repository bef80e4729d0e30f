//! Names of records, and splitting of large entries.
//!
//! An entry is stored in one or more records named `l/` + index + part, so that the names sort like
//! the log. Its first part starts with the number of parts. Records named `m/…` hold metadata.

use std::io;

use super::Op;
use super::encryption::Sealer;

/// The member ID. The record is encrypted, so decrypting it at startup also tests the key.
pub(crate) const IDENTITY: &[u8] = b"m/id";
pub(crate) const VOTE: &[u8] = b"m/vote";
/// ID of the last entry that was deleted because a snapshot contains it.
pub(crate) const PURGED: &[u8] = b"m/purged";
/// ID of the last committed entry.
pub(crate) const COMMITTED: &[u8] = b"m/committed";
/// Prefix of the names of all entries.
pub(crate) const ENTRIES: &[u8] = b"l/";
/// Prefix of all other names.
pub(crate) const METADATA: &[u8] = b"m/";
pub(crate) const FIRST_PART: u16 = 0;

/// Length of the name of an entry: prefix (2), index (8) and part (2).
const NAME_BYTES: usize = 12;
/// Length of the number of parts at the start of the first part.
const COUNT_BYTES: usize = 2;

/// Returns the name of part `part` of entry `index`.
pub(crate) fn entry_name(index: u64, part: u16) -> Vec<u8> {
    let mut name = Vec::with_capacity(NAME_BYTES);
    name.extend_from_slice(ENTRIES);
    name.extend_from_slice(&index.to_be_bytes());
    name.extend_from_slice(&part.to_be_bytes());
    name
}

/// Returns the index and the part in a name that [`entry_name`] has created.
pub(crate) fn parse_entry_name(name: &[u8]) -> Option<(u64, u16)> {
    let rest = name.strip_prefix(ENTRIES)?;
    let (index, part) = rest.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*index), u16::from_be_bytes(part.try_into().ok()?)))
}

/// Splits entry `index` into parts of at most `value_bytes_max`, encrypts them with `sealer`, and
/// appends them to `ops`. Returns the number of parts.
pub(crate) fn put_entry(
    sealer: &Sealer,
    index: u64,
    encoded: &[u8],
    value_bytes_max: usize,
    ops: &mut Vec<Op>,
) -> io::Result<u16> {
    let mut chunks = encoded.chunks(value_bytes_max);
    // Even an empty entry has one part.
    let part_count = u16::try_from(chunks.len().max(1))
        .map_err(|_| io::Error::other("entry has too many parts"))?;
    let first = [part_count.to_be_bytes().as_slice(), chunks.next().unwrap_or_default()].concat();
    let contents = std::iter::once(first.as_slice()).chain(chunks);
    for (part, plain) in (FIRST_PART..part_count).zip(contents) {
        let name = entry_name(index, part);
        let sealed = sealer.seal(&name, plain)?;
        ops.push(Op::Put(name, sealed));
    }
    Ok(part_count)
}

/// Reassembles entries from their parts, which arrive in order.
#[derive(Default)]
pub(crate) struct Assembler {
    current: Option<EntryParts>,
}

/// The parts of an entry that have arrived.
pub(crate) struct EntryParts {
    index: u64,
    /// Number of parts of the whole entry.
    pub(crate) part_count: u16,
    /// Number of parts in `bytes`.
    received: u16,
    pub(crate) bytes: Vec<u8>,
}

impl Assembler {
    /// Adds a decrypted part of entry `index`. After the last part, returns the whole entry. An
    /// error is the reason why the records are invalid.
    pub(crate) fn add(
        &mut self,
        index: u64,
        part: u16,
        plain: Vec<u8>,
    ) -> Result<Option<EntryParts>, &'static str> {
        let entry = match self.current.take() {
            None if part == FIRST_PART => {
                let (count_bytes, chunk) =
                    plain.split_first_chunk::<COUNT_BYTES>().ok_or("the record is too short")?;
                let part_count = u16::from_be_bytes(*count_bytes);
                EntryParts { index, part_count, received: 1, bytes: chunk.to_vec() }
            }
            Some(mut entry) if entry.index == index && entry.received == part => {
                entry.bytes.extend_from_slice(&plain);
                entry.received += 1;
                entry
            }
            None | Some(_) => return Err("a part of the entry is missing"),
        };
        if entry.received == entry.part_count {
            return Ok(Some(entry));
        }
        self.current = Some(entry);
        Ok(None)
    }

    /// Index of the incomplete entry, if any.
    pub(crate) fn unfinished(&self) -> Option<u64> {
        self.current.as_ref().map(|entry| entry.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::encryption::DataKey;

    #[test]
    fn entries_of_all_sizes_roundtrip() {
        let sealer = Sealer::with_key(&DataKey::new([1; 32]));
        let value_bytes_max = 8;
        for size in [0_usize, 1, 7, 8, 9, 16, 1000] {
            // The bytes repeat after 251, a prime, so that swapped parts would be noticed.
            let entry: Vec<u8> = (0..251).cycle().take(size).collect();
            let mut ops = Vec::new();
            let parts = put_entry(&sealer, 5, &entry, value_bytes_max, &mut ops).unwrap();
            assert_eq!(ops.len(), usize::from(parts));

            let mut assembler = Assembler::default();
            let mut assembled = None;
            for op in &ops {
                let Op::Put(name, sealed) = op else { panic!("only puts") };
                let (index, part) = parse_entry_name(name).unwrap();
                assert!(assembled.is_none(), "only the last part completes the entry");
                assembled = assembler.add(index, part, sealer.open(name, sealed).unwrap()).unwrap();
            }
            let whole = assembled.unwrap();
            assert_eq!((whole.bytes, whole.part_count), (entry, parts));
            assert_eq!(assembler.unfinished(), None);
        }
    }

    #[test]
    fn missing_part_is_detected() {
        let mut assembler = Assembler::default();
        assert!(assembler.add(5, 1, vec![1]).is_err(), "the first part is missing");
        // The first two bytes announce three parts.
        assert!(assembler.add(5, 0, vec![0, 3, 9]).unwrap().is_none());
        assert_eq!(assembler.unfinished(), Some(5));
        assert!(assembler.add(5, 2, vec![9]).is_err(), "the second part is missing");
        assert!(assembler.add(6, 0, vec![0]).is_err(), "no room for the number of parts");
    }

    #[test]
    fn record_names_sort_by_log_index() {
        let unsorted = [(256, 0), (1, 1), (1, 0), (u64::MAX, 0)];
        let mut names = unsorted.map(|(index, part)| entry_name(index, part));
        names.sort();
        let parsed: Vec<_> = names.iter().filter_map(|name| parse_entry_name(name)).collect();
        assert_eq!(parsed, [(1, 0), (1, 1), (256, 0), (u64::MAX, 0)]);
    }
}
