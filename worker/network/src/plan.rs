//! Plans the changes from the observed to the desired kernel state.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use types::network::Mac;

use crate::state::{KernelState, Link, LinkKind, LinkName};

/// A change of the kernel state. `PortMac` is a forwarding database (FDB) entry of a bridge port,
/// and `TunnelMac` one of a VXLAN device, with the address of the remote node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    DeleteLink(LinkName),
    AddLink(LinkName, Link),
    /// Sets all mutable attributes of a link.
    SetLink(LinkName, Link),
    DeleteAddress(LinkName, IpNet),
    AddAddress(LinkName, IpNet),
    DeletePortMac(LinkName, Mac),
    AddPortMac(LinkName, Mac),
    DeleteTunnelMac(LinkName, Mac, IpAddr),
    AddTunnelMac(LinkName, Mac, IpAddr),
    DeleteNeighbor(LinkName, IpAddr),
    AddNeighbor(LinkName, IpAddr, Mac),
}

/// Kind of a difference, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// Links and their attributes.
    Link,
    /// Addresses of the node's bridges.
    Address,
    /// Entries of a forwarding database (FDB).
    Forwarding,
    Neighbor,
    /// Rules of the packet filter.
    Filter,
    /// Objects in containers.
    Container,
}

impl ChangeKind {
    pub const ALL: [Self; 6] = [
        Self::Link,
        Self::Address,
        Self::Forwarding,
        Self::Neighbor,
        Self::Filter,
        Self::Container,
    ];
}

impl fmt::Display for ChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Link => "link",
            Self::Address => "address",
            Self::Forwarding => "forwarding",
            Self::Neighbor => "neighbor",
            Self::Filter => "filter",
            Self::Container => "container",
        })
    }
}

impl Change {
    pub(crate) fn link(&self) -> &LinkName {
        match self {
            Self::DeleteLink(link)
            | Self::AddLink(link, _)
            | Self::SetLink(link, _)
            | Self::DeleteAddress(link, _)
            | Self::AddAddress(link, _)
            | Self::DeletePortMac(link, _)
            | Self::AddPortMac(link, _)
            | Self::DeleteTunnelMac(link, ..)
            | Self::AddTunnelMac(link, ..)
            | Self::DeleteNeighbor(link, _)
            | Self::AddNeighbor(link, ..) => link,
        }
    }

    pub(crate) fn kind(&self) -> ChangeKind {
        match self {
            Self::DeleteLink(_) | Self::AddLink(..) | Self::SetLink(..) => ChangeKind::Link,
            Self::DeleteAddress(..) | Self::AddAddress(..) => ChangeKind::Address,
            Self::DeletePortMac(..)
            | Self::AddPortMac(..)
            | Self::DeleteTunnelMac(..)
            | Self::AddTunnelMac(..) => ChangeKind::Forwarding,
            Self::DeleteNeighbor(..) | Self::AddNeighbor(..) => ChangeKind::Neighbor,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeleteLink(link) => write!(f, "remove link {link}"),
            Self::AddLink(link, _) => write!(f, "add link {link}"),
            Self::SetLink(link, _) => write!(f, "set up link {link}"),
            Self::DeleteAddress(link, address) => write!(f, "remove address {address} dev {link}"),
            Self::AddAddress(link, address) => write!(f, "add address {address} dev {link}"),
            Self::DeletePortMac(link, mac) => {
                write!(f, "remove FDB entry {} dev {link}", mac_text(mac))
            }
            Self::AddPortMac(link, mac) => write!(f, "add FDB entry {} dev {link}", mac_text(mac)),
            Self::DeleteTunnelMac(link, mac, node) => {
                write!(f, "remove FDB entry {} dst {node} dev {link}", mac_text(mac))
            }
            Self::AddTunnelMac(link, mac, node) => {
                write!(f, "add FDB entry {} dst {node} dev {link}", mac_text(mac))
            }
            Self::DeleteNeighbor(link, address) => {
                write!(f, "remove neighbor {address} dev {link}")
            }
            Self::AddNeighbor(link, address, mac) => {
                write!(f, "add neighbor {address} lladdr {} dev {link}", mac_text(mac))
            }
        }
    }
}

fn mac_text(mac: &Mac) -> String {
    let [a, b, c, d, e, f] = mac;
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
}

/// Returns the changes that turn `observed` into `desired`, in a valid order.
pub(crate) fn plan(desired: &KernelState, observed: &KernelState) -> Vec<Change> {
    let mut changes = Vec::new();
    // Links that lose bridge FDB entries and neighbor entries: created, removed, moved or down.
    let mut flushed: BTreeSet<&LinkName> = BTreeSet::new();
    // Links that are removed or created, so that nothing observed on them remains.
    let mut replaced: BTreeSet<&LinkName> = BTreeSet::new();
    for (name, link) in &observed.links {
        let kind_fits = desired.links.get(name).is_some_and(|wanted| wanted.kind == link.kind);
        if !kind_fits && link.kind == LinkKind::Tap {
            // A TAP device is removed by the process that has created it.
            replaced.insert(name);
        } else if !kind_fits {
            changes.push(Change::DeleteLink(name.clone()));
            replaced.insert(name);
            flushed.insert(name);
        }
    }
    // Bridges first, then their ports.
    for has_port in [false, true] {
        let wanted = desired.links.iter().filter(|(_, link)| link.port.is_some() == has_port);
        for (name, link) in wanted {
            let existing = if replaced.contains(name) { None } else { observed.links.get(name) };
            match existing {
                None => {
                    changes.push(match link.kind {
                        LinkKind::Tap => Change::SetLink(name.clone(), link.clone()),
                        LinkKind::Bridge
                        | LinkKind::Vxlan { .. }
                        | LinkKind::Veth
                        | LinkKind::Other(_) => Change::AddLink(name.clone(), link.clone()),
                    });
                    flushed.insert(name);
                    replaced.insert(name);
                }
                Some(found) => {
                    let bridge = |link: &Link| link.port.as_ref().map(|port| port.bridge.clone());
                    let moves = bridge(found) != bridge(link)
                        || bridge(link).is_some_and(|bridge| replaced.contains(&bridge));
                    if moves {
                        flushed.insert(name);
                    }
                    if moves || !is_set_up(found, link) {
                        changes.push(Change::SetLink(name.clone(), link.clone()));
                    }
                    if !found.is_up && link.is_up {
                        // A link that was down has lost its neighbor entries.
                        flushed.insert(name);
                    }
                }
            }
        }
    }
    plan_entries(desired, observed, &replaced, &flushed, &mut changes);
    changes
}

fn is_set_up(found: &Link, wanted: &Link) -> bool {
    wanted.mac.is_none_or(|mac| found.mac == Some(mac))
        && found.mtu == wanted.mtu
        && found.is_up == wanted.is_up
        && found.port == wanted.port
}

/// Plans addresses, FDB entries and neighbor entries. Deletions come first, so that a moved address
/// is not removed from its new location. `replaced` links have lost all entries, and `flushed` ones
/// their bridge FDB and neighbor entries.
fn plan_entries(
    desired: &KernelState,
    observed: &KernelState,
    replaced: &BTreeSet<&LinkName>,
    flushed: &BTreeSet<&LinkName>,
    changes: &mut Vec<Change>,
) {
    for (link, address) in observed.addresses.difference(&desired.addresses) {
        if !replaced.contains(link) {
            changes.push(Change::DeleteAddress(link.clone(), *address));
        }
    }
    for (link, mac) in observed.port_macs.difference(&desired.port_macs) {
        if !replaced.contains(link) {
            changes.push(Change::DeletePortMac(link.clone(), *mac));
        }
    }
    for (key @ (link, mac), node) in &observed.tunnel_macs {
        if !replaced.contains(link) && !desired.tunnel_macs.contains_key(key) {
            changes.push(Change::DeleteTunnelMac(link.clone(), *mac, *node));
        }
    }
    for key @ (link, address) in observed.neighbors.keys() {
        if !replaced.contains(link) && !desired.neighbors.contains_key(key) {
            changes.push(Change::DeleteNeighbor(link.clone(), *address));
        }
    }

    for key @ (link, address) in &desired.addresses {
        if replaced.contains(link) || !observed.addresses.contains(key) {
            changes.push(Change::AddAddress(link.clone(), *address));
        }
    }
    for key @ (link, mac) in &desired.port_macs {
        if flushed.contains(link) || !observed.port_macs.contains(key) {
            changes.push(Change::AddPortMac(link.clone(), *mac));
        }
    }
    for (key @ (link, mac), node) in &desired.tunnel_macs {
        if replaced.contains(link) || observed.tunnel_macs.get(key) != Some(node) {
            changes.push(Change::AddTunnelMac(link.clone(), *mac, *node));
        }
    }
    for (key @ (link, address), mac) in &desired.neighbors {
        if flushed.contains(link) || observed.neighbors.get(key) != Some(mac) {
            changes.push(Change::AddNeighbor(link.clone(), *address, *mac));
        }
    }
}

#[cfg(test)]
mod tests;
