//! Validates the networking of a service: ports, endpoint mode, attachments, sysctls and bandwidth.

use std::collections::BTreeSet;

use types::bandwidth::Bandwidth;
use types::blocked::{BLOCKED_LABEL, Blocked};
use types::container_spec::Sysctl;
use types::network::{
    Affinity, EndpointMode, EndpointSpec, NetworkAttachmentSpec, NetworkTarget, PublishMode,
    PublishedPort,
};
use types::{ServiceSpec, TaskSpec};

use super::network::check_interface;
use super::text::alias as check_alias;
use super::{Checked, Invalid, check_count, valid};

/// Maximum number of published ports per service. Each port needs a rule on every node.
const PORTS_MAX: usize = 1024;
/// Maximum number of networks per service. Each network needs an interface in every task.
const NETWORKS_MAX: usize = 64;
/// Maximum number of aliases per network.
const ALIASES_MAX: usize = 64;

/// Validates the networking of a service, as far as possible without the cluster.
pub fn endpoint(spec: &ServiceSpec) -> Checked {
    let networks = &spec.task.networks;
    check_networks(networks)?;
    let is_on_host = networks.iter().any(|network| network.target == NetworkTarget::Host);
    if is_on_host {
        check_no_network_sysctls(&spec.task)?;
    }
    valid("ContainerSpec.Labels", Bandwidth::check(&spec.task.container.labels, is_on_host))?;
    valid("ContainerSpec.Labels", Blocked::parse(&spec.task.container.labels))?;
    if is_on_host && spec.task.container.labels.contains_key(BLOCKED_LABEL) {
        let problem = format!("the network host has no firewall: remove the label {BLOCKED_LABEL}");
        return Err(Invalid::new("ContainerSpec.Labels", problem));
    }
    check_ports(&spec.endpoint)?;
    let uses_routing_mesh = |port: &PublishedPort| port.mode == PublishMode::Ingress;
    if let Some(network) = networks.iter().find(|network| network.target.is_exclusive())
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

/// On the network `host`, a sysctl whose name is a network parameter would affect the node.
fn check_no_network_sysctls(spec: &TaskSpec) -> Checked {
    let network_sysctl =
        spec.container.sysctls.keys().find(|name| name.value() == Ok(&Sysctl::Network));
    let Some(name) = network_sysctl else { return Ok(()) };
    let problem = "a service on network \"host\" cannot change parameters of the node's network: \
                   remove it, or use another network";
    Err(Invalid::new(format!("ContainerSpec.Sysctls[{name:?}]"), problem))
}

fn check_ports(spec: &EndpointSpec) -> Checked {
    check_count("EndpointSpec.Ports", spec.ports.len(), "ports", PORTS_MAX)?;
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
        let problem = "the container port is required: use 1 to 65535";
        return Err(Invalid::new(format!("{field}.TargetPort"), problem));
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
        check_interface(&format!("{field}.Interface"), &port.interface)?;
    }
    if port.prefer_local && port.mode == PublishMode::Host {
        let problem = "ports in host mode always use local tasks: omit prefer-local";
        return Err(Invalid::new(format!("{field}.PreferLocal"), problem));
    }
    if port.name.chars().any(char::is_control) {
        return Err(Invalid::new(format!("{field}.Name"), "control characters are not allowed"));
    }
    Ok(())
}

fn check_networks(networks: &[NetworkAttachmentSpec]) -> Checked {
    check_count("Networks", networks.len(), "networks", NETWORKS_MAX)?;
    for (index, network) in networks.iter().enumerate() {
        let field = format!("Networks[{index}]");
        let is_unset = network.target == NetworkTarget::default();
        if is_unset {
            let problem = "a network name or ID is required";
            return Err(Invalid::new(format!("{field}.Target"), problem));
        }
        let is_host_or_none = network.target.is_exclusive();
        if is_host_or_none && networks.len() > 1 {
            let problem = "a service on network \"none\" or \"host\" cannot use another network";
            return Err(Invalid::new("Networks", problem));
        }
        if is_host_or_none && !network.aliases.is_empty() {
            return Err(Invalid::new(
                format!("{field}.Aliases"),
                format!("network \"{}\" does not support aliases: omit alias", network.target),
            ));
        }
        if networks[..index].iter().any(|other| other.target == network.target) {
            let problem = format!("network {} is listed twice", network.target);
            return Err(Invalid::new(format!("{field}.Target"), problem));
        }
        check_count(&format!("{field}.Aliases"), network.aliases.len(), "aliases", ALIASES_MAX)?;
        for alias in &network.aliases {
            check_alias(&format!("{field}.Aliases"), alias)?;
        }
    }
    Ok(())
}
