//! Chains that select a backend, shared by services with the same kind of selection.
//!
//! Each chain has a map of its services' backends and determines the service from the packet. (The
//! kernel checks all elements of a map for each chain that refers to it, which would be too slow
//! with a single map.) Round-robin selection needs a counter, which belongs to a rule: two services
//! that share a counter and receive connections alternately would each use only every second
//! backend. Services are therefore distributed over many chains, and a chain with several services
//! selects at random instead.

use std::fmt;

use crate::compile::Layout;
use crate::expression::Register;
use crate::service::{Affinity, Frontend, Service};
use crate::table::{Chain, Family, Shape, fnv1a};

/// Number of chains for services with the same number of slots (see [`BackendChain::slots`]). With
/// ten services, two rarely share a chain.
const ROUND_ROBIN_CHAINS: u64 = 256;

/// Seed for hashing client addresses. It is arbitrary, but must be equal on all nodes.
const HASH_SEED: u32 = 0x7377_726d;

/// Properties that distinguish backend chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackendChain {
    match_key: MatchKey,
    choice: Choice,
    /// Number of map entries per service. A backend fills slots according to its weight.
    slots: u32,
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
        match (frontend.port, frontend.address.is_unspecified()) {
            (None, _) => Self::Address,
            (Some(_), false) => Self::Port,
            (Some(_), true) => Self::Published,
        }
    }
}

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
    pub(crate) fn of(frontend: &Frontend, service: &Service, slots: usize) -> Option<Self> {
        let choice = match (slots, service.affinity) {
            (0, _) => return None,
            (1, _) => Choice::Single,
            (_, Affinity::SourceAddress) => Choice::Sticky,
            (_, Affinity::None) => {
                let number = fnv1a(frontend.to_string().as_bytes()) % ROUND_ROBIN_CHAINS;
                Choice::RoundRobin(u32::try_from(number).expect("a small remainder"))
            }
        };
        let slots = u32::try_from(slots).expect("at most SLOTS_MAX slots");
        Some(Self { match_key: MatchKey::of(frontend), choice, slots })
    }

    /// Types of the chain's map.
    pub(crate) fn shape(self, family: Family) -> Shape {
        let has_slots = self.choice != Choice::Single;
        Layout::of(family).backends_shape(self.match_key, has_slots)
    }

    /// Rules of the chain, for this number of services: one rule, which loads the destination and a
    /// slot as key, finds the backend in the map, and translates to it.
    pub(crate) fn chain(self, family: Family, services: usize) -> Chain {
        let layout = Layout::of(family);
        let (rule, slot) = layout.load_match_key(self.match_key);
        let source = Register(8); // After the longest key, which has seven registers.
        let load_map_key = match self.choice {
            Choice::Single => rule,
            Choice::RoundRobin(_) if services > 1 => rule.random_number(slot, self.slots),
            Choice::RoundRobin(_) => rule.next_number(slot, self.slots),
            Choice::Sticky => {
                let length = layout.address_length;
                layout.load_source(rule, source).hash(source, length, slot, self.slots, HASH_SEED)
            }
        };
        let address = Register(0);
        let port = Register(layout.address_registers());
        let port = (self.match_key != MatchKey::Address).then_some(port);
        let rule = load_map_key
            .lookup_value(&self.to_string(), address, address)
            .translate_destination(u32::from(family.number()), address, port);
        Chain { hook: None, rules: vec![rule.into()] }
    }
}

impl fmt::Display for BackendChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let match_key = match self.match_key {
            MatchKey::Address => "address",
            MatchKey::Port => "port",
            MatchKey::Published => "published",
        };
        match self.choice {
            Choice::Single => write!(f, "single-{match_key}"),
            Choice::RoundRobin(number) => write!(f, "turns-{match_key}-{}-{number}", self.slots),
            Choice::Sticky => write!(f, "sticky-{match_key}-{}", self.slots),
        }
    }
}
