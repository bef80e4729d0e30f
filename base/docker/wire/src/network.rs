//! Networks in Docker's API: answers, the create request, and their form in tasks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use types::docker_names::VXLAN_IDS_OPTION;
use types::network::{AddressPool, NetworkDriver};
use types::{Labels, Meta, Network as StoredNetwork, NetworkSpec, Timestamp};

use crate::{Error, is_default, non_default, time};

mod endpoint;

pub use endpoint::{EndpointIpam, EndpointSettings};

/// Option that encrypts an overlay network, whatever its value.
const ENCRYPTED: &str = "encrypted";
/// The only driver for IP address management (IPAM).
const IPAM_DRIVER: &str = "default";

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    pub name: String,
    pub id: String,
    #[serde(serialize_with = "time")]
    pub created: Timestamp,
    /// `local` or `swarm`.
    pub scope: &'static str,
    pub driver: &'static str,
    #[serde(rename = "EnableIPv4")]
    pub ipv4: bool,
    #[serde(rename = "EnableIPv6")]
    pub ipv6: bool,
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    pub config_from: ConfigFrom,
    pub config_only: bool,
    /// By container ID.
    pub containers: BTreeMap<String, Endpoint>,
    pub options: Labels,
    pub labels: Labels,
    #[serde(skip_serializing_if = "is_default")]
    pub peers: Option<Vec<Peer>>,
    #[serde(skip_serializing_if = "is_default")]
    pub services: BTreeMap<String, Service>,
    /// The reason why the network has no addresses. Only `swarmctl` shows it.
    #[serde(skip_serializing_if = "is_default")]
    pub problem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ipam {
    pub driver: String,
    pub options: Option<Labels>,
    pub config: Option<Vec<Pool>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Pool {
    pub subnet: String,
    #[serde(rename = "IPRange", skip_serializing_if = "is_default")]
    pub range: String,
    #[serde(skip_serializing_if = "is_default")]
    pub gateway: String,
    #[serde(skip_serializing_if = "is_default")]
    pub auxiliary_addresses: BTreeMap<String, String>,
    // Only `swarmctl` shows the following fields of an allocated subnet: its VXLAN ID, and the
    // numbers of all and of free addresses.
    #[serde(rename = "VNI", skip_deserializing, skip_serializing_if = "is_default")]
    pub vni: Option<u32>,
    #[serde(skip_deserializing, skip_serializing_if = "is_default")]
    pub addresses: Option<u64>,
    #[serde(skip_deserializing, skip_serializing_if = "is_default")]
    pub free: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ConfigFrom {
    network: String,
}

/// A container on a network.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Endpoint {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    pub mac_address: String,
    #[serde(rename = "IPv4Address")]
    pub ipv4_address: String,
    #[serde(rename = "IPv6Address")]
    pub ipv6_address: String,
}

/// A node on a network of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Peer {
    #[serde(rename = "Name")]
    pub name: String,
    /// Only `swarmctl` shows it.
    #[serde(rename = "ID", skip_serializing_if = "is_default")]
    pub id: String,
    #[serde(rename = "IP")]
    pub ip: String,
}

/// A service on a network, in the answer of a verbose inspection.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    #[serde(rename = "VIP")]
    pub vip: String,
    pub ports: Vec<String>,
    /// The index in Docker's load balancer; always 0 here.
    #[serde(rename = "LocalLBIndex")]
    pub local_lb_index: u32,
    pub tasks: Vec<ServiceTask>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ServiceTask {
    #[serde(rename = "Name")]
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    #[serde(rename = "EndpointIP")]
    pub endpoint_ip: String,
    #[serde(rename = "Info")]
    pub info: Labels,
}

impl Network {
    /// Describes a network of the cluster or, if `is_local`, a network of this machine.
    pub fn new(network: &StoredNetwork, is_local: bool) -> Self {
        let spec = &network.spec;
        // A network has no subnets until they are allocated.
        let pools = if network.subnets.is_empty() {
            spec.pools.iter().map(Into::into).collect()
        } else {
            allocated_pools(network)
        };
        let mut options = spec.options.clone();
        if spec.driver == NetworkDriver::Overlay {
            let ids: Vec<String> =
                network.subnets.iter().map(|subnet| subnet.vni.to_string()).collect();
            options.insert(VXLAN_IDS_OPTION.to_owned(), ids.join(","));
            if spec.encrypted {
                options.entry(ENCRYPTED.to_owned()).or_default();
            }
        }
        Self {
            name: spec.name.clone(),
            id: network.id.to_string(),
            created: network.meta.created_at,
            scope: if is_local { "local" } else { "swarm" },
            driver: driver_name(spec.driver),
            ipv4: spec.ipv4,
            ipv6: spec.ipv6,
            ipam: Ipam { driver: IPAM_DRIVER.into(), options: None, config: non_default(pools) },
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            config_from: ConfigFrom { network: spec.config_from.clone().unwrap_or_default() },
            config_only: spec.config_only,
            containers: BTreeMap::new(),
            options,
            labels: spec.labels.clone(),
            peers: None,
            services: BTreeMap::new(),
            problem: String::new(),
        }
    }
}

/// Docker's name of a driver. Docker calls the driver of the network `none` "null".
pub fn driver_name(driver: NetworkDriver) -> &'static str {
    match driver {
        NetworkDriver::Overlay => "overlay",
        NetworkDriver::Bridge => "bridge",
        NetworkDriver::Macvlan => "macvlan",
        NetworkDriver::Ipvlan => "ipvlan",
        NetworkDriver::Host => "host",
        NetworkDriver::None => "null",
    }
}

fn allocated_pools(network: &StoredNetwork) -> Vec<Pool> {
    let pools = network.subnets.iter().map(|subnet| {
        let requested = network.spec.pools.iter().find(|pool| pool.subnet == subnet.subnet);
        Pool {
            subnet: subnet.subnet.to_string(),
            gateway: subnet.gateway.to_string(),
            ..requested.map(Pool::from).unwrap_or_default()
        }
    });
    pools.collect()
}

impl From<&AddressPool> for Pool {
    fn from(pool: &AddressPool) -> Self {
        let auxiliary = pool.aux.iter().map(|(name, ip)| (name.clone(), ip.to_string()));
        Self {
            subnet: pool.subnet.to_string(),
            range: pool.range.map_or_else(String::new, |range| range.to_string()),
            gateway: pool.gateway.map_or_else(String::new, |gateway| gateway.to_string()),
            auxiliary_addresses: auxiliary.collect(),
            ..Self::default()
        }
    }
}

impl TryFrom<Pool> for AddressPool {
    type Error = Error;

    fn try_from(pool: Pool) -> Result<Self, Error> {
        fn parse<T: FromStr>(field: &str, text: &str, expected: &str) -> Result<T, Error> {
            let problem = format!("invalid {field} {text}: invalid {expected}");
            text.parse().map_err(|_| Error::invalid(format!("invalid network config:\n{problem}")))
        }
        let subnet = |field, text: &str| parse::<IpNet>(field, text, "CIDR block notation");
        let address = |field, text: &str| parse::<IpAddr>(field, text, "address");
        let auxiliary =
            |(name, ip): (String, String)| Ok((name, address("auxiliary address", &ip)?));
        Ok(Self {
            subnet: subnet("subnet", &pool.subnet)?,
            range: non_default(pool.range).map(|text| subnet("ip-range", &text)).transpose()?,
            gateway: non_default(pool.gateway).map(|text| address("gateway", &text)).transpose()?,
            aux: pool
                .auxiliary_addresses
                .into_iter()
                .map(auxiliary)
                .collect::<Result<_, Error>>()?,
        })
    }
}

/// The body of `POST /networks/create`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewNetwork {
    name: String,
    driver: String,
    scope: String,
    #[serde(rename = "EnableIPv4")]
    ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    ipv6: Option<bool>,
    #[serde(rename = "IPAM")]
    ipam: Option<Ipam>,
    internal: bool,
    attachable: bool,
    ingress: bool,
    config_only: bool,
    config_from: Option<ConfigFrom>,
    options: Labels,
    labels: Labels,
}

impl NewNetwork {
    /// The settings of the network, and whether it belongs to the cluster.
    pub fn into_spec(self) -> Result<(NetworkSpec, bool), Error> {
        let driver = match self.driver.as_str() {
            "" | "bridge" => NetworkDriver::Bridge,
            "overlay" => NetworkDriver::Overlay,
            "macvlan" => NetworkDriver::Macvlan,
            "ipvlan" => NetworkDriver::Ipvlan,
            "host" => NetworkDriver::Host,
            "null" | "none" => NetworkDriver::None,
            other => return Err(Error::NotFound(format!("plugin \"{other}\" not found"))),
        };
        let is_swarm_scope = match self.scope.as_str() {
            "" => driver.is_global() || self.ingress,
            "swarm" => true,
            "local" if driver.is_global() => {
                return Err(Error::field("Scope", "an overlay network belongs to the swarm"));
            }
            "local" => false,
            other => {
                return Err(Error::field("Scope", format!("{other:?} is not local or swarm")));
            }
        };
        let ipam = self.ipam.unwrap_or_default();
        if !matches!(ipam.driver.as_str(), "" | IPAM_DRIVER) {
            let problem = format!("IPAM.Driver: plugin {:?} not found: use default", ipam.driver);
            return Err(Error::NotFound(problem));
        }
        if ipam.options.is_some_and(|options| !options.is_empty()) {
            return Err(Error::field("IPAM.Options", "the driver default has no options"));
        }
        let mut options = self.options;
        let encrypted = options.contains_key(ENCRYPTED);
        // The spec has its own field for encryption, so the option is dropped, unless it has a
        // value. That value has no effect, but clients expect it back in answers.
        if options.get(ENCRYPTED).is_some_and(String::is_empty) {
            options.remove(ENCRYPTED);
        }
        // A pool without any field requests nothing.
        let pools = ipam.config.into_iter().flatten().filter(|pool| !is_default(pool));
        let config_from = self.config_from.map(|from| from.network);
        let spec = NetworkSpec {
            name: self.name,
            labels: self.labels,
            driver,
            options,
            ipv4: self.ipv4.unwrap_or(true),
            ipv6: self.ipv6.unwrap_or_default(),
            internal: self.internal,
            attachable: self.attachable,
            ingress: self.ingress,
            encrypted,
            pools: pools.map(TryInto::try_into).collect::<Result<_, _>>()?,
            config_from: config_from.filter(|name| !name.is_empty()),
            config_only: self.config_only,
        };
        Ok((spec, is_swarm_scope))
    }
}

/// A network in the `NetworksAttachments` of a task, for which Docker has another format.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct AttachedNetwork {
    #[serde(rename = "ID")]
    id: String,
    #[serde(flatten)]
    meta: Meta,
    spec: AttachedSpec,
    driver_state: DriverState,
    #[serde(rename = "IPAMOptions")]
    ipam: AttachedIpam,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct AttachedSpec {
    name: String,
    labels: Labels,
    driver_configuration: DriverState,
    #[serde(rename = "IPv6Enabled", skip_serializing_if = "is_default")]
    ipv6: bool,
    #[serde(skip_serializing_if = "is_default")]
    internal: bool,
    #[serde(skip_serializing_if = "is_default")]
    attachable: bool,
    #[serde(skip_serializing_if = "is_default")]
    ingress: bool,
    scope: &'static str,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DriverState {
    #[serde(skip_serializing_if = "is_default")]
    name: String,
    #[serde(skip_serializing_if = "is_default")]
    options: Labels,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct AttachedIpam {
    driver: DriverState,
    configs: Vec<Pool>,
}

impl From<&StoredNetwork> for AttachedNetwork {
    fn from(network: &StoredNetwork) -> Self {
        let is_local = false;
        let described = Network::new(network, is_local);
        let driver = |options| DriverState { name: described.driver.to_owned(), options };
        Self {
            id: network.id.to_string(),
            meta: network.meta,
            spec: AttachedSpec {
                name: described.name.clone(),
                labels: described.labels.clone(),
                driver_configuration: driver(network.spec.options.clone()),
                ipv6: described.ipv6,
                internal: described.internal,
                attachable: described.attachable,
                ingress: described.ingress,
                scope: described.scope,
            },
            driver_state: driver(described.options.clone()),
            ipam: AttachedIpam {
                driver: DriverState { name: IPAM_DRIVER.to_owned(), options: Labels::new() },
                configs: allocated_pools(network),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn option_for_encryption_keeps_its_value() {
        for value in ["", "true"] {
            let body = json!({"Driver": "overlay", "Options": {"encrypted": value}});
            let new: NewNetwork = crate::json::convert(body).unwrap();
            let (spec, _is_swarm_scope) = new.into_spec().unwrap();
            let network = StoredNetwork {
                id: types::NetworkId::MAX,
                meta: Meta::default(),
                spec,
                subnets: vec![],
            };
            assert!(network.spec.encrypted);
            let is_local = false;
            assert_eq!(Network::new(&network, is_local).options[ENCRYPTED], value);
        }
    }
}
