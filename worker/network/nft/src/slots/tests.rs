//! Slots by weight and by affinity, and the effect of changes on clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use proptest::prelude::*;

use super::*;

/// The seed only changes the order of the backends.
const SEED: u64 = 0;

fn backend(last: u8) -> Backend {
    Backend::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, last)))
}

fn counts(slots: &[Backend]) -> BTreeMap<IpAddr, usize> {
    let mut counts = BTreeMap::new();
    for slot in slots {
        *counts.entry(slot.address).or_default() += 1;
    }
    counts
}

#[test]
fn equal_weights_use_one_slot_each() {
    for weight in [1, 7, 1000, u32::MAX] {
        let service = Service::new((1..=5).map(|last| backend(last).with_weight(weight)));
        let slots = slots(&service, SEED);
        assert_eq!(slots.len(), 5);
        assert!(counts(&slots).values().all(|count| *count == 1));
    }
}

#[test]
fn slots_are_proportional_and_interleaved() {
    let service = Service::new([backend(1).with_weight(300), backend(2).with_weight(100)]);
    let slots = slots(&service, SEED);
    assert_eq!(slots.len(), 4);
    assert_eq!(counts(&slots)[&backend(1).address], 3);
    // Large weights without a common divisor still fit, and every backend has a slot.
    let service = Service::new([backend(1).with_weight(u32::MAX), backend(2)]);
    let slots = super::slots(&service, SEED);
    assert!(slots.len() <= SLOTS_MAX);
    assert!(slots.contains(&backend(2)));
    let service = Service::new([backend(1).with_weight(5), backend(2), backend(3)]);
    let longest_run =
        super::slots(&service, SEED).chunk_by(|a, b| a.address == b.address).map(<[_]>::len).max();
    assert!(longest_run <= Some(2), "slots are interleaved");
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
fn first_slot_differs_between_namespaces() {
    let service = Service::new((1..=3).map(backend));
    let first_backends: std::collections::BTreeSet<Backend> =
        (0..50).map(|seed| slots(&service, seed)[0]).collect();
    assert_eq!(first_backends.len(), 3);
}

#[test]
fn sticky_tables_are_balanced() {
    for count in [1, 2, 3, 5, 10, 40, 200] {
        let service = Service::new((1..=count).map(backend)).sticky();
        let slots = slots(&service, SEED);
        let counts = counts(&slots);
        let least = counts.values().min();
        let most = counts.values().max();
        assert_eq!(counts.len(), usize::from(count));
        assert!(most.copied() <= least.map(|least| least + 1), "{count}: {counts:?}");
    }
}

proptest! {
    #[test]
    fn few_clients_change_their_backend(count in 3u8..30, gone in 0u8..30) {
        let gone = 1 + gone % count;
        let before = Service::new((1..=count).map(backend)).sticky();
        let mut after = before.clone();
        after.backends.retain(|other| *other != backend(gone));
        let before = slots(&before, SEED);
        let after = slots(&after, SEED);
        // At a few backend counts the table changes its size, which moves nearly all clients.
        prop_assume!(before.len() == after.len());
        let moved = before
            .iter()
            .zip(&after)
            .filter(|(old, new)| old != new && **old != backend(gone))
            .count();
        // Apart from the slots of the removed backend, at most a third change their backend.
        prop_assert!(moved * 3 <= before.len(), "{moved} of {} moved", before.len());
    }
}
