//! All packet filter rules of this node.

use nft::Difference;
use tokio::sync::watch;

use super::arp::Arp;
use super::encryption::Encryption;
use super::filter::Filters;
use super::host::Host;
use super::journal::Journal;
use super::reverse_path::Firewalld;
use super::sources::Sources;
use crate::wireguard::Wireguard;

/// The rules, by purpose.
pub(super) struct PacketFilter {
    pub(super) host: Host,
    pub(super) encryption: Encryption,
    pub(super) sources: Sources,
    pub(super) arp: Arp,
    pub(super) firewalld: Firewalld,
    pub(super) balancing: Filters,
}

impl PacketFilter {
    pub(super) fn new(
        wireguard: Wireguard,
        tunnels: watch::Sender<Option<std::sync::Arc<tunnel::DesiredTunnels>>>,
        balancing: Filters,
    ) -> Self {
        Self {
            host: Host::default(),
            encryption: Encryption::new(wireguard, tunnels),
            sources: Sources::default(),
            arp: Arp::default(),
            firewalld: Firewalld::default(),
            balancing,
        }
    }

    /// Compares and repairs all rules. Returns the texts of the repairs, and those of the errors.
    pub(super) fn repair(&mut self, journal: &mut Journal) -> (Vec<String>, Vec<String>) {
        let mut repairs = Vec::new();
        let mut errors = Vec::new();
        let mut note = |subject: String, result: Result<Difference, nft::Error>| match result {
            Ok(Difference(differences)) => {
                let differences = differences.into_iter();
                repairs.extend(differences.map(|text| format!("{subject}: {text}")));
            }
            Err(error) => errors.push(format!("{subject}: {}", failure::chain(&error))),
        };
        if let Some(repaired) = self.encryption.repair() {
            note("packet filter of encrypted networks".to_owned(), repaired);
        }
        let sources = self.sources.repair();
        note("source addresses of containers".to_owned(), sources);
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
