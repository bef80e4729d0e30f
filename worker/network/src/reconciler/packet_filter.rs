//! All packet filter rules of this node.

use std::sync::Arc;

use nft::Difference;
use tokio::sync::watch;

use super::arp::ArpRules;
use super::encryption::Encryption;
use super::filter::LoadBalancing;
use super::host::HostRules;
use super::journal::Journal;
use super::reverse_path::FirewalldRoutes;
use super::sources::SourceRules;
use crate::wireguard::Wireguard;

/// The rules, by purpose.
pub(super) struct PacketFilter {
    /// Protects the node from containers and from foreign VXLAN packets.
    pub(super) host: HostRules,
    /// Blocks the plaintext of encrypted networks.
    pub(super) encryption: Encryption,
    /// Drops frames with forged source addresses.
    pub(super) sources: SourceRules,
    /// Hides the addresses of the node's bridges from other machines.
    pub(super) arp: ArpRules,
    /// Lets IPv6 packets of overlay networks pass the reverse path check of firewalld.
    pub(super) firewalld: FirewalldRoutes,
    /// Virtual IPs, published ports and outbound NAT.
    pub(super) balancing: LoadBalancing,
}

impl PacketFilter {
    pub(super) fn new(
        wireguard: Wireguard,
        tunnels: watch::Sender<Option<Arc<tunnel::DesiredTunnels>>>,
        balancing: LoadBalancing,
    ) -> Self {
        Self {
            host: HostRules::default(),
            encryption: Encryption::new(wireguard, tunnels),
            sources: SourceRules::default(),
            arp: ArpRules::default(),
            firewalld: FirewalldRoutes::default(),
            balancing,
        }
    }

    /// Compares and repairs the rules. Returns the texts of the repairs, and those of the errors,
    /// which `journal` logs too. A part whose `repair` returns `None` has no rules.
    pub(super) fn repair(&mut self, journal: &mut Journal) -> (Vec<String>, Vec<String>) {
        let mut repairs = Vec::new();
        let mut errors = Vec::new();
        let mut note = |subject: String, result: Result<Difference, nft::Error>| match result {
            Ok(Difference(differences)) => {
                repairs.extend(differences.iter().map(|text| format!("{subject}: {text}")));
            }
            Err(error) => errors.push(format!("{subject}: {}", failure::chain(&error))),
        };
        if let Some(repaired) = self.encryption.repair() {
            note("packet filter of encrypted networks".to_owned(), repaired);
        }
        note("source addresses of containers".to_owned(), self.sources.repair());
        if let Some(repaired) = self.arp.repair() {
            note("ARP filter".to_owned(), repaired);
        }
        if let Some(repaired) = self.host.repair() {
            note("host firewall".to_owned(), repaired);
        }
        if let Some(repaired) = self.firewalld.repair() {
            note("IPv6 beside firewalld".to_owned(), repaired);
        }
        self.balancing.repair(&mut note);
        for text in &errors {
            journal.filter_failed(text.clone());
        }
        (repairs, errors)
    }
}
