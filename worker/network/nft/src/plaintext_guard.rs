//! Blocks plaintext of encrypted networks: their VXLAN packets only pass through the tunnel.
//!
//! If the kernel encrypts, the rules also limit the tunnel to these packets, and each node to the
//! MAC addresses of its endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use crate::compile::{Layout, REGISTER_BYTES};
use crate::error::{Error, Result};
use crate::expression::{Expressions, Header, Register, SCRATCH, UDP, Verdict, arriving_on};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;
use crate::table::{
    Elements, Family, Format, Hook, PRIORITY_RAW, Ruleset, Shape, Table, Value, ValueShape,
    print_as,
};

/// *Sealed* means encrypted. Running nodes have a table with this name, so it must not change.
const TABLE: &str = "swarm-sealed";
/// Set: the identifiers of the encrypted networks.
const NETWORKS: &str = "networks";
/// Map: the chain that checks the senders of a network.
const SENDERS: &str = "senders";

/// A VXLAN network identifier (VNI) has three bytes.
pub(crate) const VNI_FORMAT: Format = Format { print_as: print_as::INTEGER, length: 3 };

/// The inner source MAC address: after UDP, VXLAN and the destination MAC address.
pub(crate) const INNER_SOURCE_OFFSET: u32 = 8 + 8 + MAC_BYTES;
pub(crate) const MAC_BYTES: u32 = 6;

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
        Ok(Self { sync: RulesetSync::for_fixed_rules(Some(namespace), TABLE)? })
    }

    /// Creates a guard for the calling thread's namespace.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(None, TABLE)? })
    }

    /// Replaces the encrypted networks in one transaction.
    pub fn replace(&mut self, encrypted: &EncryptedNetworks) -> Result<Applied> {
        let mut vnis = encrypted.networks.iter().collect::<Vec<_>>();
        if let Some(device) = &encrypted.device {
            check_interface(&device.interface)?;
            vnis.extend(device.senders.keys());
        }
        vnis.into_iter().copied().try_for_each(check_vni)?;
        self.sync.replace_rules(ruleset(encrypted))
    }

    /// Compares the kernel with the last applied state.
    pub fn verify(&mut self) -> Result<Difference> {
        self.sync.verify()
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    /// Removes the table, so that plaintext passes again.
    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

/// Drops the VXLAN packets of encrypted networks that leave or enter the node, except on the tunnel
/// device. That device carries no other packets, and the node does not route through it.
fn ruleset(encrypted: &EncryptedNetworks) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(Family::Inet, TABLE);
    table.add_set(NETWORKS, VNI_FORMAT, encrypted.networks.iter().copied().map(vni_key));
    let hook = |number| Some(Hook::new("filter", number, PRIORITY_RAW));
    let of_encrypted_network = || load_vni(encrypted.port).contains(NETWORKS, SCRATCH);
    let mut leaving = Vec::new();
    let mut entering = Vec::new();
    if let Some(device) = &encrypted.device {
        let into_tunnel = || Expressions::default().output_is(&device.interface);
        let from_tunnel = || arriving_on(&device.interface);
        leaving.push(into_tunnel().then(of_encrypted_network()).verdict(Verdict::Accept));
        leaving.push(into_tunnel().count_and_drop());
        let check_sender = load_vni(encrypted.port).lookup_verdict(SENDERS, SCRATCH);
        entering.extend([from_tunnel().then(check_sender), from_tunnel().count_and_drop()]);
        let forwarded = vec![from_tunnel().count_and_drop(), into_tunnel().count_and_drop()];
        table.add_chain("forwarded", hook(Hook::FORWARD), forwarded);
        add_sender_chains(&device.senders, table);
    }
    leaving.push(of_encrypted_network().count_and_drop());
    entering.push(of_encrypted_network().count_and_drop());
    table.add_chain("leaving", hook(Hook::OUTPUT), leaving);
    table.add_chain("entering", hook(Hook::PREROUTING), entering);
    ruleset
}

/// Adds a chain for each network, which accepts packets of its endpoints.
fn add_sender_chains(senders_by_vni: &BTreeMap<u32, BTreeSet<TunnelSender>>, table: &mut Table) {
    // A key has three registers: the node's address, and the MAC address padded with zeros.
    let print_as = print_as::joined(&[print_as::ADDRESS_V4, print_as::ETHERNET]);
    let key_format = Format { print_as, length: 3 * REGISTER_BYTES };
    let mut chains = Elements::new();
    for (vni, senders) in senders_by_vni {
        let name = format!("senders-{vni}");
        let keys = senders.iter().map(|(node, mac)| [&node.octets()[..], mac, &[0; 2]].concat());
        table.add_set(&name, key_format, keys);
        let known = Layout::V4
            .load_source(Expressions::default(), Register(0))
            .payload(Register(1), Header::Transport, INNER_SOURCE_OFFSET, MAC_BYTES)
            .contains(&name, Register(0))
            .verdict(Verdict::Accept);
        table.add_chain(&name, None, vec![known, Expressions::default().count_and_drop()]);
        chains.insert(vni_key(*vni), Value::Goto(name));
    }
    table.add_map(SENDERS, Shape { key: VNI_FORMAT, value: ValueShape::Verdict }, chains);
}

pub(crate) fn check_vni(vni: u32) -> Result<()> {
    if vni < 1 << (8 * VNI_FORMAT.length) {
        return Ok(());
    }
    let value = vni.to_string();
    Err(Error::Invalid { field: "VXLAN network identifier", value, allowed: "below 16777216" })
}

/// The key of a network in a map: the three bytes of its VNI.
pub(crate) fn vni_key(vni: u32) -> Vec<u8> {
    vni.to_be_bytes()[1..].to_vec()
}

/// Starts a rule for VXLAN packets to this port, and loads their VNI into [`SCRATCH`].
pub(crate) fn load_vni(port: u16) -> Expressions {
    /// Eight bytes of UDP and four bytes of VXLAN flags.
    const VNI_OFFSET: u32 = 12;
    let vxlan = Expressions::default().destination_port_is(UDP, port);
    vxlan.payload(SCRATCH, Header::Transport, VNI_OFFSET, VNI_FORMAT.length)
}
