//! ARP guard: the node answers for the addresses of its bridges only on these bridges.
//!
//! Linux answers ARP requests for all addresses of a machine on each interface. If a machine on the
//! LAN, such as its gateway, has the address of a bridge, the node would attract its packets.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use crate::error::Result;
use crate::expression::{Compare, Expressions, Header, Meta, Register, Verdict};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::table::{
    Elements, Family, Format, Hook, PRIORITY_FILTER, Ruleset, Shape, Value, ValueShape, print_as,
};

const TABLE: &str = "swarm-arp";

/// Set: addresses of the node's bridges.
const ADDRESSES: &str = "addresses";

/// Offset of the requested address in an ARP packet.
const TARGET_IP: u32 = 24;

/// Drops ARP requests of other machines for the addresses of a node's bridges.
#[derive(Debug)]
pub struct ArpGuard {
    sync: RulesetSync,
}

impl ArpGuard {
    /// Creates a guard for the calling thread's network namespace. Nothing changes there yet.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::without_services(None, TABLE)? })
    }

    /// Creates a guard for this network namespace.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        Ok(Self { sync: RulesetSync::without_services(Some(namespace), TABLE)? })
    }

    /// Lets the node answer requests for these addresses only on interfaces whose names begin with
    /// `prefix`, and on `other_bridges`.
    pub fn replace(
        &mut self,
        prefix: &str,
        other_bridges: &BTreeSet<String>,
        addresses: &BTreeSet<Ipv4Addr>,
    ) -> Result<Applied> {
        self.sync.replace_rules(rules(prefix, other_bridges, addresses))
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }
}

fn rules(
    prefix: &str,
    other_bridges: &BTreeSet<String>,
    addresses: &BTreeSet<Ipv4Addr>,
) -> Ruleset {
    let mut rules = Ruleset::default();
    if addresses.is_empty() {
        return rules;
    }
    let table = rules.table(Family::Arp, TABLE);
    let elements = addresses.iter().map(|address| (address.octets().to_vec(), Value::Nothing));
    let shape = Shape {
        key: Format { print_as: print_as::ADDRESS_V4, length: 4 },
        value: ValueShape::Nothing,
    };
    table.map(ADDRESSES, shape, elements.collect::<Elements>());
    let drop_request = Expressions::default()
        .interface_prefix(Register(0), Meta::InputName, Compare::Different, prefix)
        .payload(Register(0), Header::Network, TARGET_IP, 4)
        .contains(ADDRESSES, Register(0))
        .verdict(Verdict::Drop);
    let hook = Hook::new("filter", Hook::ARP_INPUT, PRIORITY_FILTER);
    let accept_on_other_bridges = other_bridges.iter().map(|bridge| {
        Expressions::default()
            .interface(Register(0), Meta::InputName, Compare::Equal, bridge)
            .verdict(Verdict::Accept)
    });
    let requests: Vec<_> = accept_on_other_bridges.chain([drop_request]).collect();
    table.chain("requests", Some(hook), requests);
    rules
}
