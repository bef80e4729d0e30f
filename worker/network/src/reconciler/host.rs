//! The host firewall, which is updated before any link that it protects is created.

use std::collections::BTreeSet;

use nft::Difference;
use nft::host_firewall::{HostFirewall, HostPolicy};

use super::journal::Journal;
use crate::host;
use crate::host_policy::{MachineFacts, interfaces_of};
use crate::inputs::NetworkInputs;
use crate::observe::Observed;
use crate::state::{KernelState, LinkKind};

/// The host firewall of this node.
#[derive(Debug, Default)]
pub(super) struct Host {
    /// `None` before the first update. Kept even without rules, because closing its socket waits
    /// until the kernel has freed them.
    firewall: Option<HostFirewall>,
    /// Whether the kernel is known to hold no rules of the firewall.
    is_bare: bool,
    /// Facts about the machine that the policy depends on.
    pub(super) facts: MachineFacts,
    /// VXLAN network identifiers for which the firewall drops packets of unknown senders.
    pub(super) guarded: BTreeSet<u32>,
}

impl Host {
    pub(super) fn update_facts(
        &mut self,
        view: &NetworkInputs,
        observed: &Observed,
        journal: &mut Journal,
    ) {
        // While no interface has a data path address, the previous interfaces stay, because such a
        // loss is usually short.
        if let Some(interfaces) = interfaces_of(&view.data_path, observed) {
            self.facts.vxlan_interfaces = interfaces;
        }
        let bridges = observed.other_bridges.iter().map(ToString::to_string);
        match host::forwarding_of_others(&bridges.collect()) {
            Ok((v4, v6)) => {
                self.facts.forwarding_v4 = v4;
                self.facts.forwarding_v6 = v6;
            }
            Err(error) => journal.filter_failed(format!("reading IP forwarding: {error}")),
        }
    }

    /// Replaces the policy. `links` has the links that may still exist. A VXLAN device among them
    /// that the policy lacks gets no permitted senders, so its packets are dropped until it is
    /// removed.
    pub(super) fn protect(
        &mut self,
        mut policy: HostPolicy,
        links: &KernelState,
    ) -> Result<(), nft::Error> {
        let guarded: BTreeSet<u32> = policy.vxlan_peers.keys().copied().collect();
        for link in links.links.values() {
            // The plaintext guard checks packets from the WireGuard device.
            if let LinkKind::Vxlan { vni, local, .. } = link.kind
                && !tunnel::is_tunnel_address(local)
            {
                policy.vxlan_peers.entry(vni).or_default();
            }
        }
        policy.named_bridges.extend(links.named_bridges());
        // Until the new rules are in force, only networks in both policies are protected.
        self.guarded.retain(|vni| guarded.contains(vni));
        self.is_bare = false;
        self.firewall()?.replace(&policy)?;
        self.guarded = guarded;
        Ok(())
    }

    /// Removes the rules of a node without networks, and stops forwarding.
    pub(super) fn clear(&mut self, journal: &mut Journal) -> Result<(), nft::Error> {
        if self.is_bare {
            return Ok(());
        }
        // Forwarding stops before the rules go, or the node would be an open router for a moment.
        if let Err(error) = host::disable_forwarding() {
            journal.filter_failed(format!("disabling IP forwarding: {error}"));
            return Ok(());
        }
        self.firewall()?.clear()?;
        self.guarded.clear();
        self.is_bare = true;
        Ok(())
    }

    /// Restores the rules. Returns the differences.
    pub(super) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        let firewall = self.firewall.as_mut().filter(|_| !self.is_bare);
        firewall.map(HostFirewall::repair)
    }

    fn firewall(&mut self) -> Result<&mut HostFirewall, nft::Error> {
        Ok(match &mut self.firewall {
            Some(firewall) => firewall,
            missing => missing.insert(HostFirewall::open_here()?),
        })
    }
}
