//! Plans the changes from the observed to the desired kernel state.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use types::network::{Mac, mac_text};

use crate::state::{KernelState, Link, LinkKind, LinkName};

/// A change of the kernel state. `PortMac` is a forwarding database (FDB) entry of a bridge port,
/// and `TunnelMac` one of a VXLAN device, with the address of the remote node.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Change {
    #[display("remove link {_0}")]
    DeleteLink(LinkName),
    #[display("add link {_0}")]
    AddLink(LinkName, Link),
    /// Sets all mutable attributes of a link.
    #[display("set up link {_0}")]
    SetLink(LinkName, Link),
    #[display("remove address {_1} dev {_0}")]
    DeleteAddress(LinkName, IpNet),
    #[display("add address {_1} dev {_0}")]
    AddAddress(LinkName, IpNet),
    #[display("remove FDB entry {} dev {_0}", mac_text(_1))]
    DeletePortMac(LinkName, Mac),
    #[display("add FDB entry {} dev {_0}", mac_text(_1))]
    AddPortMac(LinkName, Mac),
    #[display("remove FDB entry {} dst {_2} dev {_0}", mac_text(_1))]
    DeleteTunnelMac(LinkName, Mac, IpAddr),
    #[display("add FDB entry {} dst {_2} dev {_0}", mac_text(_1))]
    AddTunnelMac(LinkName, Mac, IpAddr),
    #[display("remove neighbor {_1} dev {_0}")]
    DeleteNeighbor(LinkName, IpAddr),
    #[display("add neighbor {_1} lladdr {} dev {_0}", mac_text(_2))]
    AddNeighbor(LinkName, IpAddr, Mac),
}

/// Kind of a difference, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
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

/// Returns the changes that turn `observed` into `desired`, in a valid order.
pub(crate) fn plan(desired: &KernelState, observed: &KernelState) -> Vec<Change> {
    let mut changes = Vec::new();
    // Links that lose their bridge FDB and neighbor entries: created, removed, moved or down.
    let mut lost_bridge_entries: BTreeSet<&LinkName> = BTreeSet::new();
    // Links that are removed or created, so that nothing observed on them remains.
    let mut lost_everything: BTreeSet<&LinkName> = BTreeSet::new();
    for (name, link) in &observed.links {
        let kind_fits = desired.links.get(name).is_some_and(|wanted| wanted.kind == link.kind);
        if !kind_fits && link.kind == LinkKind::Tap {
            // A TAP device is removed by the process that has created it.
            lost_everything.insert(name);
        } else if !kind_fits {
            changes.push(Change::DeleteLink(name.clone()));
            lost_everything.insert(name);
            lost_bridge_entries.insert(name);
        }
    }
    let (ports, bridges): (Vec<_>, Vec<_>) =
        desired.links.iter().partition(|(_, link)| link.port.is_some());
    for (name, link) in bridges.into_iter().chain(ports) {
        let Some(found) = observed.links.get(name).filter(|_| !lost_everything.contains(name))
        else {
            changes.push(match link.kind {
                // The datapath process creates a TAP device, so it is only configured here.
                LinkKind::Tap => Change::SetLink(name.clone(), link.clone()),
                LinkKind::Bridge | LinkKind::Vxlan { .. } | LinkKind::Veth | LinkKind::Other(_) => {
                    Change::AddLink(name.clone(), link.clone())
                }
            });
            lost_bridge_entries.insert(name);
            lost_everything.insert(name);
            continue;
        };
        let bridge_of = |link: &Link| link.port.as_ref().map(|port| port.bridge.clone());
        let must_attach = bridge_of(found) != bridge_of(link)
            || bridge_of(link).is_some_and(|bridge| lost_everything.contains(&bridge));
        if must_attach || !has_attributes(found, link) {
            changes.push(Change::SetLink(name.clone(), link.clone()));
        }
        let comes_up = !found.is_up && link.is_up;
        if must_attach || comes_up {
            lost_bridge_entries.insert(name);
        }
    }
    plan_entries(desired, observed, &lost_everything, &lost_bridge_entries, &mut changes);
    changes
}

fn has_attributes(observed: &Link, desired: &Link) -> bool {
    desired.mac.is_none_or(|mac| observed.mac == Some(mac))
        && observed.mtu == desired.mtu
        && observed.is_up == desired.is_up
        && observed.port == desired.port
}

/// Plans addresses, FDB entries and neighbor entries. Deletions come first, so that a moved address
/// is not removed from its new location. Bridge entries are those of its FDB and its neighbors.
fn plan_entries(
    desired: &KernelState,
    observed: &KernelState,
    lost_everything: &BTreeSet<&LinkName>,
    lost_bridge_entries: &BTreeSet<&LinkName>,
    changes: &mut Vec<Change>,
) {
    for (link, address) in observed.addresses.difference(&desired.addresses) {
        if !lost_everything.contains(link) {
            changes.push(Change::DeleteAddress(link.clone(), *address));
        }
    }
    for (link, mac) in observed.port_macs.difference(&desired.port_macs) {
        if !lost_everything.contains(link) {
            changes.push(Change::DeletePortMac(link.clone(), *mac));
        }
    }
    for (key @ (link, mac), node) in &observed.tunnel_macs {
        if !lost_everything.contains(link) && !desired.tunnel_macs.contains_key(key) {
            changes.push(Change::DeleteTunnelMac(link.clone(), *mac, *node));
        }
    }
    for key @ (link, address) in observed.neighbors.keys() {
        if !lost_everything.contains(link) && !desired.neighbors.contains_key(key) {
            changes.push(Change::DeleteNeighbor(link.clone(), *address));
        }
    }

    for key @ (link, address) in &desired.addresses {
        if lost_everything.contains(link) || !observed.addresses.contains(key) {
            changes.push(Change::AddAddress(link.clone(), *address));
        }
    }
    for key @ (link, mac) in &desired.port_macs {
        if lost_bridge_entries.contains(link) || !observed.port_macs.contains(key) {
            changes.push(Change::AddPortMac(link.clone(), *mac));
        }
    }
    for (key @ (link, mac), node) in &desired.tunnel_macs {
        if lost_everything.contains(link) || observed.tunnel_macs.get(key) != Some(node) {
            changes.push(Change::AddTunnelMac(link.clone(), *mac, *node));
        }
    }
    for (key @ (link, address), mac) in &desired.neighbors {
        if lost_bridge_entries.contains(link) || observed.neighbors.get(key) != Some(mac) {
            changes.push(Change::AddNeighbor(link.clone(), *address, *mac));
        }
    }
}

#[cfg(test)]
mod tests;
