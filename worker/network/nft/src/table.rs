//! Tables as values: the desired state, or the state read from the kernel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::expression::Expressions;

/// Table families with the kernel's numbers. `nft` calls `V4` and `V6` `ip` and `ip6`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Family {
    Inet = 1,
    V4 = 2,
    Arp = 3,
    Netdev = 5,
    Bridge = 7,
    V6 = 10,
}

impl Family {
    pub(crate) const ALL: [Self; 6] =
        [Self::Inet, Self::V4, Self::Arp, Self::Netdev, Self::Bridge, Self::V6];

    pub(crate) fn number(self) -> u8 {
        self as u8
    }
}

pub(crate) fn family_of(address: IpAddr) -> Family {
    if address.is_ipv4() { Family::V4 } else { Family::V6 }
}

/// Family and name of a table; names are unique within a family.
pub(crate) type TableName = (Family, String);

/// Tables of a network namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) tables: BTreeMap<TableName, Table>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) maps: BTreeMap<String, Map>,
    pub(crate) chains: BTreeMap<String, Chain>,
}

/// A map, or a set if its elements have no values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Map {
    pub(crate) shape: Shape,
    pub(crate) elements: Elements,
}

/// The values of a map by their encoded keys.
pub(crate) type Elements = BTreeMap<Vec<u8>, Value>;

/// Key and value types of a map. The kernel only uses the lengths; `nft list` needs the types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) key: Format,
    pub(crate) value: ValueShape,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueShape {
    /// The map is a set.
    Nothing,
    /// The values are [`Value::Goto`].
    Verdict,
    Bytes(Format),
}

/// The type of a key or value: its number for `nft` (see [`print_as`]) and its length in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Format {
    pub(crate) print_as: u32,
    pub(crate) length: u32,
}

/// Type numbers of `nft`.
pub(crate) mod print_as {
    pub(crate) const INTEGER: u32 = 4;
    pub(crate) const ADDRESS_V4: u32 = 7;
    pub(crate) const ADDRESS_V6: u32 = 8;
    pub(crate) const ETHERNET: u32 = 9;
    pub(crate) const PROTOCOL: u32 = 12;
    pub(crate) const PORT: u32 = 13;
    pub(crate) const MARK: u32 = 19;
    pub(crate) const INTERFACE: u32 = 41;

    /// Combines the types of several fields as `nft` does.
    pub(crate) fn joined(fields: &[u32]) -> u32 {
        const FIELD_BITS: u32 = 6;
        fields.iter().fold(0_u32, |earlier, field| (earlier << FIELD_BITS) | field)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Nothing,
    Bytes(Vec<u8>),
    /// Continues in the chain with this name.
    Goto(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    /// `None` for a chain that is only reached from other chains.
    pub(crate) hook: Option<Hook>,
    pub(crate) rules: Vec<Rule>,
}

/// Hook of a chain. Chains with equal priorities run in the order of their creation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hook {
    /// `filter`, `nat` or `route`.
    pub(crate) kind: String,
    /// The point in the path of a packet, such as [`Hook::INPUT`].
    pub(crate) number: u32,
    pub(crate) priority: i32,
    /// The interface, for the netdev family.
    pub(crate) device: Option<String>,
}

// The priorities of iptables' tables. `raw` runs before connection tracking.
pub(crate) const PRIORITY_RAW: i32 = -300;
pub(crate) const PRIORITY_MANGLE: i32 = -150;
pub(crate) const PRIORITY_FILTER: i32 = 0;
pub(crate) const PRIORITY_SOURCE_NAT: i32 = 100;

impl Hook {
    pub(crate) const PREROUTING: u32 = 0;
    pub(crate) const INPUT: u32 = 1;
    pub(crate) const FORWARD: u32 = 2;
    pub(crate) const OUTPUT: u32 = 3;
    pub(crate) const POSTROUTING: u32 = 4;
    // In the ARP family.
    pub(crate) const ARP_INPUT: u32 = 0;
    // In the netdev family.
    pub(crate) const INGRESS: u32 = 0;
    pub(crate) const EGRESS: u32 = 1;

    pub(crate) fn new(kind: &str, number: u32, priority: i32) -> Self {
        Self { kind: kind.to_owned(), number, priority, device: None }
    }
}

/// A rule. The kernel returns expressions in another encoding, so rules are compared by their
/// number of expressions and their fingerprint: a hash that is stored as the rule's comment.
#[derive(Debug, Clone)]
pub(crate) struct Rule {
    pub(crate) fingerprint: u64,
    pub(crate) expression_count: u32,
    /// Empty if read from the kernel.
    pub(crate) expressions: Vec<u8>,
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint && self.expression_count == other.expression_count
    }
}

impl Eq for Rule {}

impl From<Expressions> for Rule {
    fn from(expressions: Expressions) -> Self {
        Self {
            fingerprint: fnv1a(&expressions.bytes),
            expression_count: expressions.count,
            expressions: expressions.bytes,
        }
    }
}

/// FNV-1a with 64 bits, equal on all machines and releases.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

impl Ruleset {
    /// Returns a table, which is created if missing.
    pub(crate) fn table(&mut self, family: Family, name: &str) -> &mut Table {
        self.tables.entry((family, name.to_owned())).or_default()
    }
}

impl Table {
    pub(crate) fn add_chain(&mut self, name: &str, hook: Option<Hook>, rules: Vec<Expressions>) {
        let rules = rules.into_iter().map(Rule::from).collect();
        self.chains.insert(name.to_owned(), Chain { hook, rules });
    }

    pub(crate) fn add_map(&mut self, name: &str, shape: Shape, elements: Elements) {
        self.maps.insert(name.to_owned(), Map { shape, elements });
    }

    pub(crate) fn add_set(&mut self, name: &str, key: Format, keys: impl Iterator<Item = Vec<u8>>) {
        let elements = keys.map(|bytes| (bytes, Value::Nothing)).collect();
        self.add_map(name, Shape { key, value: ValueShape::Nothing }, elements);
    }
}
