//! Blocks plaintext of encrypted networks: their VXLAN packets only pass through the tunnel.
//!
//! If the kernel encrypts, the rules also limit the tunnel to these packets, and each node to the
//! MAC addresses of its endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use crate::error::{Error, Result};
use crate::expression::{Compare, Expressions, Header, Meta, Register, Verdict};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;
use crate::table::{
    Elements, Family, Format, Hook, PRIORITY_RAW, Ruleset, Shape, Table, Value, ValueShape,
    print_as,
};

const TABLE: &str = "swarm-sealed";
/// Set: the identifiers of the encrypted networks.
const NETWORKS: &str = "networks";
/// Map: the chain that checks the senders of a network.
const SENDERS: &str = "senders";

/// VXLAN network identifiers have 24 bits.
const IDENTIFIER_END: u32 = 1 << 24;

/// Encrypted networks of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptedNetworks {
    /// VXLAN network identifiers of the encrypted networks.
    pub networks: BTreeSet<u32>,
    /// UDP port of VXLAN.
    pub port: u16,
    /// The device on which the kernel encrypts their packets. `None` if they are encrypted in user
    /// space, where no VXLAN packets are sent.
    pub device: Option<TunnelDevice>,
}

/// A device on which the kernel encrypts packets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelDevice {
    pub interface: String,
    /// Addresses that endpoints on other nodes may send from, by network identifier.
    pub senders: BTreeMap<u32, BTreeSet<TunnelSender>>,
}

/// Tunnel address of a node, and the MAC address of an endpoint on it.
pub type TunnelSender = (Ipv4Addr, [u8; 6]);

/// Drops plaintext packets of encrypted networks on a node.
///
/// Add a network before its links are created and remove it after they are deleted, so that no
/// packet can escape.
#[derive(Debug)]
pub struct PlaintextGuard {
    sync: RulesetSync,
}

impl PlaintextGuard {
    /// Creates a guard for a network namespace. Nothing changes yet, and the rules of an earlier
    /// process stay in force.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        Ok(Self { sync: RulesetSync::without_services(Some(namespace), TABLE)? })
    }

    /// Creates a guard for the calling thread's namespace.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::without_services(None, TABLE)? })
    }

    /// Replaces the encrypted networks in one transaction.
    pub fn replace(&mut self, encrypted: &EncryptedNetworks) -> Result<Applied> {
        let mut networks: Vec<u32> = encrypted.networks.iter().copied().collect();
        if let Some(device) = &encrypted.device {
            check_interface(&device.interface)?;
            networks.extend(device.senders.keys());
        }
        if let Some(number) = networks.iter().find(|number| **number >= IDENTIFIER_END) {
            return Err(Error::Invalid {
                field: "VXLAN network identifier",
                value: number.to_string(),
                allowed: "below 16777216",
            });
        }
        self.sync.replace_rules(rules(encrypted))
    }

    /// Compares the kernel with the last applied state.
    pub fn verify(&mut self) -> Result<Difference> {
        self.sync.verify()
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

fn rules(encrypted: &EncryptedNetworks) -> Ruleset {
    let mut rules = Ruleset::default();
    let table = rules.table(Family::Inet, TABLE);
    let networks = encrypted.networks.iter();
    let elements = networks.map(|number| (identifier(*number), Value::Nothing));
    table.map(NETWORKS, by_identifier(ValueShape::Nothing), elements.collect());
    let mut leaving = Vec::new();
    let mut entering = Vec::new();
    if let Some(device) = &encrypted.device {
        let on_tunnel = |which| {
            Expressions::default().interface(Register(0), which, Compare::Equal, &device.interface)
        };
        let drop_rest = |which| on_tunnel(which).counter().verdict(Verdict::Drop);
        let into_tunnel = on_tunnel(Meta::OutputName).then(of_encrypted_network(encrypted.port));
        leaving.extend([into_tunnel.verdict(Verdict::Accept), drop_rest(Meta::OutputName)]);
        let from_tunnel = on_tunnel(Meta::InputName).then(vxlan(encrypted.port));
        let checked = from_tunnel.lookup_verdict(SENDERS, Register(0));
        entering.extend([checked, drop_rest(Meta::InputName)]);
        let forwarded = vec![drop_rest(Meta::InputName), drop_rest(Meta::OutputName)];
        let hook = Hook::new("filter", Hook::FORWARD, PRIORITY_RAW);
        table.chain("forwarded", Some(hook), forwarded);
        add_sender_chains(&device.senders, table);
    }
    for (name, hook_number, mut chain) in
        [("leaving", Hook::OUTPUT, leaving), ("entering", Hook::PREROUTING, entering)]
    {
        let plaintext = of_encrypted_network(encrypted.port).counter();
        chain.push(plaintext.verdict(Verdict::Drop));
        let hook = Hook::new("filter", hook_number, PRIORITY_RAW);
        table.chain(name, Some(hook), chain);
    }
    rules
}

/// Adds a chain for each network, which accepts packets of its endpoints.
fn add_sender_chains(senders: &BTreeMap<u32, BTreeSet<TunnelSender>>, table: &mut Table) {
    /// The source address in the IPv4 header.
    const NODE_OFFSET: u32 = 12;
    /// The inner source MAC address: after UDP, VXLAN and the destination MAC address.
    const MAC_OFFSET: u32 = 8 + 8 + 6;
    let mut chains = Elements::new();
    for (number, senders) in senders {
        let name = format!("senders-{number}");
        let elements = senders.iter().map(|(node, mac)| {
            // Zeros pad the MAC address to two registers.
            let key = [&node.octets()[..], mac, &[0; 2]].concat();
            (key, Value::Nothing)
        });
        let key = Format {
            print_as: print_as::joined(&[print_as::ADDRESS_V4, print_as::ETHERNET]),
            length: 12,
        };
        let value = ValueShape::Nothing;
        table.map(&name, Shape { key, value }, elements.collect());
        let known = Expressions::default()
            .payload(Register(0), Header::Network, NODE_OFFSET, 4)
            .payload(Register(1), Header::Transport, MAC_OFFSET, 6)
            .contains(&name, Register(0))
            .verdict(Verdict::Accept);
        let other = Expressions::default().counter().verdict(Verdict::Drop);
        table.chain(&name, None, vec![known, other]);
        chains.insert(identifier(*number), Value::Goto(name));
    }
    table.map(SENDERS, by_identifier(ValueShape::Verdict), chains);
}

/// The key of a network in a map: the three bytes of its identifier.
fn identifier(number: u32) -> Vec<u8> {
    number.to_be_bytes()[1..].to_vec()
}

/// A map whose keys are network identifiers.
fn by_identifier(value: ValueShape) -> Shape {
    let key = Format { print_as: print_as::INTEGER, length: 3 };
    Shape { key, value }
}

/// Ends the rule unless the packet is VXLAN, and loads its network identifier.
fn vxlan(port: u16) -> Expressions {
    const UDP: u8 = 17;
    /// Eight bytes of UDP and four bytes of VXLAN flags.
    const IDENTIFIER_OFFSET: u32 = 12;
    let rule = Expressions::default().destination_port_is(Register(0), UDP, port);
    rule.payload(Register(0), Header::Transport, IDENTIFIER_OFFSET, 3)
}

/// Ends the rule unless the packet is a VXLAN packet of an encrypted network.
fn of_encrypted_network(port: u16) -> Expressions {
    vxlan(port).contains(NETWORKS, Register(0))
}
