//! The host firewall: the daemon's own nftables table that protects the node, as opposed to ufw or
//! firewalld. It is updated before any link that it protects is created.

use std::collections::BTreeSet;

use nft::Difference;
use nft::host_firewall::{HostFirewall, HostPolicy};

use super::journal::Journal;
use crate::host;
use crate::host_policy::{MachineFacts, receiving_interfaces};
use crate::inputs::NetworkInputs;
use crate::observe::Observed;
use crate::state::{KernelState, LinkKind};

#[derive(Debug, Default)]
pub(super) struct HostRules {
    /// The handle of the table; `None` before the first update. It is kept even without rules,
    /// because closing its socket waits until the kernel has freed the rules.
    firewall: Option<HostFirewall>,
    /// Whether the kernel is known to hold no rules of the firewall.
    has_no_rules: bool,
    /// Whether the kernel has accepted the latest policy.
    pub(super) is_current: bool,
    pub(super) facts: MachineFacts,
    /// VXLAN network identifiers whose senders the rules check. Only these may get a device.
    pub(super) guarded_vnis: BTreeSet<u32>,
}

impl HostRules {
    /// Reads the interfaces of VXLAN, and the forwarding that an administrator has enabled.
    pub(super) fn update_facts(
        &mut self,
        inputs: &NetworkInputs,
        observed: &Observed,
        journal: &mut Journal,
    ) {
        // If no interface has an address for VXLAN, the rules keep accepting it on the previous
        // interfaces, because such a loss is usually short.
        if let Some(interfaces) = receiving_interfaces(&inputs.data_path, observed) {
            self.facts.vxlan_interfaces = interfaces;
        }
        let foreign_bridges = observed.other_bridges.iter().map(ToString::to_string).collect();
        match host::forwarding_of_others(&foreign_bridges) {
            Ok((v4, v6)) => {
                self.facts.forwarding_v4 = v4;
                self.facts.forwarding_v6 = v6;
            }
            Err(error) => journal.filter_failed(format!("reading IP forwarding: {error}")),
        }
    }

    /// Replaces the policy. `existing` has the links that may still exist. A VXLAN device among
    /// them that the policy lacks gets no permitted senders, so its packets are dropped until it is
    /// removed.
    pub(super) fn protect(
        &mut self,
        mut policy: HostPolicy,
        existing: &KernelState,
    ) -> Result<(), nft::Error> {
        let new_vnis: BTreeSet<u32> = policy.vxlan_peers.keys().copied().collect();
        for link in existing.links.values() {
            // The rules of encrypted networks check VXLAN devices that send through WireGuard.
            if let LinkKind::Vxlan { vni, local, .. } = link.kind
                && !tunnel::is_tunnel_address(local)
            {
                policy.vxlan_peers.entry(vni).or_default();
            }
        }
        // A bridge that a user has named stays protected until it is removed.
        policy.named_bridges.extend(existing.named_bridges());
        // Until the new rules are in force, only networks in both policies are guarded.
        self.guarded_vnis.retain(|vni| new_vnis.contains(vni));
        self.has_no_rules = false;
        self.is_current = false;
        self.firewall()?.replace(&policy)?;
        self.is_current = true;
        self.guarded_vnis = new_vnis;
        Ok(())
    }

    /// Removes the rules of a node without networks, and stops forwarding.
    pub(super) fn clear(&mut self, journal: &mut Journal) -> Result<(), nft::Error> {
        if self.has_no_rules {
            return Ok(());
        }
        // Forwarding stops before the rules go, or the node would be an open router for a moment.
        if let Err(error) = host::disable_forwarding() {
            journal.filter_failed(format!("disabling IP forwarding: {error}"));
            return Ok(()); // The rules stay, and the next update tries again.
        }
        self.is_current = false;
        self.firewall()?.clear()?;
        self.guarded_vnis.clear();
        self.has_no_rules = true;
        Ok(())
    }

    /// Restores the rules. Returns the differences, or `None` if there are no rules.
    pub(super) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        if self.has_no_rules {
            return None;
        }
        self.firewall.as_mut().map(HostFirewall::repair)
    }

    fn firewall(&mut self) -> Result<&mut HostFirewall, nft::Error> {
        Ok(match &mut self.firewall {
            Some(firewall) => firewall,
            missing => missing.insert(HostFirewall::open_here()?),
        })
    }
}
