//! Compiles services to chains and map elements of one address family.
//!
//! A map leads from a *frontend* (an address, a port of an address, or a port published on all
//! addresses) to a backend chain. That chain picks a *slot*, an entry of its own map, and
//! translates to the backend there. A backend fills slots according to its weight. For example,
//! `ports` leads from 10.0.0.2:80 to a chain that picks slot 1 of 3, which contains 10.0.0.6:8080.

use std::net::IpAddr;

use crate::backend_chain::{BackendChain, MatchKey};
use crate::expression::{
    Connection, Expressions, Header, Meta, Register, STATE_ESTABLISHED, STATE_NEW,
    STATUS_CONFIRMED, TCP, Verdict, address_bytes, arriving_on,
};
use crate::probe;
use crate::service::{Backend, Frontend, Service};
use crate::slots::slots;
use crate::table::{
    Chain, Elements, Family, Format, Hook, PRIORITY_RAW, Shape, Table, Value, ValueShape,
    family_of, print_as,
};

// Maps from a frontend to the chain that selects a backend. `MAPS` lists their keys.
const ADDRESSES: &str = "addresses";
const PORTS: &str = "ports";
const PUBLISHED: &str = "published";
// The same for services that are limited to interfaces. These lead to a `Compiled::guard`.
const LIMITED_PORTS: &str = "limited-ports";
const LIMITED_PUBLISHED: &str = "limited-published";
// Maps from the destinations of services without backends to the chain that rejects. They are
// evaluated in a filter hook, because a rejection in a NAT hook is lost.
const UNSERVED_ADDRESSES: &str = "unserved-addresses";
const UNSERVED_PORTS: &str = "unserved-ports";
const UNSERVED_PUBLISHED: &str = "unserved-published";

/// All maps with their keys.
pub(crate) const MAPS: [(&str, MatchKey); 8] = [
    (ADDRESSES, MatchKey::Address),
    (UNSERVED_ADDRESSES, MatchKey::Address),
    (PORTS, MatchKey::Port),
    (UNSERVED_PORTS, MatchKey::Port),
    (PUBLISHED, MatchKey::Published),
    (UNSERVED_PUBLISHED, MatchKey::Published),
    (LIMITED_PORTS, MatchKey::Port),
    (LIMITED_PUBLISHED, MatchKey::Published),
];

/// Chain that rejects packets.
pub(crate) const REFUSE: &str = "refuse";

pub(crate) const REGISTER_BYTES: u32 = 4;

/// The kind of namespace that a table is for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum NamespaceKind {
    /// Translates virtual IPs.
    Task,
    /// Translates published ports.
    Node,
}

/// Offsets of the headers and addresses of a family.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) family: Family,
    pub(crate) address_length: u32,
    pub(crate) source_offset: u32,
    pub(crate) destination_offset: u32,
    /// The type with which `nft` prints an address.
    pub(crate) print_as: u32,
    /// Code of ICMP's (or ICMPv6's) port unreachable.
    port_unreachable: u8,
}

impl Layout {
    pub(crate) const V4: Self = Self {
        family: Family::V4,
        address_length: 4,
        source_offset: 12,
        destination_offset: 16,
        print_as: print_as::ADDRESS_V4,
        port_unreachable: 3,
    };
    pub(crate) const V6: Self = Self {
        family: Family::V6,
        address_length: 16,
        source_offset: 8,
        destination_offset: 24,
        print_as: print_as::ADDRESS_V6,
        port_unreachable: 4,
    };

    pub(crate) fn of(family: Family) -> Self {
        if family == Family::V6 { Self::V6 } else { Self::V4 }
    }

    pub(crate) fn address_registers(self) -> u32 {
        self.address_length / REGISTER_BYTES
    }

    /// The format of a map key: the fields of `match_key`, then fields with the types `following`.
    /// Every field except the address takes one register.
    pub(crate) fn key_format(self, match_key: MatchKey, following: &[u32]) -> Format {
        let has_address = match_key != MatchKey::Published;
        let mut fields: Vec<u32> = Vec::new();
        if match_key != MatchKey::Address {
            fields.extend([print_as::PROTOCOL, print_as::PORT]);
        }
        fields.extend(following);
        let mut length = REGISTER_BYTES * u32::try_from(fields.len()).expect("a few fields");
        if has_address {
            fields.insert(0, self.print_as);
            length += self.address_length;
        }
        Format { print_as: print_as::joined(&fields), length }
    }

    /// Types of a backend chain's map: destination, and the slot if there are several, to backend.
    pub(crate) fn backends_shape(self, match_key: MatchKey, has_slots: bool) -> Shape {
        // A slot is a number in native byte order, like a packet mark.
        let slot = [print_as::MARK];
        // A backend is encoded like a key: an address, perhaps followed by a port.
        let port: &[u32] = if match_key == MatchKey::Address { &[] } else { &[print_as::PORT] };
        let value = self.key_format(MatchKey::Address, port);
        Shape {
            key: self.key_format(match_key, if has_slots { &slot } else { &[] }),
            value: ValueShape::Bytes(value),
        }
    }

    /// Loads the destination of a packet into registers, starting at 0. Also returns the next free
    /// register.
    pub(crate) fn load_match_key(self, match_key: MatchKey) -> (Expressions, Register) {
        let mut rule = Expressions::default();
        let mut next_free = 0;
        if match_key != MatchKey::Published {
            rule = self.load_destination(rule, Register(0));
            next_free = self.address_registers();
        }
        if match_key != MatchKey::Address {
            rule = rule.load_meta(Register(next_free), Meta::Protocol);
            // The destination port is in the two bytes at offset 2 of the transport header.
            rule = rule.payload(Register(next_free + 1), Header::Transport, 2, 2);
            next_free += 2;
        }
        (rule, Register(next_free))
    }

    pub(crate) fn load_destination(self, rule: Expressions, to: Register) -> Expressions {
        rule.payload(to, Header::Network, self.destination_offset, self.address_length)
    }

    pub(crate) fn load_source(self, rule: Expressions, to: Register) -> Expressions {
        rule.payload(to, Header::Network, self.source_offset, self.address_length)
    }

    /// Jumps to the chain that a map contains for the destination. The key of a published port has
    /// no address, so its rule first requires that the destination is an address of this machine.
    fn look_up(self, map: &str, match_key: MatchKey) -> Expressions {
        let (loaded, _) = self.load_match_key(match_key);
        let condition = match match_key {
            MatchKey::Address | MatchKey::Port => Expressions::default(),
            MatchKey::Published => Expressions::default().destination_is_local(),
        };
        condition.then(loaded).lookup_verdict(map, Register(0))
    }

    /// Rules that jump to the backend chains. The most specific kind of frontend comes first.
    pub(crate) fn jumps_to_backends(self, kind: NamespaceKind) -> Vec<Expressions> {
        let by_port = self.look_up(PORTS, MatchKey::Port);
        if kind == NamespaceKind::Node {
            return vec![
                self.look_up(LIMITED_PORTS, MatchKey::Port),
                self.look_up(LIMITED_PUBLISHED, MatchKey::Published),
                by_port,
                self.look_up(PUBLISHED, MatchKey::Published),
            ];
        }
        vec![by_port, self.look_up(ADDRESSES, MatchKey::Address)]
    }

    /// Rules that reject new connections to services without backends.
    pub(crate) fn jumps_to_refusal(self, kind: NamespaceKind) -> Vec<Expressions> {
        let by_other_key = if kind == NamespaceKind::Node {
            self.look_up(UNSERVED_PUBLISHED, MatchKey::Published)
        } else {
            self.look_up(UNSERVED_ADDRESSES, MatchKey::Address)
        };
        let by_port = self.look_up(UNSERVED_PORTS, MatchKey::Port);
        // Most packets end here. VXLAN packets get no replies, so their flows stay new on a node.
        let (field, bit) = match kind {
            NamespaceKind::Node => (Connection::Status, STATUS_CONFIRMED),
            NamespaceKind::Task => (Connection::State, STATE_ESTABLISHED),
        };
        let accepted = Expressions::default().connection_has(field, bit);
        vec![accepted.verdict(Verdict::Accept), only_if_new(by_port), only_if_new(by_other_key)]
    }

    /// Rules that answer like a closed port.
    pub(crate) fn refusal(self) -> Vec<Expressions> {
        vec![
            Expressions::default().protocol_is(TCP).reject_with_reset(),
            Expressions::default().reject_with_icmp(self.port_unreachable),
        ]
    }

    /// Adds everything that does not depend on services: the empty maps, the rejecting chain, and
    /// a chain that exempts the packets of [`probe`] from connection tracking.
    pub(crate) fn add_skeleton(self, table: &mut Table, kind: NamespaceKind) {
        // Only a node has published and limited ports, and all its frontends have a port.
        let is_needed = |map: &str, match_key: MatchKey| match kind {
            NamespaceKind::Task => match_key != MatchKey::Published && map != LIMITED_PORTS,
            NamespaceKind::Node => match_key != MatchKey::Address,
        };
        for (map, match_key) in MAPS.into_iter().filter(|&(map, key)| is_needed(map, key)) {
            let shape = Shape { key: self.key_format(match_key, &[]), value: ValueShape::Verdict };
            table.add_map(map, shape, Elements::new());
        }
        table.add_chain(REFUSE, None, self.refusal());
        let hook = Hook::new("filter", Hook::OUTPUT, PRIORITY_RAW);
        table.add_chain("probes", Some(hook), vec![probe::untracked()]);
    }
}

/// Objects that a service adds to the table of its family.
#[derive(Debug, Clone)]
pub(crate) struct Compiled {
    pub(crate) family: Family,
    /// The backend chain; `None` if connections are rejected.
    pub(crate) backend_chain: Option<BackendChain>,
    /// Name and rules of a chain that checks the incoming interface before the backend chain.
    pub(crate) guard: Option<(String, Chain)>,
    /// The map whose element leads from the frontend to its first chain.
    pub(crate) entry_map: &'static str,
    /// That one element.
    pub(crate) entry: Elements,
    /// The elements that the service adds to the map of its backend chain.
    pub(crate) backends: Elements,
}

impl Compiled {
    /// Identifies its backend chain, which is shared and is removed with its last service.
    pub(crate) fn shared_chain(&self) -> Option<(Family, BackendChain)> {
        self.backend_chain.map(|backend_chain| (self.family, backend_chain))
    }
}

/// Compiles a service: its element, its backends and its chain. `seed` orders the backends.
pub(crate) fn compile(frontend: &Frontend, service: &Service, seed: u64) -> Compiled {
    let family = family_of(frontend.address);
    let match_key = MatchKey::of(frontend);
    let key = key_of(frontend, match_key);
    let slots = slots(service, seed);
    let backend_chain = BackendChain::of(frontend, service, slots.len());
    let target = backend_chain.map_or_else(|| REFUSE.to_owned(), |chain| chain.to_string());
    let guard = (!service.interfaces.is_empty())
        .then(|| (format!("only-{frontend}"), guard_chain(&service.interfaces, &target)));
    let backends = slots
        .iter()
        .zip(0u32..)
        .map(|(backend, slot)| {
            let mut slot_key = key.clone();
            if slots.len() > 1 {
                slot_key.extend_from_slice(&slot.to_ne_bytes());
            }
            (slot_key, Value::Bytes(backend_bytes(frontend, backend)))
        })
        .collect();
    let entry_map = match (backend_chain, &guard, match_key) {
        (None, _, MatchKey::Address) => UNSERVED_ADDRESSES,
        (None, _, MatchKey::Port) => UNSERVED_PORTS,
        (None, _, MatchKey::Published) => UNSERVED_PUBLISHED,
        (Some(_), _, MatchKey::Address) => ADDRESSES,
        (Some(_), None, MatchKey::Port) => PORTS,
        (Some(_), None, MatchKey::Published) => PUBLISHED,
        (Some(_), Some(_), MatchKey::Port) => LIMITED_PORTS,
        (Some(_), Some(_), MatchKey::Published) => LIMITED_PUBLISHED,
    };
    let first_chain = guard.as_ref().map_or(target, |(name, _)| name.clone());
    let entry = Elements::from([(key, Value::Goto(first_chain))]);
    Compiled { family, backend_chain, guard, entry_map, entry, backends }
}

/// Creates a chain with one rule per permitted interface.
fn guard_chain(interfaces: &[String], target: &str) -> Chain {
    let rules =
        interfaces.iter().map(|name| arriving_on(name).verdict(Verdict::Goto(target)).into());
    Chain { hook: None, rules: rules.collect() }
}

/// Encodes a destination as map key; each field is padded to four bytes.
pub(crate) fn key_of(frontend: &Frontend, match_key: MatchKey) -> Vec<u8> {
    let mut key = match match_key {
        MatchKey::Address | MatchKey::Port => address_bytes(frontend.address),
        MatchKey::Published => Vec::new(),
    };
    if let Some(port) = frontend.port {
        key.extend_from_slice(&[port.protocol.number(), 0, 0, 0]);
        key.extend_from_slice(&port_bytes(port.number));
    }
    key
}

fn port_bytes(port: u16) -> [u8; 4] {
    let [high, low] = port.to_be_bytes();
    [high, low, 0, 0]
}

fn backend_bytes(frontend: &Frontend, backend: &Backend) -> Vec<u8> {
    let mut bytes = address_bytes(backend.address);
    if let Some(port) = frontend.port {
        bytes.extend_from_slice(&port_bytes(backend.port.unwrap_or(port.number)));
    }
    bytes
}

/// Restricts a rule to packets of new connections.
pub(crate) fn only_if_new(rule: Expressions) -> Expressions {
    let scratch = Register(15); // The last register, which no map key reaches.
    Expressions::default()
        .load_connection(scratch, Connection::State)
        .any_bit(scratch, STATE_NEW)
        .then(rule)
}

/// Returns the network address and the mask of a subnet.
pub(crate) fn address_and_mask(address: IpAddr, prefix_bits: u8) -> (Vec<u8>, Vec<u8>) {
    let address = address_bytes(address);
    let mask: Vec<u8> = (0..address.len())
        .map(|index| {
            // The byte starts with as many ones as the prefix has bits in it.
            let ones = usize::from(prefix_bits).saturating_sub(index * 8).min(8);
            u8::try_from((0xff00_u16 >> ones) & 0xff).expect("one byte")
        })
        .collect();
    let network = address.iter().zip(&mask).map(|(byte, mask)| byte & mask).collect();
    (network, mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_keep_network_bits() {
        let (network, mask) = address_and_mask([172, 30, 200, 7].into(), 20);
        assert_eq!((network, mask), (vec![172, 30, 192, 0], vec![255, 255, 240, 0]));
        let (network, mask) = address_and_mask([10, 1, 2, 3].into(), 0);
        assert_eq!((network, mask), (vec![0; 4], vec![0; 4]));
        let (network, _) = address_and_mask([10, 1, 2, 3].into(), 32);
        assert_eq!(network, [10, 1, 2, 3]);
    }
}
