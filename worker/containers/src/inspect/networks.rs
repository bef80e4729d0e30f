//! The networks of a running container.

use std::net::IpAddr;

use docker_wire::host_config::{PortBinding, PortMap, port_key};
use docker_wire::inspect::{Addresses, EndpointSettings, NetworkSettings};
use network::{DEFAULT_BRIDGE, Interface};
use network_services::attachments;

use super::{Facts, non_empty};
use crate::endpoint_id;
use crate::shared::Shared;

impl Facts {
    pub(super) fn network_settings(&self, shared: &Shared) -> NetworkSettings {
        let mut settings = NetworkSettings::default();
        if !self.is_running() {
            return settings;
        }
        settings.sandbox_key = format!("/proc/{}/ns/net", self.container.pid());
        settings.sandbox_id =
            image::Digest::of(format!("{} sandbox", self.task.id).as_bytes()).hex();
        settings.ports = self.ports();
        let attachments = attachments(&self.task);
        let interfaces = self.sandbox.iter().flat_map(|sandbox| &sandbox.interfaces);
        for interface in interfaces {
            // An interface without a network only carries outbound traffic.
            let Some(id) = interface.network else { continue };
            let gateways = shared.networks.gateways(interface);
            let addresses = addresses(interface, &gateways, endpoint_id(self.task.id, id));
            let name = shared.networks.name(id);
            if id == DEFAULT_BRIDGE {
                settings.bridge = addresses.clone();
            }
            let attachment = attachments.iter().find(|attachment| attachment.network == id);
            let endpoint = EndpointSettings {
                aliases: attachment.and_then(|attachment| non_empty(&attachment.aliases)),
                network_id: id.to_string(),
                addresses,
                ..EndpointSettings::default()
            };
            let name = name.unwrap_or_else(|| id.to_string());
            settings.networks.insert(name, endpoint);
        }
        settings
    }

    /// The published ports with their bindings, and `None` for those that are only exposed.
    fn ports(&self) -> PortMap {
        let exposed = self.image.exposed_ports.iter();
        let mut ports: PortMap = exposed.map(|port| (port.clone(), None)).collect();
        for port in self.sandbox.iter().flat_map(|sandbox| &sandbox.host_ports) {
            let wildcards = || vec!["0.0.0.0".to_owned(), "::".to_owned()];
            let ips = port.host_ip.map_or_else(wildcards, |ip| vec![ip.to_string()]);
            let bindings = ips
                .into_iter()
                .map(|host_ip| PortBinding { host_ip, host_port: port.published_port.to_string() });
            let published = ports.entry(port_key(port)).or_default();
            published.get_or_insert_default().extend(bindings);
        }
        ports
    }
}

fn addresses(interface: &Interface, gateways: &[IpAddr], endpoint_id: String) -> Addresses {
    let text =
        |address: Option<IpAddr>| address.map_or_else(String::new, |address| address.to_string());
    let gateway =
        |is_of_family: fn(&IpAddr) -> bool| text(gateways.iter().copied().find(is_of_family));
    let prefix_length = |is_of_family: fn(&IpAddr) -> bool| {
        let mut addresses = interface.addresses.iter();
        let found = addresses.find(|address| is_of_family(&address.addr()));
        found.map_or(0, |address| address.prefix_len())
    };
    let mac = interface.mac.map(|byte| format!("{byte:02x}"));
    Addresses {
        endpoint_id,
        gateway: gateway(IpAddr::is_ipv4),
        ipv6_address: text(interface.ipv6()),
        ipv6_prefix_length: prefix_length(IpAddr::is_ipv6),
        ipv4_address: text(interface.ipv4()),
        ipv4_prefix_length: prefix_length(IpAddr::is_ipv4),
        ipv6_gateway: gateway(IpAddr::is_ipv6),
        mac_address: mac.join(":"),
    }
}
