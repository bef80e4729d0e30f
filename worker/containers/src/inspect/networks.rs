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
        // Sandboxes have no IDs here, but Docker's clients expect a stable one with 64 digits.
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
            // Docker repeats the addresses on the default bridge in top-level fields.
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
            let name = shared.networks.name(id).unwrap_or_else(|| id.to_string());
            settings.networks.insert(name, endpoint);
        }
        settings
    }

    /// The published ports with their bindings, and `None` for those that are only exposed.
    fn ports(&self) -> PortMap {
        let exposed = self.image_config.exposed_ports.iter();
        let mut ports: PortMap = exposed.map(|port| (port.clone(), None)).collect();
        for port in self.sandbox.iter().flat_map(|sandbox| &sandbox.host_ports) {
            // A port without a host address is bound for both IPv4 and IPv6.
            let wildcards = || vec!["0.0.0.0".to_owned(), "::".to_owned()];
            let ips = port.host_ip.map_or_else(wildcards, |ip| vec![ip.to_string()]);
            let bindings = ips
                .into_iter()
                .map(|host_ip| PortBinding { host_ip, host_port: port.published_port.to_string() });
            let known_bindings = ports.entry(port_key(port)).or_default();
            known_bindings.get_or_insert_default().extend(bindings);
        }
        ports
    }
}

/// The addresses of an interface. As in Docker's API, absent values are empty texts and zeros.
fn addresses(interface: &Interface, gateways: &[IpAddr], endpoint_id: String) -> Addresses {
    let gateway = |is_of_family: fn(&IpAddr) -> bool| gateways.iter().copied().find(is_of_family);
    Addresses {
        endpoint_id,
        mac_address: types::network::mac_text(&interface.mac),
        ipv4_address: text_or_empty(interface.ipv4()),
        ipv4_prefix_length: prefix_length(interface, IpAddr::is_ipv4),
        gateway: text_or_empty(gateway(IpAddr::is_ipv4)),
        ipv6_address: text_or_empty(interface.ipv6()),
        ipv6_prefix_length: prefix_length(interface, IpAddr::is_ipv6),
        ipv6_gateway: text_or_empty(gateway(IpAddr::is_ipv6)),
    }
}

fn text_or_empty(address: Option<IpAddr>) -> String {
    address.map_or_else(String::new, |address| address.to_string())
}

fn prefix_length(interface: &Interface, is_of_family: fn(&IpAddr) -> bool) -> u8 {
    let first = interface.addresses.iter().find(|address| is_of_family(&address.addr()));
    first.map_or(0, |address| address.prefix_len())
}
