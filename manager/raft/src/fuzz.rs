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
    // The keys are arbitrary, and so is the name under which the log would store the record.
    let name = ENTRIES;
    let older_keys = [DataKey::new([8; 32])];
    let sealer = Sealer::new(&DataKey::new([7; 32]), &older_keys);
    assert!(sealer.open(name, data).is_err(), "random data is never valid");
    let sealed = sealer.seal(name, data).expect("fuzzed inputs are short enough");
    assert_eq!(sealer.open(name, &sealed).ok().as_deref(), Some(data));

    // Decrypted content is untrusted too, so `data` now serves as such. The results do not matter.
    let _name = parse_entry_name(data);
    let _entry = pb::Entry::decode(data).map(codec::entry_from_pb);
    let _meta = pb::SnapshotHeader::decode(data).map(|header| codec::meta_from_header(&header));

    // A large entry is stored in several records, its parts. Here each one consists of an index, a
    // part number and a length (a byte each), and its content.
    let mut rest = data;
    let mut assembler = Assembler::default();
    while let [index, part, length, after_header @ ..] = rest {
        let (plain, next) = after_header.split_at(usize::from(*length).min(after_header.len()));
        if assembler.add((*index).into(), (*part).into(), plain.to_vec()).is_err() {
            break;
        }
        rest = next;
    }
}
