//! Networks and published ports that users request for containers without a service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;
use network::InterfaceOptions;
use types::TaskId;
use types::bandwidth::Bandwidth;
use types::blocked::Blocked;
use types::local::{LocalSpec, NetworkEndpoint, NetworkMode, PortRange};
use types::network::{
    Mac, NetworkAttachmentSpec, NetworkTarget, Protocol, PublishMode, PublishedPort,
};

/// The names that select the default bridge: its own, and the alias in Docker's API.
pub(crate) const DEFAULT_BRIDGE_NAMES: [&str; 2] = ["bridge", "default"];

/// Maximum number of published ports, each of which the daemon binds.
const PORTS_MAX: usize = 1024;
/// Maximum number of networks, links, and aliases on a network.
const LIST_LEN_MAX: usize = 64;
/// Longest name in DNS.
const NAME_BYTES_MAX: usize = 253;

/// Networks and published ports of a container without a service.
///
/// The node allocates nothing before the container starts: each start can get other addresses, and
/// other host ports where the user has not specified them. The crate `local`, which manages such
/// containers, takes these steps for each:
///
/// 1. It converts the spec with [`Self::new`], and sets `TaskSpec::networks` to [`Self::targets`].
/// 2. It passes the result to `Networks::set_container`: when the daemon starts, before
///    `Executor::retain`, and after each change, such as a new name.
/// 3. It runs the container, whose `Controller` reserves interfaces, addresses and ports until the
///    program has ended. They are in `Networks::sandbox`, and not in the container's `Task`.
/// 4. It calls `Networks::remove_container` after it has removed the container.
///
/// To change the networks, it saves the spec returned by `Networks::connected` or
/// `Networks::disconnected`, repeats the first two steps, and calls `Networks::adjust` if the
/// container runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerNetworks {
    /// Its DNS names on user-defined networks, in this order: name, short ID and hostname.
    pub(crate) names: Vec<String>,
    pub(crate) namespace: Namespace,
    /// Its networks. Without any, the container only has a loopback interface.
    pub(crate) endpoints: Vec<CheckedEndpoint>,
    pub(crate) links: Vec<Link>,
    /// Published ports. Where `published_port` is 0, the node selects a free port.
    pub(crate) ports: Vec<PublishedPort>,
    pub(crate) port_ranges: Vec<PortRange>,
    /// Whether it keeps its host ports even if a service has published them since its last run.
    pub(crate) keeps_ports: bool,
    pub(crate) bandwidth: Bandwidth,
    pub(crate) blocked: Blocked,
}

/// Containers without a service by their ID.
pub(crate) type ContainerMap = BTreeMap<TaskId, Arc<ContainerNetworks>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Namespace {
    Own,
    /// The namespace of the node.
    Host,
    /// The namespace of the container with this name or ID.
    Container(String),
}

/// The validated settings of a container for one network, which Docker calls an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckedEndpoint {
    /// Name or ID of the network.
    pub(crate) network: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) mac: Option<Mac>,
    pub(crate) link_local: Vec<IpNet>,
    pub(crate) interface: InterfaceOptions,
    pub(crate) gateway_priority: i64,
}

impl CheckedEndpoint {
    fn is_default_bridge(&self) -> bool {
        DEFAULT_BRIDGE_NAMES.contains(&self.network.as_str())
    }
}

/// A `--link`: an alias for `container` that only the linking container resolves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) container: String,
    pub(crate) alias: String,
}

/// The settings are invalid or exclude each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidNetworks(String);

type Result<T> = std::result::Result<T, InvalidNetworks>;

impl ContainerNetworks {
    /// Converts the networks of a spec. `names` are those of the container in DNS, its own name
    /// first, and `image_ports` those that its image exposes.
    pub fn new(names: Vec<String>, spec: &LocalSpec, image_ports: &[String]) -> Result<Self> {
        let mode = &spec.network_mode;
        let mut endpoints =
            spec.networks.iter().map(checked_endpoint).collect::<Result<Vec<_>>>()?;
        let namespace = match mode {
            NetworkMode::Container(key) => Namespace::Container(key.clone()),
            NetworkMode::Host => Namespace::Host,
            NetworkMode::Listed
            | NetworkMode::Bridge
            | NetworkMode::None
            | NetworkMode::Named(_) => Namespace::Own,
        };
        let excludes_networks = mode.is_exclusive();
        if !excludes_networks {
            add_network_of_mode(&mut endpoints, mode);
        } else if !endpoints.is_empty() {
            return invalid(format!(
                "network mode {mode} excludes other networks: omit one of them"
            ));
        }
        if endpoints.len() > LIST_LEN_MAX || spec.links.len() > LIST_LEN_MAX {
            return invalid(format!("more than {LIST_LEN_MAX} networks or links"));
        }
        let ports = published_ports(spec, image_ports)?;
        let mut port_ranges = spec.port_ranges.clone();
        for PortRange { port, last } in &mut port_ranges {
            *port = checked_port(port)?;
            let first = port.published_port;
            if first == 0 || first > *last {
                return invalid(format!("{first}-{last} is not a range of ports"));
            }
        }
        let publishes = !ports.is_empty() || !port_ranges.is_empty();
        if matches!(namespace, Namespace::Container(_)) && publishes {
            return invalid(
                "ports belong to the container whose network is shared: publish them there",
            );
        }
        Ok(Self {
            names,
            endpoints,
            links: spec.links.iter().map(|text| parse_link(text)).collect::<Result<_>>()?,
            // Without interfaces of its own, the program binds its ports itself.
            ports: if excludes_networks { Vec::new() } else { ports },
            port_ranges: if excludes_networks { Vec::new() } else { port_ranges },
            keeps_ports: false,
            blocked: Blocked::default(),
            bandwidth: Bandwidth::of(&spec.task.container.labels).unwrap_or_default(),
            namespace,
        })
    }

    /// Sets whether the next run continues the last one, and therefore keeps its ports.
    #[must_use]
    pub fn keeping_ports(self, keeps_ports: bool) -> Self {
        Self { keeps_ports, ..self }
    }

    /// Sets the destinations that it must not reach.
    #[must_use]
    pub fn blocking(self, blocked: Blocked) -> Self {
        Self { blocked, ..self }
    }

    /// Whether its spec names a network with this name or ID.
    pub fn has_network(&self, key: &str) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.network == key)
    }

    pub fn is_on_default_bridge(&self) -> bool {
        self.endpoints.iter().any(CheckedEndpoint::is_default_bridge)
    }

    pub fn has_user_defined_network(&self) -> bool {
        !self.endpoints.iter().all(CheckedEndpoint::is_default_bridge)
    }

    /// The value for `TaskSpec::networks`, which only marks the network modes `host` and `none`.
    /// All other networks reach the node through `Networks::set_container`.
    pub fn targets(&self) -> Vec<NetworkAttachmentSpec> {
        let target = match &self.namespace {
            Namespace::Host => NetworkTarget::Host,
            Namespace::Own if self.endpoints.is_empty() => NetworkTarget::None,
            Namespace::Own | Namespace::Container(_) => return Vec::new(),
        };
        vec![NetworkAttachmentSpec { target, ..NetworkAttachmentSpec::default() }]
    }

    /// Name or ID of the container whose network namespace it shares.
    pub fn shared_with(&self) -> Option<&str> {
        match &self.namespace {
            Namespace::Container(key) => Some(key),
            Namespace::Own | Namespace::Host => None,
        }
    }

    /// Whether `id` starts with the short ID of this container, the second of its `names`.
    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.names.get(1).is_some_and(|short_id| id.starts_with(short_id.as_str()))
    }

    /// Its name, for messages.
    pub(crate) fn name(&self) -> &str {
        self.names.first().map_or("", String::as_str)
    }
}

/// Puts the network that the mode selects first, unless the list already contains it. `Listed`
/// selects the default bridge, but only for an empty list.
fn add_network_of_mode(endpoints: &mut Vec<CheckedEndpoint>, mode: &NetworkMode) {
    let [default_bridge, _alias] = DEFAULT_BRIDGE_NAMES;
    let name = if let NetworkMode::Named(name) = mode { name.as_str() } else { default_bridge };
    let is_listed = endpoints.iter().any(|endpoint| endpoint.network == name);
    if endpoints.is_empty() || (*mode != NetworkMode::Listed && !is_listed) {
        endpoints.insert(0, CheckedEndpoint { network: name.into(), ..CheckedEndpoint::default() });
    }
}

fn invalid<T>(problem: impl Into<String>) -> Result<T> {
    Err(InvalidNetworks(problem.into()))
}

fn checked_endpoint(requested: &NetworkEndpoint) -> Result<CheckedEndpoint> {
    let NetworkEndpoint {
        network,
        aliases,
        ips,
        mac_address,
        link_local_ips,
        driver_options,
        gateway_priority,
    } = requested;
    let is_mode = ["host", "none"].contains(&network.as_str());
    if is_mode || network.is_empty() || network.starts_with("container:") {
        return invalid(format!(
            "{network:?} is not a network to which a container can be connected"
        ));
    }
    let is_default = DEFAULT_BRIDGE_NAMES.contains(&network.as_str());
    if is_default && (!aliases.is_empty() || !ips.is_empty()) {
        return invalid(
            "the default bridge supports neither aliases nor requested addresses: create a network",
        );
    }
    if aliases.len() > LIST_LEN_MAX {
        return invalid(format!("more than {LIST_LEN_MAX} aliases on network {network}"));
    }
    aliases.iter().try_for_each(|alias| check_name(alias))?;
    for (index, ip) in ips.iter().enumerate() {
        if ips[..index].iter().any(|earlier| earlier.is_ipv4() == ip.is_ipv4()) {
            return invalid(format!(
                "{ip} on network {network}: use at most one address per address family"
            ));
        }
    }
    Ok(CheckedEndpoint {
        network: network.clone(),
        aliases: aliases.clone(),
        ips: ips.clone(),
        mac: match mac_address.as_str() {
            "" => None,
            text => Some(parse_mac(text)?),
        },
        link_local: link_local_ips.iter().map(checked_link_local).collect::<Result<_>>()?,
        interface: InterfaceOptions::new(driver_options).map_err(InvalidNetworks)?,
        gateway_priority: *gateway_priority,
    })
}

/// Checks a link-local address, and adds the standard prefix length of its family.
fn checked_link_local(ip: &IpAddr) -> Result<IpNet> {
    let length = match ip {
        IpAddr::V4(ip) if ip.is_link_local() => 16,
        IpAddr::V6(ip) if ip.is_unicast_link_local() => 64,
        _ => return invalid(format!("{ip} is not a link-local address like 169.254.8.8")),
    };
    Ok(IpNet::new(*ip, length).expect("both lengths are valid"))
}

fn check_name(name: &str) -> Result<()> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.chars().any(|letter| letter.is_whitespace() || letter.is_control());
    if is_valid { Ok(()) } else { invalid(format!("{name:?} is not a valid name of a container")) }
}

/// Parses a unicast MAC address, such as `02:42:ac:11:00:02`.
fn parse_mac(text: &str) -> Result<Mac> {
    // The lowest bit of the first byte marks multicast addresses. All zeros are no address.
    match types::network::parse_mac(text) {
        Some(mac) if mac[0] & 1 == 0 && mac != [0; 6] => Ok(mac),
        Some(_) | None => {
            invalid(format!("{text:?} is not a valid MAC address: use one like 02:42:ac:11:00:02"))
        }
    }
}

/// The container and the alias in `CONTAINER[:ALIAS]`, or in `inspect`'s `/CONTAINER:/OWNER/ALIAS`.
pub fn split_link(text: &str) -> (&str, &str) {
    let (container, alias) = text.split_once(':').unwrap_or((text, text));
    let alias = alias.rsplit_once('/').map_or(alias, |(_, last)| last);
    (container.trim_start_matches('/'), alias)
}

fn parse_link(text: &str) -> Result<Link> {
    let (container, alias) = split_link(text);
    check_name(container)?;
    check_name(alias)?;
    Ok(Link { container: container.to_owned(), alias: alias.to_owned() })
}

/// Validates a port, and sets its mode to `Host`, because only this node publishes it.
fn checked_port(port: &PublishedPort) -> Result<PublishedPort> {
    if port.target_port == 0 {
        return invalid("the container port of a published port is required: use 1 to 65535");
    }
    // The kernel does not forward packets for ::1, and the node's own relay supports only TCP.
    let can_be_relayed = port.protocol == Protocol::Tcp && port.interface.is_empty();
    if port.host_ip == Some(std::net::Ipv6Addr::LOCALHOST.into()) && !can_be_relayed {
        return invalid(format!(
            "port {} cannot be published at ::1, which only supports TCP without an interface: use \
             127.0.0.1",
            port.target_port
        ));
    }
    Ok(PublishedPort { mode: PublishMode::Host, ..port.clone() })
}

/// The ports of the spec, and with `--publish-all` also the remaining exposed ports.
fn published_ports(spec: &LocalSpec, image_ports: &[String]) -> Result<Vec<PublishedPort>> {
    let mut ports = spec.ports.iter().map(checked_port).collect::<Result<Vec<_>>>()?;
    if spec.publish_all {
        let ranges = spec.port_ranges.iter().map(|range| &range.port);
        let mut published: BTreeSet<_> =
            ports.iter().chain(ranges).map(|port| (port.protocol, port.target_port)).collect();
        for text in spec.exposed_ports.iter().chain(image_ports) {
            let (protocol, numbers) = exposed_ports(text)?;
            let new = numbers.filter(|number| published.insert((protocol, *number)));
            ports.extend(new.map(|target_port| PublishedPort {
                protocol,
                target_port,
                mode: PublishMode::Host,
                ..PublishedPort::default()
            }));
        }
    }
    if ports.len() + spec.port_ranges.len() > PORTS_MAX {
        invalid(format!(
            "{} published ports exceed the limit of {PORTS_MAX}: use --network host",
            ports.len()
        ))
    } else {
        Ok(ports)
    }
}

/// Parses the exposed ports of an image or container, such as `80`, `80/tcp` or `80-89/udp`.
pub fn exposed_ports(text: &str) -> Result<(Protocol, RangeInclusive<u16>)> {
    let (numbers, protocol_name) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol_name.to_ascii_lowercase().as_str() {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        "sctp" => Some(Protocol::Sctp),
        _ => None,
    };
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let number = |text: &str| text.parse::<u16>().ok().filter(|number| *number > 0);
    match (protocol, number(first), number(last)) {
        (Some(protocol), Some(first), Some(last)) if first <= last => Ok((protocol, first..=last)),
        _ => invalid(format!("{text:?} is not a valid exposed port: use one like 80/tcp")),
    }
}

#[cfg(test)]
mod tests;
