//! Chains that select a backend, shared by services with the same kind of selection.
//!
//! Each chain has a map from a packet's destination and a *slot* number to a backend, which fills
//! slots according to its weight. A single map would be too slow, because the kernel checks all its
//! elements for each chain that refers to it. Round-robin selection needs a counter, which belongs
//! to a rule: two services that share it and receive connections alternately would each use only
//! every second backend. Services are therefore distributed over many chains, and a chain with
//! several services selects at random instead.

use std::fmt;

use crate::compile::Layout;
use crate::expression::Register;
use crate::service::{Affinity, Frontend, Service};
use crate::table::{Chain, Family, Shape, fnv1a};

/// Number of chains for services with equal slot counts. It is so large that, among ten services,
/// two rarely share a chain and so lose round-robin selection.
const ROUND_ROBIN_CHAINS: u64 = 256;

/// For the client's address. The longest key (IPv6 address, protocol, port, slot) ends before it.
const SOURCE_REGISTER: Register = Register(8);

/// Properties that distinguish backend chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackendChain {
    match_key: MatchKey,
    choice: Choice,
    /// Number of map entries per service.
    slot_count: u32,
}

/// Part of a packet that identifies a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MatchKey {
    /// The destination address.
    Address,
    /// The destination address and port.
    Port,
    /// The destination port on any address of the machine.
    Published,
}

impl MatchKey {
    pub(crate) fn of(frontend: &Frontend) -> Self {
        match frontend.port {
            None => Self::Address,
            Some(_) if frontend.address.is_unspecified() => Self::Published,
            Some(_) => Self::Port,
        }
    }
}

/// How a chain selects a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Choice {
    /// There is a single backend.
    Single,
    /// Round-robin, in the chain with this number.
    RoundRobin(u32),
    /// By the client's address.
    Sticky,
}

impl BackendChain {
    /// Returns the chain for a service with this number of slots; `None` without slots.
    pub(crate) fn of(frontend: &Frontend, service: &Service, slot_count: usize) -> Option<Self> {
        let choice = match (slot_count, service.affinity) {
            (0, _) => return None,
            (1, _) => Choice::Single,
            (_, Affinity::SourceAddress) => Choice::Sticky,
            (_, Affinity::None) => {
                let number = fnv1a(frontend.to_string().as_bytes()) % ROUND_ROBIN_CHAINS;
                Choice::RoundRobin(u32::try_from(number).expect("a small remainder"))
            }
        };
        let slot_count = u32::try_from(slot_count).expect("at most SLOTS_MAX slots");
        Some(Self { match_key: MatchKey::of(frontend), choice, slot_count })
    }

    /// Types of key and value in the chain's map.
    pub(crate) fn shape(self, family: Family) -> Shape {
        let has_slots = self.choice != Choice::Single;
        Layout::of(family).backends_shape(self.match_key, has_slots)
    }

    /// Rules of the chain, for this number of services: one rule, which loads the destination and a
    /// slot as key, finds the backend in the map, and translates to it.
    pub(crate) fn chain(self, family: Family, service_count: usize) -> Chain {
        let layout = Layout::of(family);
        let (with_destination, slot) = layout.load_match_key(self.match_key);
        let with_key = match self.choice {
            Choice::Single => with_destination,
            Choice::RoundRobin(_) if service_count > 1 => {
                with_destination.random_number(slot, self.slot_count)
            }
            Choice::RoundRobin(_) => with_destination.next_number(slot, self.slot_count),
            Choice::Sticky => {
                let with_source = layout.load_source(with_destination, SOURCE_REGISTER);
                with_source.hash(SOURCE_REGISTER, layout.address_length, slot, self.slot_count)
            }
        };
        // The backend's address overwrites the key. Its port follows, if the frontend has a port.
        let key = Register(0);
        let has_port = self.match_key != MatchKey::Address;
        let port = has_port.then_some(Register(layout.address_registers()));
        let with_backend = with_key.lookup_value(&self.to_string(), key, key);
        let rule = with_backend.translate_destination(family, key, port);
        Chain { hook: None, rules: vec![rule.into()] }
    }
}

/// The name of both the chain and its map. `turns` stands for round-robin.
impl fmt::Display for BackendChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let match_key = match self.match_key {
            MatchKey::Address => "address",
            MatchKey::Port => "port",
            MatchKey::Published => "published",
        };
        let slots = self.slot_count;
        match self.choice {
            Choice::Single => write!(f, "single-{match_key}"),
            Choice::RoundRobin(number) => write!(f, "turns-{match_key}-{slots}-{number}"),
            Choice::Sticky => write!(f, "sticky-{match_key}-{slots}"),
        }
    }
}
