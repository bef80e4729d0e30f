//! `swarmctl network inspect`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::parse::port::shown;
use ctl_client::output::format::{Format, json};
use ctl_client::output::object::print_each;
use docker_wire::network::{Endpoint, Network, Peer};
use proto::control::{GetNetworkResponse, NetworkService};
use proto::local::LocalNetwork;
use serde_json::{Map, Value, json};
use types::TaskState;
use types::docker_names::VXLAN_IDS_OPTION;
use types::network::{NetworkDriver, PublishedPort};

use super::scopes::{Found, Scopes};

/// Display detailed information on one or more networks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl network inspect web
  swarmctl network inspect --verbose web
  swarmctl network inspect --format '{{json .IPAM.Config}}' web")]
pub struct Inspect {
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
        let find_one = async |key| find(&connection, key, self.verbose).await;
        print_each(self.networks, self.format.as_ref(), find_one).await
    }
}

#[boxed::local_future]
pub async fn find(connection: &Connection, key: String, verbose: bool) -> Result<Value, Error> {
    let scopes = Scopes::new(connection).await?;
    match scopes.find(&key).await? {
        Found::Swarm(response) => swarm_object(*response, verbose),
        Found::Local(network) => local_object(*network),
    }
}

fn local_object(local: LocalNetwork) -> Result<Value, Error> {
    let mut stored = local.to_network()?;
    // Users see a fixed ID for a predefined network, instead of the stored one.
    stored.id = selection::network::id(&stored, local.predefined);
    let is_local = true;
    let mut network = to_docker_network(&stored, is_local);
    for endpoint in local.endpoints {
        let ipv4 = endpoint.addresses.iter().find(|address| !address.contains(':'));
        let ipv6 = endpoint.addresses.iter().find(|address| address.contains(':'));
        let wire_endpoint = Endpoint {
            ipv4_address: ipv4.cloned().unwrap_or_default(),
            ipv6_address: ipv6.cloned().unwrap_or_default(),
            name: endpoint.container_name,
            endpoint_id: endpoint.id,
            mac_address: endpoint.mac_address,
        };
        network.containers.insert(endpoint.container_id, wire_endpoint);
    }
    Ok(json(network))
}

/// A network of the swarm, with its services if `verbose`.
fn swarm_object(response: GetNetworkResponse, verbose: bool) -> Result<Value, Error> {
    let view = response.network.unwrap_or_default();
    let mut stored = view.to_network()?;
    stored.id = selection::network::id(&stored, view.predefined);
    // The predefined networks exist on each node, so their scope is local.
    let mut network = to_docker_network(&stored, view.predefined);
    let pools = network.ipam.config.iter_mut().flatten();
    for ((pool, subnet), usage) in pools.zip(&stored.subnets).zip(view.subnets) {
        pool.vni = Some(subnet.vni);
        pool.addresses = Some(usage.addresses);
        pool.free = Some(usage.free);
    }
    let peers = response.peers.into_iter().map(|peer| Peer {
        name: peer.name,
        id: peer.node_id,
        ip: peer.data_path.join(", "),
    });
    network.peers = Some(peers.collect());
    network.problem = view.error;
    let mut object = json(network);
    if verbose {
        let services = response
            .services
            .into_iter()
            .map(|service| Ok((service.name.clone(), service_object(service)?)));
        object["Services"] = Value::Object(services.collect::<Result<Map<_, _>, Error>>()?);
    }
    Ok(object)
}

/// The network as in Docker's API, except that the driver `none` is not called `null`, the VXLAN
/// IDs are not an option, and empty lists are not `null`.
fn to_docker_network(stored: &types::Network, is_local: bool) -> Network {
    let mut network = Network::new(stored, is_local);
    if stored.spec.driver == NetworkDriver::None {
        network.driver = "none";
    }
    network.options.remove(VXLAN_IDS_OPTION);
    network.ipam.config.get_or_insert_default();
    network.peers.get_or_insert_default();
    network
}

/// A service, with the IDs, nodes and states that Docker does not show.
fn service_object(service: NetworkService) -> Result<Value, Error> {
    let ports: Vec<String> = service
        .ports
        .into_iter()
        .map(|port| Ok(shown(&PublishedPort::try_from(port)?)))
        .collect::<Result<_, Error>>()?;
    let tasks = service.tasks.into_iter().map(|task| {
        let state = u16::try_from(task.state).ok().and_then(TaskState::from_number);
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
