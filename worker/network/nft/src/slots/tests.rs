//! The slots (entries) of a service's table of backends: by weight, and sticky for affinity.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use proptest::prelude::*;

use super::*;

/// The seed only changes the order of the backends.
const SEED: u64 = 0;

fn backend(last_octet: u8) -> Backend {
    Backend::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, last_octet)))
}

fn slots_per_backend(table: &[Backend]) -> BTreeMap<IpAddr, usize> {
    let mut counts = BTreeMap::new();
    for slot in table {
        *counts.entry(slot.address).or_default() += 1;
    }
    counts
}

#[test]
fn equal_weights_use_one_slot_each() {
    for weight in [1, 7, 1000, u32::MAX] {
        let service =
            Service::new((1..=5).map(|last_octet| backend(last_octet).with_weight(weight)));
        let table = slots(&service, SEED);
        assert_eq!(table.len(), 5);
        assert!(slots_per_backend(&table).values().all(|count| *count == 1));
    }
}

#[test]
fn slots_are_proportional_and_interleaved() {
    let exact =
        slots(&Service::new([backend(1).with_weight(300), backend(2).with_weight(100)]), SEED);
    assert_eq!(exact.len(), 4);
    assert_eq!(slots_per_backend(&exact)[&backend(1).address], 3);
    // Large weights without a common divisor still fit, and every backend has a slot.
    let scaled = slots(&Service::new([backend(1).with_weight(u32::MAX), backend(2)]), SEED);
    assert!(scaled.len() <= SLOTS_MAX);
    assert!(scaled.contains(&backend(2)));
    let mixed = slots(&Service::new([backend(1).with_weight(5), backend(2), backend(3)]), SEED);
    let mut runs = mixed.chunk_by(|slot, next| slot.address == next.address);
    assert!(runs.all(|run| run.len() <= 2), "slots are interleaved: {mixed:?}");
}

#[test]
fn backend_with_zero_weight_has_no_slot() {
    let service = Service::new([backend(1).with_weight(0)]);
    assert!(slots(&service, SEED).is_empty());
    assert!(slots(&service.sticky(), SEED).is_empty());
}

#[test]
fn local_backends_are_preferred_if_available() {
    let mut service = Service::new([backend(1), backend(2).local()]);
    service.prefers_local = true;
    assert_eq!(slots(&service, SEED), [backend(2).local()]);
    service.backends[1].weight = 0;
    assert_eq!(slots(&service, SEED), [backend(1)]);
}

#[test]
fn first_slot_depends_on_the_seed() {
    let service = Service::new((1..=3).map(backend));
    let first_backends: std::collections::BTreeSet<Backend> =
        (0..50).map(|seed| slots(&service, seed)[0]).collect();
    assert_eq!(first_backends.len(), 3);
}

#[test]
fn sticky_tables_are_balanced() {
    for count in [1, 2, 3, 5, 10, 40, 200] {
        let service = Service::new((1..=count).map(backend)).sticky();
        let counts = slots_per_backend(&slots(&service, SEED));
        let least = *counts.values().min().expect("there is a backend");
        assert_eq!(counts.len(), usize::from(count));
        assert!(counts.values().all(|share| *share <= least + 1), "{count}: {counts:?}");
    }
}

proptest! {
    #[test]
    fn few_clients_change_their_backend(count in 3u8..30, choice in 0u8..30) {
        let removed = backend(1 + choice % count);
        let mut service = Service::new((1..=count).map(backend)).sticky();
        let before = slots(&service, SEED);
        service.backends.retain(|other| *other != removed);
        let after = slots(&service, SEED);
        // At a few backend counts the table changes its size, which moves nearly all clients.
        prop_assume!(before.len() == after.len());
        let moved = before
            .iter()
            .zip(&after)
            .filter(|(old, new)| old != new && **old != removed)
            .count();
        // Apart from the slots of the removed backend, at most a third change their backend.
        prop_assert!(moved * 3 <= before.len(), "{moved} of {} moved", before.len());
    }
}
