//! ARP guard: other machines do not learn the addresses of the node's bridges.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use nft::Difference;
use nft::arp_guard::ArpGuard;

use crate::state::{KernelState, PREFIX};

/// The addresses of the node's bridges, and the rules that hide them.
#[derive(Debug, Default)]
pub(super) struct ArpRules {
    /// `None` while the rules are not known to be in force.
    guard: Option<ArpGuard>,
    addresses: BTreeSet<Ipv4Addr>,
    named_bridges: BTreeSet<String>,
    /// Whether the kernel cannot filter ARP packets.
    is_unsupported: bool,
}

impl ArpRules {
    /// Makes the node answer ARP requests for the addresses of its bridges only on these bridges.
    pub(super) fn hide_addresses(&mut self, desired: &KernelState) {
        let addresses: BTreeSet<Ipv4Addr> = desired
            .addresses
            .iter()
            .map(|(_, address)| address.addr())
            .filter_map(|address| match address {
                IpAddr::V4(address) => Some(address),
                // Neighbor discovery only answers for the addresses of its interface.
                IpAddr::V6(_) => None,
            })
            .collect();
        let named_bridges: BTreeSet<String> = desired.named_bridges().collect();
        let is_up_to_date = self.guard.is_some()
            && self.addresses == addresses
            && self.named_bridges == named_bridges;
        if self.is_unsupported || is_up_to_date {
            return;
        }
        self.addresses = addresses;
        self.named_bridges = named_bridges;
        self.install();
    }

    /// Restores the rules. Returns the differences, or `None` if no rules are installed.
    pub(super) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        self.guard.as_mut().map(ArpGuard::repair)
    }

    fn install(&mut self) {
        let guard = self.guard.take().map_or_else(ArpGuard::open_here, Ok);
        let installed = guard.and_then(|mut guard| {
            guard.replace(PREFIX, &self.named_bridges, &self.addresses)?;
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
