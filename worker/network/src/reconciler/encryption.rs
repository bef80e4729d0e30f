//! Encrypted networks: the packet filter blocks their plaintext first, then tunnels are created. A
//! VNI is the VXLAN network identifier of a subnet.

use std::collections::BTreeSet;
use std::sync::Arc;

use nft::Difference;
use nft::plaintext_guard::{EncryptedNetworks, PlaintextGuard};
use tokio::sync::watch;
use tunnel::DesiredTunnels;

use super::journal::Journal;
use crate::desired::EncryptionState;
use crate::observe::Observed;
use crate::state::{Link, LinkKind, LinkName, WIREGUARD_DEVICE};
use crate::wireguard::Wireguard;

/// The rules against plaintext, and the desired tunnels of encrypted networks.
pub(super) struct Encryption {
    /// Writes the rules; `None` before their first update.
    guard: Option<PlaintextGuard>,
    /// The last rules that were written. After a failure, `state.blocked_vnis` can have fewer VNIs.
    applied: EncryptedNetworks,
    pub(super) state: EncryptionState,
    /// For the process that creates the tunnels; `None` until the first inputs are applied.
    tunnels: watch::Sender<Option<Arc<DesiredTunnels>>>,
}

impl Encryption {
    pub(super) fn new(
        wireguard: Wireguard,
        tunnels: watch::Sender<Option<Arc<DesiredTunnels>>>,
    ) -> Self {
        Self {
            guard: None,
            applied: EncryptedNetworks::default(),
            state: EncryptionState { wireguard, ..EncryptionState::default() },
            tunnels,
        }
    }

    /// Blocks plaintext of encrypted networks before any device is created for them. A network
    /// whose rules failed is not used.
    pub(super) fn block_plaintext(&mut self, wanted: EncryptedNetworks, journal: &mut Journal) {
        let is_up_to_date = self.applied == wanted && self.state.blocked_vnis == wanted.networks;
        if self.guard.is_some() && is_up_to_date {
            return;
        }
        match self.replace_rules(&wanted) {
            Ok(()) => {
                self.state.blocked_vnis.clone_from(&wanted.networks);
                self.applied = wanted;
            }
            Err(error) => {
                // The old rules stay in force, but only count for the networks that still exist.
                self.state.blocked_vnis.retain(|vni| wanted.networks.contains(vni));
                let error = failure::chain(&error);
                journal.filter_failed(format!("packet filter of encrypted networks: {error}"));
            }
        }
    }

    fn replace_rules(&mut self, wanted: &EncryptedNetworks) -> Result<(), nft::Error> {
        let guard = match &mut self.guard {
            Some(guard) => guard,
            None => self.guard.insert(PlaintextGuard::open_here()?),
        };
        if wanted.networks.is_empty() {
            return guard.clear().map(drop);
        }
        guard.replace(wanted).map(drop)
    }

    /// Restores rules that another program has changed. Returns how; `None` if there are no rules.
    pub(super) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        if self.state.blocked_vnis.is_empty() {
            return None;
        }
        self.guard.as_mut().map(PlaintextGuard::repair)
    }

    /// Records which tunnel devices exist: TAP devices, or VXLAN devices inside of WireGuard.
    pub(super) fn note_devices(&mut self, observed: &Observed) {
        let wireguard = self.state.wireguard;
        let tunnel_vni = |(name, link): (&LinkName, &Link)| match (wireguard, &link.kind) {
            (Wireguard::UserSpace, LinkKind::Tap) => name.encrypted_vni(),
            (Wireguard::Kernel, LinkKind::Vxlan { vni, local, .. }) => {
                tunnel::is_tunnel_address(*local).then_some(*vni)
            }
            _ => None,
        };
        self.state.vnis_with_device = observed.state.links.iter().filter_map(tunnel_vni).collect();
        let device = LinkName::existing(WIREGUARD_DEVICE);
        self.state.has_wireguard_device = observed.indices.contains_key(&device);
    }

    /// Describes each missing tunnel device, without which its network does not reach other nodes.
    pub(super) fn missing_devices(&self) -> Vec<String> {
        let tunnels = self.tunnels.borrow();
        let networks = tunnels.iter().flat_map(|tunnels| &tunnels.networks);
        let devices: BTreeSet<&str> = match self.state.wireguard {
            Wireguard::Kernel if self.state.has_wireguard_device => BTreeSet::new(),
            Wireguard::Kernel => networks.map(|_| WIREGUARD_DEVICE).collect(), // All share it.
            Wireguard::UserSpace => networks
                .filter(|network| !self.state.vnis_with_device.contains(&network.vni))
                .map(|network| network.device.as_str())
                .collect(),
        };
        let describe = |device| format!("encrypted network has no tunnel device: {device}");
        devices.into_iter().map(describe).collect()
    }

    /// Publishes the desired tunnels if they have changed.
    pub(super) fn publish(&self, desired: DesiredTunnels) {
        self.tunnels.send_if_modified(|tunnels| {
            let is_new = tunnels.as_deref() != Some(&desired);
            if is_new {
                *tunnels = Some(Arc::new(desired));
            }
            is_new
        });
    }
}
