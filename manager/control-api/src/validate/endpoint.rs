//! Validates published ports, the endpoint mode and network attachments.

use std::collections::BTreeSet;

use types::bandwidth::Bandwidth;
use types::container_spec::Sysctl;
use types::network::{
    Affinity, EndpointMode, EndpointSpec, NetworkAttachmentSpec, NetworkTarget, PublishMode,
    PublishedPort,
};
use types::{ServiceSpec, TaskSpec};

use super::{Checked, Invalid, network};

/// Maximum number of published ports per service. Each port needs a rule on every node.
const PORTS_MAX: usize = 1024;
/// Maximum number of networks per service. Each network needs an interface in every task.
const NETWORKS_MAX: usize = 64;
/// Maximum number of aliases per network.
const ALIASES_MAX: usize = 64;

/// Validates the ports and networks of a service, as far as possible without the cluster.
pub fn endpoint(spec: &ServiceSpec) -> Checked {
    check_networks(&spec.task.networks)?;
    check_sysctls(&spec.task)?;
    let is_on_host = spec.task.networks.iter().any(|network| network.target == NetworkTarget::Host);
    Bandwidth::check(&spec.task.container.labels, is_on_host)
        .map_err(|problem| Invalid::new("ContainerSpec.Labels", problem))?;
    check_ports(&spec.endpoint)?;
    let uses_routing_mesh = |port: &PublishedPort| port.mode == PublishMode::Ingress;
    let mut networks = spec.task.networks.iter();
    if let Some(network) = networks.find(|network| network.target.is_exclusive())
        && spec.endpoint.ports.iter().any(uses_routing_mesh)
    {
        return Err(Invalid::new(
            "EndpointSpec.Ports",
            format!(
                "a service on network \"{}\" cannot publish ports through the routing mesh: use \
                 another network, or mode=host with network host",
                network.target
            ),
        ));
    }
    Ok(())
}

/// Rejects network sysctls for a container on the network `host`, where they would affect the node.
fn check_sysctls(spec: &TaskSpec) -> Checked {
    let mut networks = spec.networks.iter();
    if !networks.any(|network| network.target == NetworkTarget::Host) {
        return Ok(());
    }
    let mut names = spec.container.sysctls.keys();
    let network_sysctl = names.find(|name| name.value() == Ok(&Sysctl::Network));
    network_sysctl.map_or(Ok(()), |name| {
        Err(Invalid::new(
            format!("ContainerSpec.Sysctls[{name:?}]"),
            "a service on network \"host\" cannot change parameters of the node's network: remove it, or \
             use another network",
        ))
    })
}

fn check_ports(spec: &EndpointSpec) -> Checked {
    if spec.ports.len() > PORTS_MAX {
        return Err(Invalid::new(
            "EndpointSpec.Ports",
            format!("{} ports exceed the limit of {PORTS_MAX}", spec.ports.len()),
        ));
    }
    if spec.mode == EndpointMode::Dnsrr && spec.affinity != Affinity::None {
        return Err(Invalid::new(
            "EndpointSpec.Affinity",
            "affinity can't be used with dnsrr mode, in which clients select the task: use \
             --endpoint-mode vip",
        ));
    }
    let mut published = BTreeSet::new();
    for (index, port) in spec.ports.iter().enumerate() {
        let field = format!("EndpointSpec.Ports[{index}]");
        check_port(&field, port)?;
        if spec.mode == EndpointMode::Dnsrr && port.mode == PublishMode::Ingress {
            return Err(Invalid::new(
                field,
                format!(
                    "port {} published with ingress mode can't be used with dnsrr mode: use \
                     mode=host, or --endpoint-mode vip",
                    port.target_port
                ),
            ));
        }
        // Port 0 requests any free port, so it can occur several times.
        if port.published_port != 0 && !published.insert((port.protocol, port.published_port)) {
            return Err(Invalid::new(
                field,
                format!(
                    "duplicate published ports: {}/{} is published twice",
                    port.published_port, port.protocol
                ),
            ));
        }
    }
    Ok(())
}

fn check_port(field: &str, port: &PublishedPort) -> Checked {
    if port.target_port == 0 {
        return Err(Invalid::new(
            format!("{field}.TargetPort"),
            "the container port is required: use 1 to 65535",
        ));
    }
    if let Some(ip) = port.host_ip
        && ip.is_multicast()
    {
        return Err(Invalid::new(
            format!("{field}.HostIP"),
            format!("{ip} is not a valid node address: omit it to publish on all addresses"),
        ));
    }
    if !port.interface.is_empty() {
        network::interface(&format!("{field}.Interface"), &port.interface)?;
    }
    if port.prefer_local && port.mode == PublishMode::Host {
        return Err(Invalid::new(
            format!("{field}.PreferLocal"),
            "ports in host mode always use local tasks: omit prefer-local",
        ));
    }
    if port.name.chars().any(char::is_control) {
        return Err(Invalid::new(format!("{field}.Name"), "control characters are not allowed"));
    }
    Ok(())
}

fn check_networks(networks: &[NetworkAttachmentSpec]) -> Checked {
    if networks.len() > NETWORKS_MAX {
        return Err(Invalid::new(
            "Networks",
            format!("{} networks exceed the limit of {NETWORKS_MAX}", networks.len()),
        ));
    }
    for (index, network) in networks.iter().enumerate() {
        let field = format!("Networks[{index}]");
        let is_unset = network.target == NetworkTarget::default();
        if is_unset {
            return Err(Invalid::new(
                format!("{field}.Target"),
                "a network name or ID is required",
            ));
        }
        let is_host_or_none = network.target.is_exclusive();
        if is_host_or_none && networks.len() > 1 {
            return Err(Invalid::new(
                "Networks",
                "a service on network \"none\" or \"host\" cannot use another network",
            ));
        }
        if is_host_or_none && !network.aliases.is_empty() {
            return Err(Invalid::new(
                format!("{field}.Aliases"),
                format!("network \"{}\" does not support aliases: omit alias", network.target),
            ));
        }
        if networks[..index].iter().any(|other| other.target == network.target) {
            return Err(Invalid::new(
                format!("{field}.Target"),
                format!("network {} is listed twice", network.target),
            ));
        }
        if network.aliases.len() > ALIASES_MAX {
            return Err(Invalid::new(
                format!("{field}.Aliases"),
                format!("{} aliases exceed the limit of {ALIASES_MAX}", network.aliases.len()),
            ));
        }
        for alias in &network.aliases {
            super::alias(&format!("{field}.Aliases"), alias)?;
        }
    }
    Ok(())
}
