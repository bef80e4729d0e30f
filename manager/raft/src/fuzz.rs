//! Entry points for fuzzing. Not for other uses.

use prost::Message as _;
use proto::raft as pb;

use crate::DataKey;
use crate::core::codec;
use crate::log::encryption::Sealer;
use crate::log::record::{Assembler, ENTRIES, parse_entry_name};

/// Parses untrusted bytes like the log does: an encrypted record, its name and its content. Must
/// never panic.
pub fn read_record(data: &[u8]) {
    let older_keys = [DataKey::new([8; 32])];
    let sealer = Sealer::new(&DataKey::new([7; 32]), &older_keys);
    // `ENTRIES` serves as the name of the record, which is authenticated with its content.
    assert!(sealer.open(ENTRIES, data).is_err(), "random data is never valid");
    // The results of the parsers do not matter. Decrypted content is untrusted too.
    let _name = parse_entry_name(data);
    if let Ok(entry) = pb::Entry::decode(data) {
        drop(codec::entry_from_pb(entry));
    }
    if let Ok(header) = pb::SnapshotHeader::decode(data) {
        drop(codec::meta_from_pb(&header));
    }
    let mut assembler = Assembler::default();
    let mut rest = data;
    // Reads the data as parts of split entries: index, part and length (a byte each), then content.
    while let [index, part, len, tail @ ..] = rest {
        let (plain, tail) = tail.split_at(usize::from(*len).min(tail.len()));
        if assembler.add((*index).into(), (*part).into(), plain.to_vec()).is_err() {
            break;
        }
        rest = tail;
    }
    // Any content must survive encryption and decryption.
    let sealed = sealer.seal(ENTRIES, data).expect("fuzzed inputs are short enough");
    let opened = sealer.open(ENTRIES, &sealed).ok();
    assert_eq!(opened.as_deref(), Some(data));
}
