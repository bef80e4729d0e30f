//! Creates, validates, lists, finds and removes the networks that belong to this node only.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use network::{DEFAULT_BRIDGE, Interface, NodeOnlyNetworks, RunningSandboxes, Sandbox};
use selection::prune;
use types::filter::{Filter, Filters};
use types::id::OsRandom;
use types::network::{AddressPool, NetworkDriver};
use types::{Event, EventKind, Meta, Network, NetworkId, NetworkSpec, TaskId, Timestamp};

use super::Networks;
use crate::container_networks::DEFAULT_BRIDGE_NAMES;

mod options;

pub use options::BridgeDefaults;
pub(crate) use options::HOST_ADDRESS_OPTION;

const NAME_BYTES_MAX: usize = 128;
const POOLS_MAX: usize = 32;
/// Maximum number of labels, and separately of options.
const LABELS_MAX: usize = 1000;
/// Permitted prefix lengths. The longest leave space for the gateway and a container.
const PREFIXES_V4: std::ops::RangeInclusive<u8> = 8..=30;
const PREFIXES_V6: std::ops::RangeInclusive<u8> = 32..=126;
/// Every node has one predefined network for each of these drivers, with the name of the driver.
const PREDEFINED_DRIVERS: [NetworkDriver; 3] =
    [NetworkDriver::Bridge, NetworkDriver::Host, NetworkDriver::None];

/// A network of this node with its running containers.
#[derive(Clone, Debug)]
pub struct LocalNetwork {
    pub network: Arc<Network>,
    /// Whether it exists on every node.
    pub is_predefined: bool,
    pub endpoints: Vec<LocalEndpoint>,
}

/// A running container on a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalEndpoint {
    pub container: TaskId,
    pub name: String,
    pub addresses: Vec<IpNet>,
    pub mac: types::network::Mac,
}

#[derive(Debug, thiserror::Error)]
pub enum LocalNetworkError {
    #[error("network {0} not found")]
    NotFound(String),
    #[error("several networks have an ID that starts with {0}: use more characters or the name")]
    Ambiguous(String),
    #[error("{0} is a pre-defined network and cannot be removed")]
    Predefined(String),
    #[error("{0}")]
    Invalid(String),
    /// The request is valid, but existing networks or connections exclude it.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Node(#[from] network::Error),
}

type Result<T> = std::result::Result<T, LocalNetworkError>;

impl Networks {
    /// Creates a network that belongs to this node only. Missing subnets are chosen.
    /// Fails if the spec is invalid, or the name or a subnet is in use.
    pub async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkId> {
        let mut spec = with_copied_config(spec, &self.handle.networks())?;
        self.bridge_defaults.apply(&mut spec);
        check(&spec)?;
        if predefined_driver(&spec.name).is_some() {
            return Err(LocalNetworkError::Refused(format!(
                "network with name {} already exists: it is pre-defined",
                spec.name
            )));
        }
        let id = NetworkId::generate(&mut OsRandom);
        let now = Timestamp::now();
        let meta = Meta { created_at: now, updated_at: now, ..Meta::default() };
        let network = Network { id, meta, spec, subnets: Vec::new() };
        self.handle.create_network(network.clone()).await?;
        self.report_event("create", &network);
        Ok(id)
    }

    pub fn driver(&self, id: NetworkId) -> NetworkDriver {
        match self.network_by_id(id) {
            Some(network) => network.spec.driver,
            None if id == DEFAULT_BRIDGE => NetworkDriver::Bridge,
            // This is a network of the swarm that is no longer in the endpoint table.
            None => NetworkDriver::Overlay,
        }
    }

    fn report_event(&self, action: &str, network: &Network) {
        let event = Event::local(Timestamp::now(), EventKind::Network, action, network.id)
            .with("name", &network.spec.name);
        self.events.report(event.with("type", network.spec.driver));
    }

    /// The predefined networks, and those that belong to this node only, sorted by name.
    pub fn list_networks(&self) -> Vec<LocalNetwork> {
        let running = self.handle.watch_sandboxes().borrow().clone();
        let mut own: Vec<_> = self.handle.networks().values().cloned().collect();
        own.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
        let next_pool = || self.next_default_bridge_pool(&running);
        let predefined = PREDEFINED_DRIVERS
            .map(|driver| predefined_network(driver, &running, next_pool, self.opened_at));
        let describe = |network: Arc<Network>| LocalNetwork {
            endpoints: self.running_on(&network, &running),
            is_predefined: network.id == DEFAULT_BRIDGE, // All predefined networks have this ID.
            network,
        };
        predefined.into_iter().chain(own).map(describe).collect()
    }

    /// The subnet that the default bridge gets with its first container, if it is still free then.
    fn next_default_bridge_pool(&self, running: &RunningSandboxes) -> Option<AddressPool> {
        let own = self.handle.networks();
        let endpoint_table = self.endpoints();
        let mut taken = self.handle.machine_subnets();
        let networks = own.values().chain(endpoint_table.networks.values());
        for network in networks.filter(|network| !network.spec.config_only) {
            taken.extend(network.spec.pools.iter().map(|pool| pool.subnet));
            taken.extend(network.subnets.iter().map(|subnet| subnet.subnet));
        }
        for interface in running.values().flat_map(|sandbox| &sandbox.interfaces) {
            taken.extend(interface.addresses.iter().map(IpNet::trunc));
        }
        network::next_pool(&taken)
    }

    /// The gateways on the network of an interface, also if the default route uses another one.
    pub fn gateways(&self, interface: &Interface) -> Vec<IpAddr> {
        let own = self.handle.networks();
        let network = interface.network.and_then(|id| own.get(&id));
        let is_routed_by_node = match network {
            Some(network) => !network.spec.internal,
            None => interface.network == Some(DEFAULT_BRIDGE),
        };
        if !is_routed_by_node {
            return interface.gateways.clone(); // Internal and swarm networks have no others.
        }
        let gateway = |address: &IpNet| {
            let mut pools = network.iter().flat_map(|network| &network.spec.pools);
            let pool = pools.find(|pool| pool.subnet.contains(address));
            pool.and_then(|pool| pool.gateway).unwrap_or_else(|| network::first_host(*address))
        };
        interface.addresses.iter().map(gateway).collect()
    }

    /// The running containers of this node on a network of the swarm.
    pub fn endpoints_on(&self, network: &Network) -> Vec<LocalEndpoint> {
        let running = self.handle.watch_sandboxes().borrow().clone();
        self.running_on(network, &running)
    }

    fn running_on(&self, network: &Network, running: &RunningSandboxes) -> Vec<LocalEndpoint> {
        if matches!(network.spec.driver, NetworkDriver::Host | NetworkDriver::None) {
            return Vec::new();
        }
        let endpoint = |sandbox: &Sandbox| {
            let mut interfaces = sandbox.interfaces.iter();
            let interface = interfaces.find(|interface| interface.network == Some(network.id))?;
            // A sandbox loses its own name when the daemon restarts, so that is only the fallback.
            let container = self.container(sandbox.task);
            let name = container.map(|container| container.name().to_owned());
            Some(LocalEndpoint {
                container: sandbox.task,
                name: name.unwrap_or_else(|| sandbox.display_name()),
                addresses: interface.addresses.clone(),
                mac: interface.mac,
            })
        };
        running.values().filter_map(endpoint).collect()
    }

    /// Removes a network that belongs to this node only. Returns its name.
    /// Fails if there is none, or a running container uses it.
    pub async fn remove_network(&self, key: &str) -> Result<String> {
        if predefined_driver(key).is_some() {
            return Err(LocalNetworkError::Predefined(key.to_owned()));
        }
        let network = find_local(&self.handle.networks(), key)?;
        let uses_config =
            |other: &&Arc<Network>| other.spec.config_from.as_ref() == Some(&network.spec.name);
        let dependent = self.handle.networks().values().find(uses_config).cloned();
        if let Some(dependent) = dependent {
            return Err(LocalNetworkError::Refused(format!(
                "configuration network {:?} is in use: remove network {} first",
                network.spec.name, dependent.spec.name
            )));
        }
        let removed = self.handle.remove_network(network.id).await;
        removed.map_err(|error| self.with_container_names(error))?;
        self.report_event("destroy", &network);
        Ok(network.spec.name.clone())
    }

    /// Removes matching networks that no running container uses, and returns their names.
    pub async fn prune_networks(&self, filters: &[Filter]) -> Result<Vec<String>> {
        let selection = Filters::new(filters, prune::KEYS)
            .map_err(selection::Error::from)
            .and_then(|filters| prune::Selection::new(filters, Timestamp::now()))
            .map_err(|error| LocalNetworkError::Invalid(error.to_string()))?;
        let mut removed = Vec::new();
        for network in self.handle.networks().values() {
            // As in Docker, `--config-only` networks remain, although no container ever uses them.
            if network.spec.config_only
                || !selection.matches(&network.spec.labels, network.meta.created_at)
            {
                continue;
            }
            match self.handle.remove_network(network.id).await {
                Ok(()) => {
                    self.report_event("destroy", network);
                    removed.push(network.spec.name.clone());
                }
                Err(network::Error::InUse { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        removed.sort_unstable();
        // As in Docker, this event has no network ID, and reports no reclaimed bytes.
        let event = Event::local(Timestamp::now(), EventKind::Network, "prune", "");
        self.events.report(event.with("reclaimed", 0));
        Ok(removed)
    }

    /// Finds a network to which containers can be connected, by its name, ID or unique ID prefix.
    pub fn find_network(&self, key: &str) -> Result<NetworkId> {
        if DEFAULT_BRIDGE_NAMES.contains(&key) {
            return Ok(DEFAULT_BRIDGE);
        }
        match find_local(&self.handle.networks(), key) {
            Err(missing @ LocalNetworkError::NotFound(_)) => self.swarm_network(key).ok_or(missing),
            found => found.map(|network| network.id),
        }
    }
}

/// Finds a network of this node by its name, ID or unique ID prefix.
pub(crate) fn find_local(networks: &NodeOnlyNetworks, key: &str) -> Result<Arc<Network>> {
    match select(networks, key)[..] {
        [network] => Ok(Arc::clone(network)),
        [] => Err(LocalNetworkError::NotFound(key.to_owned())),
        _ => Err(LocalNetworkError::Ambiguous(key.to_owned())),
    }
}

/// The networks that match a name, an ID or an ID prefix.
pub(super) fn select<'a>(
    networks: &'a BTreeMap<NetworkId, Arc<Network>>,
    key: &str,
) -> Vec<&'a Arc<Network>> {
    syntax::key::select(networks.values(), key, |network| (network.id.as_str(), &network.spec.name))
}

fn predefined_driver(name: &str) -> Option<NetworkDriver> {
    PREDEFINED_DRIVERS.into_iter().find(|driver| driver.to_string() == name)
}

/// A predefined network. The default bridge has the subnet of its containers, or without any the
/// subnet from `next_pool`.
fn predefined_network(
    driver: NetworkDriver,
    running: &RunningSandboxes,
    next_pool: impl FnOnce() -> Option<AddressPool>,
    created_at: Timestamp,
) -> Arc<Network> {
    let mut spec = NetworkSpec { name: driver.to_string(), driver, ..NetworkSpec::default() };
    if driver == NetworkDriver::Bridge {
        spec.options = options::default_bridge_options();
        spec.pools = default_bridge_pools(running);
        if spec.pools.is_empty() {
            spec.pools.extend(next_pool());
        }
    }
    Arc::new(Network {
        // All predefined networks have this ID, so only name and driver distinguish them.
        id: DEFAULT_BRIDGE,
        meta: Meta { created_at, updated_at: created_at, ..Meta::default() },
        spec,
        subnets: Vec::new(),
    })
}

/// The subnets in which running containers have addresses on the default bridge.
fn default_bridge_pools(running: &RunningSandboxes) -> Vec<AddressPool> {
    let mut pools: Vec<AddressPool> = Vec::new();
    let interfaces = running.values().flat_map(|sandbox| &sandbox.interfaces);
    let on_bridge = interfaces.filter(|interface| interface.network == Some(DEFAULT_BRIDGE));
    for subnet in on_bridge.flat_map(|interface| &interface.addresses).map(IpNet::trunc) {
        if pools.iter().all(|pool| pool.subnet != subnet) {
            let gateway = Some(network::first_host(subnet));
            pools.push(AddressPool { subnet, range: None, gateway, aux: [].into() });
        }
    }
    pools
}

/// Copies the settings of the network that `config_from` names. Such a *configuration*, created
/// with `--config-only`, has no driver, so that no container can be connected to it.
fn with_copied_config(mut spec: NetworkSpec, networks: &NodeOnlyNetworks) -> Result<NetworkSpec> {
    if spec.config_only {
        spec.driver = NetworkDriver::None;
    }
    let Some(key) = spec.config_from.take() else { return Ok(spec) };
    let source = find_local(networks, &key)?;
    if !source.spec.config_only {
        return Err(LocalNetworkError::Invalid(format!(
            "network {key} is not a configuration: create one with --config-only"
        )));
    }
    if spec.config_only || spec.ipv6 || !spec.pools.is_empty() || !spec.options.is_empty() {
        return Err(LocalNetworkError::Invalid(format!(
            "configuration {key} contains subnets, options and --ipv6: omit them and --config-only"
        )));
    }
    Ok(NetworkSpec {
        config_from: Some(source.spec.name.clone()),
        options: source.spec.options.clone(),
        pools: source.spec.pools.clone(),
        ipv4: spec.ipv4 && source.spec.ipv4,
        ipv6: source.spec.ipv6,
        internal: spec.internal || source.spec.internal,
        ..spec
    })
}

/// Rejects networks that this node cannot provide.
fn check(spec: &NetworkSpec) -> Result<()> {
    let invalid = |problem: String| Err(LocalNetworkError::Invalid(problem));
    let name = &spec.name;
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
    let has_valid_start = name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    if !has_valid_start || !name.chars().all(is_allowed) || name.len() > NAME_BYTES_MAX {
        return invalid(format!(
            "invalid network name {name:?}: use up to {NAME_BYTES_MAX} letters, digits, '_', '.' and \
             '-', with a letter or digit first"
        ));
    }
    if spec.driver == NetworkDriver::Overlay || spec.ingress || spec.encrypted {
        return invalid(format!(
            "network {name} requires a swarm: run `swarmctl swarm init`, or use --driver bridge"
        ));
    }
    if matches!(spec.driver, NetworkDriver::Host | NetworkDriver::None) && !spec.config_only {
        return Err(LocalNetworkError::Refused(format!(
            "only one network of driver {} exists, with the same name",
            spec.driver
        )));
    }
    if !spec.ipv4 && !spec.ipv6 {
        return invalid("IPv4 cannot be disabled without IPv6: add --ipv6".to_owned());
    }
    if spec.labels.len().max(spec.options.len()) > LABELS_MAX {
        return invalid(format!("more than {LABELS_MAX} labels or options"));
    }
    // A configuration has no driver, so its options are checked when a network copies them.
    if !spec.config_only {
        options::check(spec).map_err(LocalNetworkError::Invalid)?;
    }
    if spec.pools.len() > POOLS_MAX {
        return invalid(format!("more than {POOLS_MAX} subnets"));
    }
    for (index, pool) in spec.pools.iter().enumerate() {
        check_pool(pool)?;
        if matches!(pool.subnet, IpNet::V6(_)) && !spec.ipv6 {
            return invalid(format!("subnet {} requires --ipv6", pool.subnet));
        }
        if matches!(pool.subnet, IpNet::V4(_)) && !spec.ipv4 {
            return invalid(format!("subnet {} requires IPv4", pool.subnet));
        }
        let mut earlier_subnets = spec.pools[..index].iter().map(|other| other.subnet);
        let overlaps = |other: &IpNet| types::address_conflict::overlap(other, &pool.subnet);
        if let Some(other) = earlier_subnets.find(overlaps)
            && !pool.is_only_size()
        {
            return invalid(format!("subnet {} overlaps with {other}", pool.subnet));
        }
    }
    Ok(())
}

fn check_pool(pool: &AddressPool) -> Result<()> {
    let invalid = |problem: String| Err(LocalNetworkError::Invalid(problem));
    let subnet = pool.subnet;
    let prefixes = match subnet {
        IpNet::V4(_) => PREFIXES_V4,
        IpNet::V6(_) => PREFIXES_V6,
    };
    let truncated = subnet.trunc();
    if subnet != truncated {
        return invalid(format!("{subnet} is a host address: did you mean {truncated}?"));
    }
    if !prefixes.contains(&subnet.prefix_len()) {
        let (min, max) = prefixes.into_inner();
        return invalid(format!("invalid subnet {subnet}: use a prefix of /{min} to /{max}"));
    }
    if pool.is_only_size() {
        return Ok(());
    }
    let address = subnet.network();
    let is_unusable = address.is_loopback() || address.is_multicast() || address.is_unspecified();
    let is_link_local_or_reserved = match address {
        // 240.0.0.0/4 is reserved.
        IpAddr::V4(address) => address.is_link_local() || address.octets()[0] >= 240,
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if is_unusable || is_link_local_or_reserved {
        return invalid(format!(
            "subnet {subnet} has a special purpose: use a private one, such as 10.1.0.0/24"
        ));
    }
    if let Some(range) = pool.range
        && !subnet.contains(&range)
    {
        return invalid(format!("range {range} is not inside {subnet}"));
    }
    for address in pool.gateway.iter().chain(pool.aux.values()) {
        let is_broadcast = address.is_ipv4() && *address == subnet.broadcast();
        if !subnet.contains(address) || *address == subnet.network() || is_broadcast {
            return invalid(format!("{address} is not a host address of {subnet}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
