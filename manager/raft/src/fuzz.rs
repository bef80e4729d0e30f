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
    let sealer = Sealer::new(&DataKey::new([7; 32]), &[DataKey::new([8; 32])]);
    assert!(sealer.open(ENTRIES, data).is_err(), "random data is never valid");
    let _name = parse_entry_name(data);
    // Decrypted content is untrusted too.
    if let Ok(entry) = pb::Entry::decode(data) {
        drop(codec::entry_from_pb(entry));
    }
    if let Ok(header) = pb::SnapshotHeader::decode(data) {
        drop(codec::meta_from_pb(&header));
    }
    let mut assembler = Assembler::default();
    let mut rest = data;
    // The data is a sequence of parts: one byte each for index, part and length, then the content.
    while let [index, part, len, tail @ ..] = rest {
        let (plain, tail) = tail.split_at(usize::from(*len).min(tail.len()));
        let added = assembler.add((*index).into(), (*part).into(), plain.to_vec());
        if added.is_err() {
            break;
        }
        rest = tail;
    }
    // Any content must survive encryption and decryption.
    let sealed = sealer.seal(ENTRIES, data).expect("it is short enough");
    let opened = sealer.open(ENTRIES, &sealed).ok();
    assert_eq!(opened.as_deref(), Some(data));
}
