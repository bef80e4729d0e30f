//! ARP guard: the node answers for the addresses of its bridges only on these bridges.
//!
//! Linux answers ARP requests for all addresses of a machine on each interface. If a machine on the
//! LAN, such as its gateway, has the address of a bridge, the node would attract its packets.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use crate::error::Result;
use crate::expression::{Expressions, Header, Meta, SCRATCH, Verdict, arriving_on};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::table::{Family, Format, Hook, PRIORITY_FILTER, Ruleset, print_as};

const TABLE: &str = "swarm-arp";

/// Set: addresses of the node's bridges.
const ADDRESSES: &str = "addresses";

/// Offset of the requested address in an ARP packet.
const TARGET_IP_OFFSET: u32 = 24;
const IPV4_BYTES: u32 = 4;

/// Drops ARP requests of other machines for the addresses of a node's bridges.
#[derive(Debug)]
pub struct ArpGuard {
    sync: RulesetSync,
}

impl ArpGuard {
    /// Creates a guard for the calling thread's network namespace. Nothing changes there yet.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(None, TABLE)? })
    }

    /// Creates a guard for the network namespace `namespace`.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(Some(namespace), TABLE)? })
    }

    /// Lets the node answer requests for these addresses only on interfaces whose names begin with
    /// `bridge_prefix`, and on `other_bridges`.
    pub fn replace(
        &mut self,
        bridge_prefix: &str,
        other_bridges: &BTreeSet<String>,
        addresses: &BTreeSet<Ipv4Addr>,
    ) -> Result<Applied> {
        self.sync.replace_rules(ruleset(bridge_prefix, other_bridges, addresses))
    }

    /// Restores the last applied state. Returns how the kernel differed from it.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }
}

fn ruleset(
    bridge_prefix: &str,
    other_bridges: &BTreeSet<String>,
    addresses: &BTreeSet<Ipv4Addr>,
) -> Ruleset {
    let mut ruleset = Ruleset::default();
    if addresses.is_empty() {
        return ruleset;
    }
    let table = ruleset.table(Family::Arp, TABLE);
    let key = Format { print_as: print_as::ADDRESS_V4, length: IPV4_BYTES };
    table.add_set(ADDRESSES, key, addresses.iter().map(|address| address.octets().to_vec()));
    let drop_request = Expressions::default()
        .meta_lacks_prefix(Meta::InputName, bridge_prefix.as_bytes())
        .payload(SCRATCH, Header::Network, TARGET_IP_OFFSET, IPV4_BYTES)
        .contains(ADDRESSES, SCRATCH)
        .verdict(Verdict::Drop);
    let hook = Hook::new("filter", Hook::ARP_INPUT, PRIORITY_FILTER);
    let exceptions = other_bridges.iter().map(|name| arriving_on(name).verdict(Verdict::Accept));
    table.add_chain("requests", Some(hook), exceptions.chain([drop_request]).collect());
    ruleset
}
