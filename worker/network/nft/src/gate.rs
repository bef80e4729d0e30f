//! The gate lets a published port obey the input rules of the host, whichever program has written
//! them.
//!
//! A translated packet is forwarded, so it never meets the input rules. The first packet of a
//! connection therefore arrives twice on its interface, and is only translated the second time:
//!
//! ```text
//! a SYN arrives on eth0         it is not translated, so it passes the input rules of the host
//! they have all accepted it     chain `admit`: a copy with the priority COPY leaves through lo
//! a program on lo sees that     the copy arrives on eth0 again, with the mark COPY
//! it enters the packet filter   chain `prerouting`: it gets the priority ADMITTED
//! the routing mesh sees that    it translates the copy, which the forward rules then check
//! ```
//!
//! All later packets follow the conntrack entry of the copy. The caller attaches the program.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::backend_chain::MatchKey;
use crate::compile::{Layout, key_of, only_if_new};
use crate::error::Result;
use crate::expression::{
    Connection, Expressions, Header, Meta, Register, SCRATCH, STATUS_CONFIRMED, UDP, Verdict,
};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::Frontend;
use crate::table::{Family, Hook, PRIORITY_RAW, Ruleset, Table, family_of};

/// Name of the tables in the families `ip` and `ip6`.
const TABLE: &str = "swarm-gate";

/// The priority of a copy on the loopback interface, and its mark afterward. No packet from outside
/// can have either.
pub const COPY: u32 = 0x7377_6700;
/// An addition to the priority [`COPY`], for which the program must clear "don't fragment". The kernel
/// sets that flag in each copy, and recent versions let no rule change it.
pub const MAY_FRAGMENT: u32 = 1;
/// The packet's priority says this, because other programs overwrite marks, as wg-quick does.
const ADMITTED: u32 = 0x7377_6100;

pub const LOOPBACK_INDEX: u32 = 1;

/// After all rules of others. Only the confirmation of conntrack follows.
const PRIORITY_LAST: i32 = i32::MAX - 1;

/// The flags and the offset of a fragment in an IPv4 header, and "don't fragment" in these two bytes.
const FRAGMENT_OFFSET: u32 = 6;
pub const DONT_FRAGMENT: u16 = 0x4000;

/// The rules of the gate on one node.
#[derive(Debug)]
pub struct Gate {
    sync: RulesetSync,
}

impl Gate {
    /// Opens the gate of the calling thread's network namespace, and changes nothing yet.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(None, TABLE)? })
    }

    /// Admits the connections to these ports. Fails on a kernel without `nft_dup`.
    pub fn replace(&mut self, ports: &[Frontend]) -> Result<Applied> {
        let mut ruleset = Ruleset::default();
        for layout in [Layout::V4, Layout::V6] {
            let table = ruleset.table(layout.family, TABLE);
            add_departure(layout, ports, table);
            add_arrival(table);
        }
        self.sync.replace_rules(ruleset)
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

/// Starts a rule for the packets that have passed the gate.
pub(crate) fn admitted() -> Expressions {
    Expressions::default().meta_starts_with(Meta::Priority, &ADMITTED.to_ne_bytes())
}

fn set(rule: Expressions, key: Meta, value: u32) -> Expressions {
    rule.constant(SCRATCH, &value.to_ne_bytes()).set_meta(key, SCRATCH)
}

/// Replaces the accepted first packets of connections to the ports with their copies.
fn add_departure(layout: Layout, ports: &[Frontend], table: &mut Table) {
    let rule = Expressions::default;
    // A copy gets here if nothing has translated it, as on an interface that its port excludes.
    let known = [rule().connection_has(Connection::Status, STATUS_CONFIRMED), admitted()];
    let mut rules = Vec::from(known.map(|known| known.verdict(Verdict::Accept)));
    for (name, match_key) in [("ports", MatchKey::Port), ("published", MatchKey::Published)] {
        let own = ports.iter().filter(|port| {
            family_of(port.address) == layout.family && MatchKey::of(port) == match_key
        });
        let keys = own.map(|port| key_of(port, match_key));
        table.add_set(name, layout.key_format(match_key, &[]), keys);
        let is_published = layout.load_match_key(match_key).0.contains(name, Register(0));
        // Broadcasts and multicasts also pass the input rules.
        rules
            .push(only_if_new(is_published.destination_is_local().verdict(Verdict::Goto("admit"))));
    }
    table.add_chain("input", Some(Hook::new("filter", Hook::INPUT, PRIORITY_LAST)), rules);

    let of_udp = rule().protocol_is(UDP);
    let (note, loopback) = if layout.family == Family::V4 {
        let field = of_udp.payload(SCRATCH, Header::Network, FRAGMENT_OFFSET, 2);
        let flag = field.mask(SCRATCH, &DONT_FRAGMENT.to_be_bytes());
        let note = set(flag.equals(SCRATCH, &[0; 2]), Meta::Priority, COPY | MAY_FRAGMENT);
        (note, IpAddr::from(Ipv4Addr::LOCALHOST))
    } else {
        // The fragments of an IPv6 packet forget its interface, but keep its mark.
        let note = of_udp.load_meta(SCRATCH, Meta::InputIndex).set_meta(Meta::Mark, SCRATCH);
        (note, IpAddr::from(Ipv6Addr::LOCALHOST))
    };
    let replace = rule().duplicate_to(loopback, LOOPBACK_INDEX).verdict(Verdict::Drop);
    table.add_chain("admit", None, vec![set(rule(), Meta::Priority, COPY), note, replace]);
}

/// Makes a copy look like its original again, before the rules of others see it.
fn add_arrival(table: &mut Table) {
    // The copy arrives as a multicast frame, and the kernel only forwards those for this host.
    const PACKET_HOST: u8 = 0;
    let copies = Expressions::default().meta_starts_with(Meta::Mark, &COPY.to_ne_bytes());
    let for_host = copies.constant(SCRATCH, &[PACKET_HOST]).set_meta(Meta::PacketType, SCRATCH);
    let readmit = set(set(for_host, Meta::Mark, 0), Meta::Priority, ADMITTED);
    let hook = Hook::new("filter", Hook::PREROUTING, PRIORITY_RAW - 50);
    table.add_chain("prerouting", Some(hook), vec![readmit]);
}
