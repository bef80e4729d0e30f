//! Time to connect a container to its network, including DNS.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use datapath_client::{Datapath, NetworkRecords, ProgramSource, SandboxView};
use harness::{Namespace, Programs};
use network::{NetworkHandle, NetworkInputs, NetworkRequest};
use tokio_util::sync::CancellationToken;
use types::endpoint_table::{
    EarlyClients, EndpointTable, NetworkSettings, Peer, ServiceEndpoint, TaskEndpoint,
};
use types::network::{
    Affinity, EndpointMode, NetworkAttachment, NetworkDriver, NetworkSpec, Subnet, VirtualIp,
};
use types::{Meta, NetworkId, NodeId, ServiceId, TaskId};

use crate::results::{Results, measure_ms, milliseconds};

/// Number of containers. They are connected one after the other and remain until the end.
const CONTAINERS: u32 = 50;
/// Number of services on the network. Their tasks run on another node.
const SERVICES: u32 = 100;
const TASKS_PER_SERVICE: u32 = 3;
const NETWORK_NAME: &str = "net";
const OWN_ADDRESS: &str = "10.77.0.1";

pub(crate) fn measure_connections(programs: &Programs, results: &mut Results) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let node = Namespace::new()?;
    node.ip("link add eth0 type veth peer name eth1")?; // Simulates the node's network card.
    node.ip(&format!("addr add {OWN_ADDRESS}/24 dev eth0"))?;
    node.ip("link set eth0 up")?;
    node.ip("link set eth1 up")?;
    let options = network::Options::new(dir.path().join("network"));
    let network = node.inside(|| NetworkHandle::open(options).context("opening the network"))?;
    network.set_view(Arc::new(network_view()?));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (datapath, supervisor) = Datapath::new(datapath_client::Options {
        program: ProgramSource::Path(programs.swarmd.with_file_name("swarm-datapath")),
        socket: dir.path().join("datapath.sock"),
    });
    let mut background = tokio::task::JoinSet::new(); // Ends the supervisor when it is dropped.
    background.spawn_on(supervisor.run(CancellationToken::new()), runtime.handle());
    runtime.block_on(datapath.set_network(NetworkRecords {
        network: network_id(),
        name: NETWORK_NAME.to_owned(),
        sets: Vec::new(),
    }))?;
    let containers = (0..CONTAINERS).map(|_| Namespace::new()).collect::<Result<Vec<_>>>()?;
    let mut total_times = Vec::new();
    let mut dns_times = Vec::new();
    for (number, container) in (0..).zip(&containers) {
        let times = runtime.block_on(connect(&network, &datapath, number, container))?;
        total_times.push(milliseconds(times.total));
        dns_times.push(milliseconds(times.dns));
    }
    // The first container also creates the bridge and starts the datapath process.
    results.add("attach.first", "ms", total_times[..1].to_vec());
    results.add("attach.one", "ms", total_times[1..].to_vec());
    results.add("attach.names", "ms", dns_times[1..].to_vec());
    let mut release_times = Vec::new();
    for number in 0..CONTAINERS {
        release_times.push(measure_ms(|| Ok(runtime.block_on(network.release(task_id(number)))?))?);
    }
    results.add("attach.release", "ms", release_times);
    runtime.block_on(datapath.end())?;
    Ok(())
}

struct ConnectionTimes {
    total: Duration,
    dns: Duration,
}

fn network_id() -> NetworkId {
    NetworkId::from_number(1)
}

fn other_node_id() -> NodeId {
    NodeId::from_number(2)
}

/// Connects a container as the daemon does. The datapath, which serves DNS, calls it a sandbox.
async fn connect(
    network: &NetworkHandle,
    datapath: &Datapath,
    number: u32,
    container: &Namespace,
) -> Result<ConnectionTimes> {
    let task = task_id(number);
    let attachment = NetworkAttachment {
        network: network_id(),
        addresses: vec![format!("10.0.1.{}/24", number + 10).parse()?],
        aliases: Vec::new(),
    };
    let namespace = container.fd().try_clone_to_owned()?;
    let pid = container.pid();
    let start = Instant::now();
    let host_ports = Vec::new();
    let request = NetworkRequest::new("web.1".to_owned(), vec![attachment], host_ports);
    network.reserve(task, request).await?;
    network.attach(task, pid).await?;
    let attach_time = start.elapsed();
    let dns_settings =
        SandboxView { networks: vec![network_id()], dns_port: 53, ..SandboxView::default() };
    let id = task.as_str().parse()?;
    datapath.set_sandbox(id, Arc::new(namespace), dns_settings).await?;
    let total = start.elapsed();
    Ok(ConnectionTimes { total, dns: total.saturating_sub(attach_time) })
}

/// The ID of a task on this node. The offset keeps it apart from the remote tasks.
fn task_id(number: u32) -> TaskId {
    TaskId::from_number(u128::from(number) + 1_000_000)
}

/// This node's view of the cluster: one overlay network, whose services run on another node.
fn network_view() -> Result<NetworkInputs> {
    let subnet = Subnet { subnet: "10.0.0.0/16".parse()?, gateway: "10.0.0.1".parse()?, vni: 4096 };
    let network = types::Network {
        id: network_id(),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: NETWORK_NAME.to_owned(),
            driver: NetworkDriver::Overlay,
            ..NetworkSpec::default()
        },
        subnets: vec![subnet],
    };
    let (services, tasks) = remote_endpoints()?;
    let peer = Peer {
        node: other_node_id(),
        index: 2,
        data_path: vec!["10.77.0.2".parse()?],
        wireguard_keys: Vec::new(),
        alive: true,
        seen_address: None,
        is_relay: false,
    };
    let own_id = NodeId::from_number(1);
    let table = EndpointTable {
        settings: Some(NetworkSettings {
            index: 1,
            data_path_port: 4789, // The standard port of VXLAN.
            proxy: None,
            is_mesh: false,
            obeys_firewall: true,
            wireguard_port: None,
            protected_nodes: vec![],
            gossip_keys: Vec::new(),
        }),
        networks: BTreeMap::from([(network_id(), Arc::new(network))]),
        tasks,
        services,
        peers: BTreeMap::from([(other_node_id(), Arc::new(peer))]),
    };
    Ok(NetworkInputs::new(own_id, vec![OWN_ADDRESS.parse()?], Arc::new(table)))
}

type RemoteEndpoints =
    (BTreeMap<ServiceId, Arc<ServiceEndpoint>>, BTreeMap<TaskId, Arc<TaskEndpoint>>);

/// The third byte of an address is 1 for local tasks, 2 for virtual IPs and 3 to 5 for other tasks.
fn remote_endpoints() -> Result<RemoteEndpoints> {
    let address = |third_byte: u32, fourth_byte: u32| -> Result<ipnet::IpNet> {
        Ok(format!("10.0.{third_byte}.{fourth_byte}/16").parse()?)
    };
    let mut services = BTreeMap::new();
    let mut tasks = BTreeMap::new();
    for number in 0..SERVICES {
        let service = ServiceId::from_number(u128::from(number) + 1);
        let endpoint = ServiceEndpoint {
            service,
            name: format!("s{number}"),
            mode: EndpointMode::Vip,
            affinity: Affinity::None,
            candidate_share: 0,
            routing: types::endpoint_table::Routing::default(),
            ports: Vec::new(),
            own_addresses: vec![],
            virtual_ips: vec![VirtualIp {
                network: network_id(),
                address: address(2, number + 1)?,
            }],
            aliases: Vec::new(),
        };
        services.insert(service, Arc::new(endpoint));
        for slot in 0..TASKS_PER_SERVICE {
            let endpoint = TaskEndpoint {
                task: TaskId::from_number(u128::from(number * TASKS_PER_SERVICE + slot) + 1),
                service,
                slot: slot.into(),
                node: other_node_id(),
                name: format!("s{number}.{slot}"),
                hostname: String::new(),
                attachments: vec![NetworkAttachment {
                    network: network_id(),
                    addresses: vec![address(3 + slot, number + 1)?],
                    aliases: Vec::new(),
                }],
                serving: true,
                early_clients: EarlyClients::None,
                weight: 1,
                may_have_rival: false,
                is_listed_early: false,
                shared_address: None,
                other_routes: vec![],
                is_candidate: false,
            };
            tasks.insert(endpoint.task, Arc::new(endpoint));
        }
    }
    Ok((services, tasks))
}
