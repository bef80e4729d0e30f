//! A stable hash of client addresses and task IDs, for session affinity.

use std::net::IpAddr;

pub(crate) fn hash_address(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => hash(&address.octets()),
        IpAddr::V6(address) => hash(&address.octets()),
    }
}

/// A hash on which all nodes and releases agree.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let seed = 1; // Changing it would move visitors to other tasks.
    bytes.iter().fold(seed, |state, &byte| mix(state ^ u64::from(byte)))
}

/// One step of SplitMix64.
pub(crate) fn mix(number: u64) -> u64 {
    let mut state = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}
