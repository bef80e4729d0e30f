//! Fuzz targets for what managers read from the Raft log, from snapshots and from each other.
//! Results are dropped where only a panic would be a defect.

use store::codec;

pub(crate) fn transaction(data: &[u8]) {
    if let Ok(transaction) = codec::decode_transaction(data) {
        let encoded = codec::encode_transaction(&transaction);
        let decoded_again = codec::decode_transaction(&encoded).expect("written data is valid");
        // Only the number is compared, because a spec with a ratio of NaN is not equal to itself.
        assert_eq!(decoded_again.actions.len(), transaction.actions.len());
    }
    // The same bytes also serve as input for the decoder of a transaction's outcome.
    drop(codec::decode_outcome(data));
}

pub(crate) fn snapshot(data: &[u8]) {
    drop(codec::decode_snapshot(data));
}

/// Reads the input as an encrypted record of the Raft log.
pub(crate) fn sealed_record(data: &[u8]) {
    raft::fuzz::read_record(data);
}
