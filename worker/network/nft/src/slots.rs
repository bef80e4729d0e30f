//! Distribution of slots among backends: by weight, or by a lookup table for session affinity. A
//! slot is an entry of a service's backend map; the kernel picks one for each new connection.

use crate::expression::address_bytes;
use crate::service::{Affinity, Backend, SLOTS_MAX, Service};
use crate::table::fnv1a;

/// Sizes of lookup tables. They are primes, so that steps of any fixed length visit every slot.
const TABLE_SIZES: [usize; 7] = [61, 127, 251, 509, 1021, 2039, 4093];

/// Desired table slots per backend. More slots distribute clients more evenly.
const SLOTS_PER_BACKEND: usize = 16;

const POSITION_SEED: u64 = 1;
const STRIDE_SEED: u64 = 2;

/// Returns the backends in slot order, ignoring duplicates; empty if none accepts connections.
/// Without affinity, `seed` shuffles them, so that namespaces start with different backends.
pub(crate) fn slots(service: &Service, seed: u64) -> Vec<Backend> {
    let mut serving: Vec<Backend> = service.serving().into_iter().copied().collect();
    match service.affinity {
        Affinity::None => {
            serving.sort_by_cached_key(|backend| (backend_hash(*backend, seed), *backend));
            serving.dedup();
            weighted_round_robin(&serving)
        }
        Affinity::SourceAddress => {
            // All nodes must send a client to the same backend, so the seed is not used.
            serving.sort();
            serving.dedup();
            lookup_table(&serving)
        }
    }
}

/// Smooth weighted round-robin: in each step every backend gains its share as credit. The one with
/// the highest credit takes the slot, and pays the total of all shares.
fn weighted_round_robin(backends: &[Backend]) -> Vec<Backend> {
    let shares = slot_shares(backends, SLOTS_MAX);
    if shares.iter().all(|share| *share == 1) {
        return backends.to_vec();
    }
    let total: i64 = shares.iter().sum();
    let mut credits = vec![0; shares.len()];
    let mut slots = Vec::new();
    for _ in 0..total {
        for (credit, share) in credits.iter_mut().zip(&shares) {
            *credit += share;
        }
        // `max_by_key` returns the last maximum, so reversing selects the first backend in a tie.
        let best = (0..credits.len()).rev().max_by_key(|index| credits[*index]);
        let winner = best.expect("a total above zero has a backend");
        credits[winner] -= total;
        slots.push(backends[winner]);
    }
    slots
}

/// The number of slots for each backend, at least one: its weight divided by the greatest common
/// divisor, and scaled down if the sum would exceed `total_max`.
fn slot_shares(backends: &[Backend], total_max: usize) -> Vec<i64> {
    let divisor = backends.iter().fold(0, |divisor, backend| gcd(divisor, backend.weight)).max(1);
    let weights: Vec<u64> =
        backends.iter().map(|backend| u64::from(backend.weight / divisor)).collect();
    let total: u64 = weights.iter().sum();
    // One slot per backend is reserved for rounding its share up to one.
    let room = total_max.saturating_sub(backends.len()).max(1) as u64;
    weights
        .into_iter()
        .map(|weight| {
            let scaled =
                if total <= total_max as u64 { weight } else { (weight * room / total).max(1) };
            i64::try_from(scaled).expect("at most the number of slots")
        })
        .collect()
}

fn gcd(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Creates a Maglev lookup table: each backend claims free slots in its own order. Removing a
/// backend leaves most other slots unchanged.
fn lookup_table(backends: &[Backend]) -> Vec<Backend> {
    if backends.is_empty() {
        return Vec::new();
    }
    let largest = TABLE_SIZES[TABLE_SIZES.len() - 1];
    let turns = claim_order(&slot_shares(backends, largest));
    let wanted = backends.len() * SLOTS_PER_BACKEND;
    let size =
        TABLE_SIZES.into_iter().find(|size| *size >= wanted.max(turns.len())).unwrap_or(largest);
    let mut table: Vec<Option<Backend>> = vec![None; size];
    // Each backend walks from its own position with its own stride, which two hashes determine.
    let start_of = |backend: &Backend| hash_below(*backend, POSITION_SEED, size);
    let mut positions: Vec<usize> = backends.iter().map(start_of).collect();
    let stride_of = |backend: &Backend| 1 + hash_below(*backend, STRIDE_SEED, size - 1);
    let strides: Vec<usize> = backends.iter().map(stride_of).collect();
    let mut free = size;
    for index in turns.iter().cycle() {
        if free == 0 {
            break;
        }
        let position = &mut positions[*index];
        while table[*position].is_some() {
            *position = (*position + strides[*index]) % size;
        }
        table[*position] = Some(backends[*index]);
        free -= 1;
    }
    table.into_iter().flatten().collect()
}

/// The order in which backends claim slots: shares of `[3, 1]` give the indices `[0, 1, 0, 0]`.
fn claim_order(shares: &[i64]) -> Vec<usize> {
    let rounds = shares.iter().max().copied().unwrap_or(0);
    (0..rounds)
        .flat_map(|round| (0..shares.len()).filter(move |index| shares[*index] > round))
        .collect()
}

fn hash_below(backend: Backend, seed: u64, size: usize) -> usize {
    usize::try_from(backend_hash(backend, seed) % size as u64).expect("less than the table's size")
}

/// Returns a hash that is equal everywhere for the same backend and seed.
fn backend_hash(backend: Backend, seed: u64) -> u64 {
    let mut bytes = Vec::with_capacity(8 + 16 + 2); // The seed, an IPv6 address and the port.
    bytes.extend(seed.to_be_bytes());
    bytes.extend(address_bytes(backend.address));
    bytes.extend_from_slice(&backend.port.unwrap_or(0).to_be_bytes());
    // FNV maps similar addresses to similar values; the finalizer of splitmix64 separates them.
    let mut hash = fnv1a(&bytes);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests;
