//! The settings that a container requests on a network.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use types::Labels;
use types::local::NetworkEndpoint;
use types::network::{endpoint_mac, mac_text};

use crate::is_default;

/// Settings of a container on a network, in requests.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSettings {
    #[serde(rename = "IPAMConfig")]
    ipam: Option<EndpointIpam>,
    /// A spec stores links for the whole container, so `into_endpoint` leaves them to the caller.
    pub links: Vec<String>,
    aliases: Vec<String>,
    mac_address: String,
    /// Only set by clients that copy the `docker inspect` output of a running container.
    #[serde(rename = "IPAddress")]
    assigned_address: String,
    driver_opts: Labels,
    gw_priority: i64,
}

/// The addresses that a container has requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointIpam {
    #[serde(rename = "IPv4Address", skip_serializing_if = "is_default")]
    ipv4_address: Option<IpAddr>,
    #[serde(rename = "IPv6Address", skip_serializing_if = "is_default")]
    ipv6_address: Option<IpAddr>,
    #[serde(rename = "LinkLocalIPs", skip_serializing_if = "is_default")]
    link_local_ips: Vec<IpAddr>,
}

impl From<&NetworkEndpoint> for EndpointIpam {
    fn from(endpoint: &NetworkEndpoint) -> Self {
        Self {
            ipv4_address: endpoint.ips.iter().copied().find(IpAddr::is_ipv4),
            ipv6_address: endpoint.ips.iter().copied().find(IpAddr::is_ipv6),
            link_local_ips: endpoint.link_local_ips.clone(),
        }
    }
}

impl EndpointSettings {
    /// The requested MAC address. A client that recreates a container also copies the default one.
    /// That is ignored, because it would collide with the next container with this IP address.
    fn requested_mac(&self) -> Option<String> {
        let requested = self.mac_address.to_ascii_lowercase();
        let default =
            self.assigned_address.parse().ok().map(|ip| mac_text(&endpoint_mac(IpAddr::V4(ip))));
        (default.as_ref() != Some(&requested)).then_some(requested)
    }

    pub fn into_endpoint(self, network: String) -> NetworkEndpoint {
        let mac_address = self.requested_mac().unwrap_or_default();
        let ipam = self.ipam.unwrap_or_default();
        NetworkEndpoint {
            network,
            aliases: self.aliases,
            ips: ipam.ipv4_address.into_iter().chain(ipam.ipv6_address).collect(),
            mac_address,
            link_local_ips: ipam.link_local_ips,
            driver_options: self.driver_opts,
            gateway_priority: self.gw_priority,
        }
    }
}
