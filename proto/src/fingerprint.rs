//! Fingerprints that show whether the leader and an agent have the same endpoint table: the records
//! of the tasks, services and peers that the agent's node must reach.

use prost::Message as _;

use crate::dispatcher::AssignmentChange;
use crate::dispatcher::assignment_change::Change;

/// Fingerprint of one record, given as the change that adds it. That of a table is the wrapping sum
/// of those of its records. The hash is FNV-1a, because it must be equal in all releases.
#[must_use]
pub fn fingerprint(change: &Change) -> u64 {
    const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;
    let message = AssignmentChange { change: Some(change.clone()) };
    let mut hash = FNV_OFFSET;
    for byte in message.encode_to_vec() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }
    // The finalizer of splitmix64, so that sums of similar records do not cancel out.
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}
