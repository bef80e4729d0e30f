//! Finds the ports that the firewall of this node closes: those between nodes, and published ones.

use background::blocking;
use types::finding::Finding;
use types::host_check::{HostCheck, HostCheckOrder};
use types::network::{PublishMode, PublishedPort};

use super::Networks;
use crate::connections::PortCheck;

impl Networks {
    /// Names those of the ports that seem closed, with the command that opens them.
    pub async fn advise_on_ports(&self, ports: Vec<PublishedPort>) -> Option<String> {
        let Finding { problem, remedy, .. } = self.closed_ports(ports).await?;
        Some(format!("{problem}: {remedy}"))
    }

    /// Checks the paths to the other nodes, and the firewall.
    pub(super) async fn check_host(&self, order: HostCheckOrder) -> HostCheck {
        let port_check = {
            let received = self.received.lock();
            let endpoints = received.endpoints.as_deref();
            received.node.map(|node| PortCheck::new(node, &received.data_path, &order, endpoints))
        };
        let Some(port_check) = port_check else { return HostCheck::default() };
        let wireguard = self.services.as_ref().map(|services| services.encryption.wireguard);
        self.with_closed_ports(port_check.check(self.datapath(), wireguard).await).await
    }

    /// Adds the finding for the ports of running containers. Those of the routing mesh only count on
    /// the nodes that are selected for routes, because visitors need no others.
    async fn with_closed_ports(&self, mut check: HostCheck) -> HostCheck {
        let running = self.handle.watch_sandboxes().borrow().clone();
        let mut ports =
            Vec::from_iter(running.values().flat_map(|sandbox| sandbox.host_ports.clone()));
        let endpoints = self.endpoints();
        if endpoints.settings.as_ref().is_some_and(|settings| settings.proxy.is_some()) {
            let published = endpoints.services.values().flat_map(|service| &service.ports);
            ports.extend(published.filter(|port| port.mode == PublishMode::Ingress).cloned());
        }
        check.findings.extend(self.closed_ports(ports).await);
        check
    }

    async fn closed_ports(&self, ports: Vec<PublishedPort>) -> Option<Finding> {
        if ports.is_empty() {
            return None;
        }
        let handle = self.handle.clone();
        blocking(move || handle.closed_ports(&ports)).await
    }
}
