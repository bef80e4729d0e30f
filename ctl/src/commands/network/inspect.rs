//! `swarmctl network inspect`

use clap::Args;
use proto::control::{GetNetworkResponse, NetworkService, NetworkView};
use proto::local::LocalNetwork;
use serde_json::{Map, Value, json};
use types::network::{AddressPool, PublishedPort};
use types::{Network, TaskState};

use super::scope;
use super::scopes::{Found, Scopes};
use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::flags::parse::port::shown;
use crate::output::format::{Format, json};
use crate::output::object::print_each;

/// Display detailed information on one or more networks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl network inspect web
  swarmctl network inspect --verbose web
  swarmctl network inspect --format '{{json .IPAM.Config}}' web")]
pub(crate) struct Inspect {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
    /// Format output as json or a Go template such as {{.Driver}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Include services and tasks
    #[arg(short, long)]
    verbose: bool,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let find = async |key| find(&connection, key, self.verbose).await;
        print_each(self.networks, self.format.as_ref(), find).await
    }
}

pub(crate) async fn find(
    connection: &Connection,
    key: String,
    verbose: bool,
) -> Result<Value, Error> {
    let mut scopes = Scopes::new(connection).await?;
    match scopes.find(&key).await? {
        Found::Swarm(response) => object(*response, verbose),
        Found::Local(network) => local_object(*network),
    }
}

/// A network of the local node in the format of Docker's API.
fn local_object(local: LocalNetwork) -> Result<Value, Error> {
    let view = NetworkView {
        network: local.network,
        predefined: local.predefined,
        ..NetworkView::default()
    };
    let response = GetNetworkResponse {
        network: Some(view),
        ..GetNetworkResponse::default()
    };
    let mut object = object(response, false)?;
    let containers = local.endpoints.into_iter().map(|endpoint| {
        let address = |is_ipv6| {
            let mut addresses = endpoint.addresses.iter();
            let found = addresses.find(|address| address.contains(':') == is_ipv6);
            found.cloned().unwrap_or_default()
        };
        let described = json!({
            "Name": endpoint.container_name,
            "MacAddress": endpoint.mac_address,
            "IPv4Address": address(false),
            "IPv6Address": address(true),
        });
        (endpoint.container_id, described)
    });
    object["Scope"] = scope(true).into();
    object["Containers"] = Value::Object(containers.collect());
    Ok(object)
}

/// The network in the format of Docker's API, with the number of free addresses.
fn object(response: GetNetworkResponse, verbose: bool) -> Result<Value, Error> {
    let view = response.network.unwrap_or_default();
    let network = Network::try_from(view.network.unwrap_or_default())?;
    let spec = &network.spec;
    let subnets = network.subnets.iter().zip(&view.subnets);
    let config: Vec<Value> = if network.subnets.is_empty() {
        spec.pools.iter().map(pool).collect()
    } else {
        let config = subnets.map(|(subnet, used)| {
            let pool = spec.pools.iter().find(|pool| pool.subnet == subnet.subnet);
            let mut config = json!({
                "Subnet": subnet.subnet,
                "Gateway": subnet.gateway,
                "VNI": subnet.vni,
                "Addresses": used.addresses,
                "Free": used.free,
            });
            if let Some(range) = pool.and_then(|pool| pool.range) {
                config["IPRange"] = json(range);
            }
            if let Some(pool) = pool.filter(|pool| !pool.aux.is_empty()) {
                config["AuxiliaryAddresses"] = json(&pool.aux);
            }
            config
        });
        config.collect()
    };
    let mut options = spec.options.clone();
    if spec.encrypted {
        options.insert("encrypted".to_owned(), String::new());
    }
    let mut object = json!({
        "Name": spec.name,
        "Id": network.id,
        "Created": network.meta.created_at.to_string(),
        "Scope": scope(view.predefined),
        "Driver": spec.driver,
        "EnableIPv4": spec.ipv4,
        "EnableIPv6": spec.ipv6,
        "IPAM": { "Driver": "default", "Options": null, "Config": config },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": { "Network": spec.config_from.clone().unwrap_or_default() },
        "ConfigOnly": spec.config_only,
        "Options": options,
        "Labels": spec.labels,
        "Peers": response.peers.iter().map(|peer| json!({
            "Name": peer.name,
            "ID": peer.node_id,
            "IP": peer.data_path.join(", "),
        })).collect::<Vec<_>>(),
    });
    if !view.error.is_empty() {
        object["Problem"] = view.error.into();
    }
    if verbose {
        let services = response.services.into_iter();
        let services = services.map(|it| Ok((it.name.clone(), service(it)?)));
        object["Services"] = Value::Object(services.collect::<Result<Map<_, _>, Error>>()?);
    }
    Ok(object)
}

/// A subnet whose addresses each node allocates.
fn pool(pool: &AddressPool) -> Value {
    let mut config = json!({ "Subnet": pool.subnet });
    if let Some(gateway) = pool.gateway {
        config["Gateway"] = json(gateway);
    }
    if let Some(range) = pool.range {
        config["IPRange"] = json(range);
    }
    if !pool.aux.is_empty() {
        config["AuxiliaryAddresses"] = json(&pool.aux);
    }
    config
}

fn service(service: NetworkService) -> Result<Value, Error> {
    let ports: Vec<String> = service
        .ports
        .into_iter()
        .map(|port| Ok(shown(&PublishedPort::try_from(port)?)))
        .collect::<Result<_, Error>>()?;
    let tasks = service.tasks.into_iter().map(|task| {
        let state = u16::try_from(task.state).ok();
        let state = state.and_then(TaskState::from_number);
        json!({
            "Name": task.name,
            "ID": task.id,
            "EndpointIP": task.addresses.join(", "),
            "Node": task.node_name,
            "State": state.map(|state| state.to_string()).unwrap_or_default(),
        })
    });
    Ok(json!({
        "ID": service.id,
        "VIP": service.virtual_ips.join(", "),
        "Ports": ports,
        "Tasks": tasks.collect::<Vec<_>>(),
    }))
}
