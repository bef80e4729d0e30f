//! ARP guard. Linux answers ARP requests for any of its addresses on each interface, so without
//! these rules, other machines would learn the addresses of the node's bridges.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use nft::Difference;
use nft::arp_guard::ArpGuard;

use crate::state::{KernelState, LINK_PREFIX, LinkName};

/// The addresses of the node's bridges, and the rules that hide them.
#[derive(Debug, Default)]
pub(super) struct ArpRules {
    /// `None` while the rules are not known to be in force.
    guard: Option<ArpGuard>,
    addresses: BTreeSet<Ipv4Addr>,
    /// Bridges that users have named, which [`LINK_PREFIX`] does not match.
    named_bridges: BTreeSet<String>,
    /// Whether an installation has failed. The usual cause, a kernel that cannot filter ARP, is
    /// permanent, so it is not tried again.
    is_unsupported: bool,
}

impl ArpRules {
    /// Makes the node answer ARP requests for the addresses of its bridges only on these bridges.
    pub(super) fn hide_addresses(&mut self, desired: &KernelState) {
        if self.is_unsupported {
            return;
        }
        let ipv4_of = |(_bridge, address): &(LinkName, IpNet)| match address {
            IpNet::V4(address) => Some(address.addr()),
            // IPv6 needs no guard: neighbor discovery only answers for addresses of its interface.
            IpNet::V6(_) => None,
        };
        let addresses: BTreeSet<Ipv4Addr> = desired.addresses.iter().filter_map(ipv4_of).collect();
        let named_bridges: BTreeSet<String> = desired.named_bridges().collect();
        let is_up_to_date = self.guard.is_some()
            && self.addresses == addresses
            && self.named_bridges == named_bridges;
        if is_up_to_date {
            return;
        }
        self.addresses = addresses;
        self.named_bridges = named_bridges;
        self.install();
    }

    /// Restores the rules. Returns how they differed, or `None` if no rules are installed.
    pub(super) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        self.guard.as_mut().map(ArpGuard::repair)
    }

    fn install(&mut self) {
        let opened = self.guard.take().map_or_else(ArpGuard::open_here, Ok);
        let installed = opened.and_then(|mut guard| {
            guard.replace(LINK_PREFIX, &self.named_bridges, &self.addresses)?;
            Ok(guard)
        });
        match installed {
            Ok(guard) => self.guard = Some(guard),
            Err(error) => {
                let error = failure::chain(&error);
                tracing::warn!(
                    error,
                    "the kernel cannot filter ARP: other machines may send packets for the \
                     addresses of container networks to this node"
                );
                self.is_unsupported = true;
            }
        }
    }
}
